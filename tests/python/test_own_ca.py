"""Certificates of a company, made with openssl: intermediate CAs, their lists, and mistakes with them."""

import shutil
import ssl
import subprocess
import time
import uuid

import pytest
import requests

from nodes import poll
from secure import SecureCluster, User

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")

CA = "basicConstraints = critical, CA:TRUE\nsubjectKeyIdentifier = hash"
NODE = "subjectAltName = DNS:node.kapu.internal, IP:127.0.0.1"
CLIENT = "crlDistributionPoints = URI:http://old.test/list"
DAY = 86_400
CONFIG = """
[ca]
default_ca = own
[own]
database = index
crlnumber = number
new_certs_dir = .
certificate = crt
private_key = key
serial = serial
unique_subject = no
default_md = sha256
default_crl_days = 7
policy = names
[names]
commonName = supplied
[plain]
authorityKeyIdentifier = keyid
[moved]
authorityKeyIdentifier = keyid
issuingDistributionPoint = critical, fullname:URI:http://new.test/list
"""


class Certificate:
    """A key and its certificate, which may issue others. `days` are its first and its last day, counted from today."""

    def __init__(self, parent, name, extensions=CA, days=(-1, 365), curve="P-256"):
        self.issuer = parent if isinstance(parent, Certificate) else None
        self.folder = (parent.folder.parent if self.issuer else parent) / uuid.uuid4().hex
        self.folder.mkdir()
        files = {"config": CONFIG, "index": "", "number": "01", "serial": "01", "extensions": extensions}
        for file, text in files.items():
            (self.folder / file).write_text(text)
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout key"
        self.openssl(f"req -new {key} -subj /CN={name} -out request")
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * DAY)) for day in days)
        sign = f"ca -config config -batch -notext -startdate {start} -enddate {end} {'' if self.issuer else '-selfsign'}"
        paths = "-in", self.folder / "request", "-extfile", self.folder / "extensions"
        self.pem = (self.issuer or self).openssl(sign, *paths)
        (self.folder / "crt").write_text(self.pem)
        self.key = (self.folder / "key").read_text()
        self.chain = self.pem + self.issuer.chain if self.issuer else ""

    def openssl(self, words, *paths):
        ended = subprocess.run(["openssl", *words.split(), *paths], cwd=self.folder, capture_output=True, text=True)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout

    def revoke(self):
        self.issuer.openssl("ca -config config -revoke", self.folder / "crt")

    def list(self, extensions="plain", digest="sha256"):
        return self.openssl(f"ca -config config -gencrl -crlexts {extensions} -md {digest}")


class Company(SecureCluster):
    """One node. A root has an intermediate CA for nodes, and one for users."""

    def __init__(self, folder, root_days=(-1, 3650)):
        super().__init__(folder, [])
        self.root, self.files = Certificate(folder, "root", days=root_days), {}
        self.servers, self.users = Certificate(self.root, "servers"), Certificate(self.root, "users")
        [self.node], own = self.nodes, Certificate(self.servers, "node", NODE)
        self.access.write_text(self.access.read_text() + '[app]\nuse = [""]\n')
        shutil.copytree(self.user(Certificate(self.root, "admin", CLIENT)).folder, self.admin.folder, dirs_exist_ok=True)
        shutil.rmtree(self.node.tls_dir)
        self.write({"ca.crt": self.root.pem, "tls.crt": own.chain, "tls.key": own.key})

    def user(self, certificate):
        folder = self.folder / uuid.uuid4().hex
        folder.mkdir()
        for name, text in {"ca.crt": self.root.pem, "tls.crt": certificate.chain, "tls.key": certificate.key}.items():
            (folder / name).write_text(text)
        return User(folder)

    def write(self, files):
        """Replaces all files of the node in one step, as Kubernetes does."""
        self.files |= files
        folder, link = self.folder / uuid.uuid4().hex, self.folder / "link"
        folder.mkdir()
        for name, text in self.files.items():
            (folder / name).write_text(text)
        link.symlink_to(folder)
        link.replace(self.node.tls_dir)

    def install(self, files, logs="the new certificates are in use"):
        before = len(self.node.log.read_text())
        self.write(files)
        # The node logs the second signal after it has read the files for the first.
        for _ in range(2):
            signals = self.node.log.read_text().count("SIGHUP")
            self.node.reload()
            poll(lambda: self.node.log.read_text().count("SIGHUP") > signals)
        assert logs in self.node.log.read_text()[before:]

    def refuses(self, user):
        try:
            reply = self.node.send_once("GET", "/livez", **user.options)
        except requests.ConnectionError:
            return True
        assert reply.ok
        return False


@pytest.fixture
def company(tmp_path):
    with Company(tmp_path) as company:
        yield company


def test_a_list_that_cannot_be_verified_is_refused(company):
    """Symptom: all nodes applied it and lost their peers. Then they refused the earlier list, because it was older."""
    root, servers, app = company.root, company.servers, company.user(Certificate(company.users, "app", CLIENT))
    company.install({"ca.crl": servers.list()})
    company.install({"ca.crl": servers.list() + company.users.list(digest="sha1")}, "CN=users has an unsupported signature")
    company.install({"ca.crl": servers.list() + Certificate(root, "servers").list()}, "a CA with a new key needs a new name")
    other = Certificate(company.folder, "root")
    company.install({"ca.crl": servers.list() + other.list()}, "CN=root is not signed by")
    company.install({"ca.crl": servers.list(), "ca.crt": root.pem + other.pem})
    company.install({"ca.crl": servers.list() + other.list()}, "ca.crl: with it, this node would refuse its own")
    app.run(company.node, "try-lock", "a")


def test_the_list_of_another_key_is_explained_and_undoes_no_revocation(company):
    """The node does not have the certificate of this CA, so it cannot verify the list before a client comes."""
    valid, revoked = (Certificate(company.users, "app", CLIENT) for _ in range(2))
    old_list, other_key = company.users.list(), Certificate(company.root, "users")
    revoked.revoke()
    company.install({"ca.crl": company.users.list()})
    *_, newest = (other_key.list() for _ in range(3))
    company.install({"ca.crl": newest})
    assert company.refuses(company.user(valid))
    company.node.logs("from another key")
    company.install({"ca.crl": old_list}, "older than the one in use")
    assert company.refuses(company.user(revoked))


def test_the_list_of_another_key_is_valid_with_its_own_distribution_point(company):
    other_key = Certificate(company.root, "servers")
    own, app = Certificate(company.servers, "node", f"{NODE}\n{CLIENT}"), Certificate(other_key, "app", CLIENT)
    app.revoke()
    company.install({"tls.crt": own.chain, "tls.key": own.key, "ca.crl": other_key.list("moved")})
    assert company.refuses(company.user(app))


def test_the_list_of_another_key_does_not_replace_that_of_a_known_ca(company):
    app, other_key = Certificate(company.servers, "app", CLIENT), Certificate(company.root, "servers")
    app.revoke()
    company.install({"ca.crl": company.servers.list()})
    *_, newest = (other_key.list("moved") for _ in range(2))
    company.install({"ca.crl": newest}, "is not signed by")
    assert company.refuses(company.user(app))


def test_the_list_of_a_root_that_is_not_trusted_still_revokes_a_ca(company):
    """rustls does not use this list, so its signature does not matter."""
    app = company.user(Certificate(company.users, "app", CLIENT))
    cas = company.servers.pem + company.users.pem
    company.users.revoke()
    company.install({"ca.crt": cas + company.root.pem, "ca.crl": company.root.list()})
    company.install({"ca.crt": cas, "ca.crl": company.servers.list()}, "CN=root is missing")
    assert company.refuses(app)
    company.install({"ca.crl": company.root.list(digest="sha512")})
    assert company.refuses(app)


def test_a_root_is_not_revoked_by_a_client_with_the_same_serial(company):
    """`openssl req -x509 -set_serial 1` and `openssl ca` do not know of each other."""
    (company.root.folder / "index").write_text("")
    (company.root.folder / "serial").write_text("01")
    app = Certificate(company.root, "app", CLIENT)
    app.revoke()
    company.install({"ca.crl": company.root.list()})
    assert company.refuses(company.user(app)) and not company.refuses(company.admin)


def test_the_only_trusted_ca_can_be_revoked(company):
    app, sibling = (company.user(Certificate(ca, "app", CLIENT)) for ca in (company.servers, company.users))
    company.install({"ca.crt": company.servers.pem})
    assert company.refuses(sibling) and not company.refuses(app)
    company.servers.revoke()
    company.install({"ca.crl": company.root.list()})
    assert company.refuses(app)


def test_a_revoked_intermediate_in_the_file_of_the_cas_is_not_trusted(company):
    """Symptom: with the usual ca-chain.pem as ca.crt, its clients still got locks."""
    team = Certificate(company.users, "team")
    apps = [company.user(Certificate(issuer, "app", CLIENT)) for issuer in (company.users, team, company.servers)]
    company.install({"ca.crt": team.pem + company.users.pem + company.servers.pem + company.root.pem})
    assert [company.refuses(app) for app in apps] == [False, False, False]
    company.users.revoke()
    company.install({"ca.crl": company.root.list()})
    assert [company.refuses(app) for app in apps] == [True, True, False]


@pytest.mark.parametrize("file", ["tls.crt", "ca.crt"])
def test_the_list_of_an_intermediate_stays_while_its_root_is_trusted(company, file):
    """Symptom: when the CA and its list left the files together, its revoked clients were valid again."""
    root, own = company.root, Certificate(company.users, "node", NODE)
    issuer = company.servers if file == "tls.crt" else Certificate(company.users, "team")
    app = Certificate(issuer, "app", CLIENT)
    app.revoke()
    company.install({"ca.crt": root.pem + (issuer.chain if file == "ca.crt" else ""), "ca.crl": issuer.list()})
    files = {"ca.crt": root.pem, "ca.crl": root.list(), "tls.crt": own.chain, "tls.key": own.key}
    company.install(files, "is missing")
    assert company.refuses(company.user(app))


def test_the_lists_of_a_root_and_its_intermediate_go_with_that_root(company):
    company.install({"ca.crl": company.root.list() + company.servers.list()})
    root = Certificate(company.folder, "next")
    own = Certificate(root, "node", NODE)
    company.install({"ca.crt": root.pem, "ca.crl": root.list(), "tls.crt": own.chain, "tls.key": own.key})


def test_a_list_counts_also_if_it_names_another_distribution_point_than_the_certificate(company):
    """Symptom: after the CA had moved its list to another server, a revoked client was valid again."""
    revoked, valid = (Certificate(company.users, "app", CLIENT) for _ in range(2))
    revoked.revoke()
    company.install({"ca.crl": company.users.list("moved")})
    assert company.refuses(company.user(revoked)) and not company.refuses(company.user(valid))
    company.node.logs("the certificate is revoked")
    assert "CertificateRevoked" in company.user(revoked).run(company.node, "status", code=77)

    own = Certificate(company.servers, "node", f"{NODE}\n{CLIENT}")
    company.install({"tls.crt": own.chain, "tls.key": own.key})
    own.revoke()
    (company.admin.folder / "ca.crl").write_text(company.servers.list("moved"))
    assert "the certificate is revoked" in company.admin.run(company.node, "status", code=77)


def test_the_log_names_a_refused_certificate(company):
    """Symptom: behind a load balancer, the log did not show which client had an expired certificate."""
    (company.users.folder / "serial").write_text("C0FFEE")
    assert company.refuses(company.user(Certificate(company.users, "app", CLIENT, days=(-2, -1))))
    company.node.logs('it has the name "app" and the serial C0FFEE')


def test_an_outdated_list_is_reported_and_stays_in_use(company):
    """Symptom: the job that fetched the lists had stopped, and nothing showed it."""
    app = Certificate(company.users, "app", CLIENT)
    app.revoke()
    outdated = company.users.openssl("ca -config config -gencrl -crlexts plain -crlsec 1")
    company.install({"ca.crl": company.root.list() + outdated})
    company.node.logs("the list of CN=users is past its nextUpdate")
    assert company.refuses(company.user(app))


def test_the_end_of_the_root_is_reported(tmp_path):
    """Symptom: kapu said nothing, and at the end all clients with OpenSSL refused the nodes."""
    with Company(tmp_path, root_days=(-3650, 20)) as company:
        poll(lambda: 'kapu_node_warning{topic="certificate_ends"} 1' in company.node.get("/metrics").text)
        company.node.logs("CN=root expires within")
        assert "CN=root expires within" in company.admin.run(company.node, "list")
        lines = company.node.get("/metrics").text.splitlines()
        (end,) = (float(line.split()[1]) for line in lines if line.startswith("kapu_certificate_expiry"))
        assert end < time.time() + 21 * DAY


def test_the_end_of_an_unused_ca_is_not_reported(company):
    company.install({"ca.crt": company.root.pem + Certificate(company.folder, "old", days=(-3650, -1)).pem})
    assert "expire" not in company.node.log.read_text()


def test_common_mistakes_get_advice(company):
    own, odd = Certificate(company.servers, "node", NODE), Certificate(company.servers, "node", NODE, curve="P-521")
    limited = Certificate(company.root, "limited", f"{CA}\nnameConstraints = critical, permitted;DNS:company.test")
    outside, of_odd_ca = Certificate(limited, "node", NODE), Certificate(company.root, "odd", curve="P-521")
    oddly_signed = Certificate(of_odd_ca, "node", NODE)
    for chain, key, advice in [
        (own.pem, own.key, "append that CA to the tls.crt"),
        (company.servers.pem + own.pem, own.key, "the first certificate in tls.crt"),
        (odd.chain, odd.key, "tls.key: its type is not supported"),
        (oddly_signed.chain, oddly_signed.key, "an unsupported signature"),
        (outside.chain, outside.key, "--tls-node-name"),
        ("\N{BYTE ORDER MARK}" + own.chain, own.key, "byte order mark"),
    ]:
        company.install({"tls.crt": chain, "tls.key": key}, advice)
    company.install({"tls.crt": own.chain, "tls.key": own.key})
    (company.root.folder / "config").write_text(CONFIG.replace("crlnumber = number", ""))
    company.install({"ca.crl": company.root.openssl("ca -config config -gencrl")}, "needs `crlnumber`")


def test_clients_get_advice(company):
    app, node = Certificate(company.users, "app", CLIENT), company.node
    user = company.user(app)
    (user.folder / "tls.crt").write_text(app.pem)
    assert "lacks an intermediate CA" in user.run(node, "status", code=77)
    server = company.user(Certificate(company.users, "app", "extendedKeyUsage = serverAuth"))
    assert "the usage clientAuth" in server.run(node, "status", code=77)
    (user.folder / "ca.crl").write_bytes(ssl.PEM_cert_to_DER_cert(app.pem))
    assert "convert it to PEM" in user.run(node, "status", code=2)
