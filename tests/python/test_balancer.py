"""Three nodes behind HAProxy, with the configuration from OPERATIONS.md."""

import contextlib
import http.client
import http.server
import json
import re
import shutil
import subprocess

import pytest
import requests

from nodes import LONG_MS, ROOT, TIMEOUT, free_address, kapu, poll, running
from secure import SecureCluster, User

OPERATIONS = (ROOT / "OPERATIONS.md").read_text()

pytestmark = pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")


def configuration(cluster, address):
    documented = re.search(r"^listen kapu\n[^`]*", OPERATIONS, re.MULTILINE)[0]
    text = documented.replace("127.0.0.1:2080", address)
    text = text.replace("6e958e6be07b5f0d", cluster.nodes[0].status()["cluster_id"])
    *settings, server = text.splitlines()
    servers = [server.replace("node-1 127.0.0.1:2070", f"{node.number} {node.address}") for node in cluster.nodes]
    return "\n".join([*settings, *servers, ""])


def with_tls(text):
    server, bind = (re.search(f"`({start} [^`]*)`", OPERATIONS)[1] for start in ("check ssl", "ssl crt"))
    return re.sub("bind .*", rf"\g<0> {bind}", text.replace("check proto h2", server))


def probe(url, **options):
    """The status of a health check, or None if the balancer does not listen yet."""
    with contextlib.suppress(requests.ConnectionError):
        return requests.get(f"{url}/livez", timeout=TIMEOUT, **options).status_code


@contextlib.contextmanager
def haproxy(folder, text):
    (folder / "haproxy.cfg").write_text(text)
    with subprocess.Popen(["haproxy", "-db", "-f", "haproxy.cfg"], cwd=folder) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.fixture
def url(cluster, tmp_path):
    address = free_address()
    with haproxy(tmp_path, configuration(cluster, address)):
        poll(lambda: probe(f"http://{address}") == 200)
        yield f"http://{address}"


def test_a_waiter_that_disconnects_leaves_the_line(follower, url, name):
    """Symptom: HAProxy kept the call. A cancelled run of Terraform got its lock for 24 hours."""
    follower.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
    waiter = {"resource": name, "owner": "gone", "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
    host, port = url.removeprefix("http://").split(":")
    with contextlib.closing(http.client.HTTPConnection(host, port)) as connection:
        connection.request("POST", "/v1/lock", json.dumps(waiter))
        poll(lambda: follower.waiters(name))
    poll(lambda: not follower.waiters(name))


def test_a_stream_to_a_hung_node_ends(cluster, url, name):
    """Symptom: keep-alives of etcd stayed at the hung node, and their leases ended."""
    watch = {"params": {"resource": name}, "stream": True, "timeout": TIMEOUT}
    with requests.get(f"{url}/v1/watch", **watch) as stream:
        assert stream.ok
        for node in cluster.nodes:
            node.hang()
        with pytest.raises(requests.exceptions.ChunkedEncodingError):
            list(stream.iter_lines())


def test_calls_avoid_a_dead_node_before_its_health_check_fails(cluster, follower, tmp_path):
    """Symptom: each stop of a node failed a third of the calls for 5 s."""
    address = free_address()
    with haproxy(tmp_path, re.sub(r"(?m)^ *server .*", r"\g<0> inter 1h", configuration(cluster, address))):
        poll(lambda: probe(f"http://{address}") == 200)
        follower.kill()
        assert [probe(f"http://{address}") for _ in range(6)] == [200] * 6


class OtherGrpcServer(http.server.BaseHTTPRequestHandler):
    """Replies as tonic does to an unknown path, but with HTTP/1."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "application/grpc")
        self.end_headers()


def test_a_port_for_peers_and_another_grpc_server_get_no_calls(cluster, tmp_path, threads):
    """Symptom: with one wrong digit in a line `server`, two runs of Terraform had the same lock."""
    address, (first, second, third) = free_address(), cluster.nodes
    with http.server.HTTPServer(("127.0.0.1", 0), OtherGrpcServer) as other:
        threads.submit(other.serve_forever)
        text = configuration(cluster, address)
        text = text.replace(first.address, first.peer_address).replace(second.address, second.peer_address)
        text = text.replace(f"{third.address} check proto h2", f"127.0.0.1:{other.server_port} check")
        try:
            with haproxy(tmp_path, text):
                poll(lambda: [probe(f"http://{address}") for _ in range(3)] == [503] * 3)
                said = kapu("try-lock", "a", "--owner=a", "--timeout=1s", "--endpoints", address, code=69)
                assert "it may have no node that passes the health check" in said
        finally:
            other.shutdown()
    first.logs("an HTTP client has called the port for peers")


@pytest.fixture
def secure(tmp_path):
    """A cluster with TLS, the address and the configuration of its balancer, and a user that trusts only the balancer."""
    if not shutil.which("openssl"):
        pytest.skip("openssl is not installed")
    with SecureCluster(tmp_path, *[["--open-probes"]] * 3) as cluster:
        address, trusted = free_address(), tmp_path / "trusted"
        trusted.mkdir()
        request = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out trusted/ca.crt -subj /CN=balancer"
        request += " -addext subjectAltName=DNS:balancer.test,IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True)
        (cluster.certs / "FILE").write_text((trusted / "ca.crt").read_text() + (tmp_path / "key").read_text())
        user = User(trusted, cluster.with_token("user", 'use = [""]').token)
        yield cluster, address, with_tls(configuration(cluster, address)), user


def test_with_tls_a_caller_needs_its_own_token_and_a_revoked_node_gets_no_calls(secure):
    cluster, address, text, user = secure
    url = f"https://{address}"

    def lock(**options):
        body = {"resource": "name", "owner": "a", "ttl_ms": LONG_MS}
        return requests.post(f"{url}/v1/lock", json=body, timeout=TIMEOUT, **user.options | options).status_code

    with haproxy(cluster.certs, text):
        poll(lambda: probe(url, **user.options) == 200)
        assert (lock(), lock(headers={})) == (200, 401)
        get = ["--endpoints", address, "--tls-dir", user.folder, "get", "name"]
        assert "give its DNS name as --tls-node-name" in kapu(*get, code=77, KAPU_TOKEN=user.token)
        kapu(*get, "--tls-node-name", "balancer.test", KAPU_TOKEN=user.token)
    for node in cluster.nodes:
        kapu("certs", "revoke", cluster.certs, f"node-{node.number}")
    with haproxy(cluster.certs, text):
        assert poll(lambda: probe(url, **user.options)) == 503


@pytest.mark.parametrize("fault", ["down", "WRONG", "WRONG strict-sni"])
def test_a_watch_continues_after_a_fault_of_a_balancer_with_tls(secure, threads, fault):
    """Symptom: the client ended with 77. If the balancer was down, it tried the nodes, which have another CA.

    The file WRONG has a certificate for another name. With strict-sni, HAProxy sends an alert in its place.
    """
    cluster, address, text, user = secure
    wrong = "".join((cluster.certs / "node-1" / name).read_text() for name in ("tls.crt", "tls.key"))
    (cluster.certs / "WRONG").write_text(wrong)
    command = ["watch", "a", "--output=json", "--endpoints", address]
    command += ["--tls-dir", user.folder, "--tls-node-name", "balancer.test"]
    with contextlib.ExitStack() as stack:
        with haproxy(cluster.certs, text):
            poll(lambda: probe(f"https://{address}", **user.options) == 200)
            watcher = stack.enter_context(running(*command, KAPU_TOKEN=user.token))
            assert b"watching" in threads.submit(watcher.stderr.readline).result(TIMEOUT)
        with contextlib.nullcontext() if fault == "down" else haproxy(cluster.certs, text.replace("FILE", fault)):
            trouble = threads.submit(watcher.stderr.readline).result(TIMEOUT)
        assert b"still trying" in trouble and (b"TLS" in trouble) == (fault != "down")
        with haproxy(cluster.certs, text):
            assert cluster.admin.post(cluster.nodes[0], "/v1/lock", resource="a", owner="a", ttl_ms=LONG_MS).ok
            assert b"granted" in threads.submit(watcher.stdout.readline).result(TIMEOUT)
