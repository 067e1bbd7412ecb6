"""Permissions, reloads and the audit log, with real nodes."""

import contextlib
import json
import queue
import re
import resource
import shutil
import socket
import ssl
import subprocess
import time

import grpc
import pytest
import requests
from etcd import lease_pb2, lease_pb2_grpc
from etcd import lock_pb2 as etcd_lock
from etcd.lock_pb2_grpc import LockStub
from kapu.v1 import lock_pb2, lock_pb2_grpc

from nodes import LONG_MS, TIMEOUT, Cluster, kapu, poll
from secure import SecureCluster, User


@contextlib.contextmanager
def pipeline(node, user):
    """A function that sends one request on an open stream, and returns the next message."""
    requests = queue.Queue()
    with user.channel(node.address) as channel:
        stub = lock_pb2_grpc.LockServiceStub(channel)
        replies = stub.Pipeline(iter(requests.get, None), metadata=user.metadata, timeout=TIMEOUT)

        def ask(**fields):
            requests.put(lock_pb2.PipelineRequest(id=1, forward=True, **fields))
            return next(replies)

        try:
            yield ask
        finally:
            requests.put(None)


def test_holds_belong_to_identities_and_all_nodes_record_them(secure, name, threads):
    node, hold = secure.follower(), {"resource": name, "owner": "same"}
    ann, bob = secure.with_certificate("ann", f'use = ["{name}"]'), secure.with_token("bob", f'use = ["{name}"]')
    first = ann.post(node, "/v1/lock", **hold, ttl_ms=LONG_MS).json()["fencing_token"]
    assert bob.post(node, "/v1/unlock", **hold).status_code == 409
    assert "the same owner" not in bob.post(node, "/v1/lock", **hold, ttl_ms=LONG_MS).json()["detail"]
    assert "the same owner" in ann.post(node, "/v1/lock", **hold, ttl_ms=LONG_MS, acquisition=1).json()["detail"]
    assert node.holder(name)["identity"] == "ann" and "same of ann" in bob.run(node, "list", name)
    with pipeline(node, bob) as ask:
        assert "INVALID_OWNER" in str(ask(unlock={"resource": name, "owner": b"same"}, identity="ann"))
    assert "`force`" in bob.run(node, "force-release", name, "--token", first, code=77)
    assert "`admin`" in bob.run(node, "node", "remove", 3, code=77)
    assert "`see`" in bob.run(node, "list", code=77)
    assert "for a backup; give it `see`" in bob.run(node, "backup", secure.folder / "denied", code=77)
    assert "`use`" in bob.run(node, "lock", "other", "--wait", "1h", "--", "true", code=77)
    waiting = threads.submit(bob.post, node, "/v1/lock", **hold, ttl_ms=LONG_MS, wait_ms=LONG_MS)
    poll(lambda: node.waiters(name))
    ann.post(node, "/v1/unlock", **hold)
    second = waiting.result().json()["fencing_token"]
    secure.admin.run(node, "force-release", name, "--token", second)
    third = ann.post(node, "/v1/lock", **hold, ttl_ms=1).json()["fencing_token"]

    def lines(node):
        return [line for line in secure.audit(node) if line.get("resource") == name]

    poll(lambda: len(lines(node)) == 6 and all(lines(other) == lines(node) for other in secure.nodes))
    assert [(line["event"], line["identity"], line["fencing_token"], line.get("forced_by")) for line in lines(node)] == [
        ("granted", "ann", first, None),
        ("released", "ann", first, None),
        ("granted", "bob", second, None),
        ("forced", "bob", second, "admin"),
        ("granted", "ann", third, None),
        ("expired", "ann", third, None),
    ]
    assert all(line["time"] > "2020" and line["owner"] == "same" for line in lines(node))
    assert name not in node.log.read_text()


def test_a_client_learns_only_of_forced_releases_that_it_may_see(secure):
    node = secure.follower()
    with pipeline(node, secure.with_token("viewer", 'see = ["open"]')) as ask:
        ask(get={"resource": "open"})
        for name in "hidden", "open":
            node.post("/v1/force-release", resource=name, fencing_token=1)
        assert ask(get={"resource": "open"}).forced_release.resource == "open"


def test_leases_of_etcd_are_private(secure, name):
    node = secure.follower()
    owner, thief = secure.with_certificate("owner", f'use = ["{name}"]'), secure.with_certificate("thief", 'use = [""]')
    with owner.channel(node.address) as own, thief.channel(node.address) as foreign:
        lease = lease_pb2_grpc.LeaseStub(own).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600)).ID
        with pytest.raises(grpc.RpcError, match="lacks the permission"):
            LockStub(own).Lock(etcd_lock.LockRequest(name=b"other"))
        # The denied call has not created its lease.
        assert len(lease_pb2_grpc.LeaseStub(own).LeaseLeases(lease_pb2.LeaseLeasesRequest()).leases) == 1
        names = [f"{name}{number}" for number in range(8)]
        for each in names:
            key = LockStub(own).Lock(etcd_lock.LockRequest(name=each.encode(), lease=lease)).key
            # Symptom: the call succeeded, although it had no effect.
            with pytest.raises(grpc.RpcError, match="belongs to another identity"):
                LockStub(foreign).Unlock(etcd_lock.UnlockRequest(key=key))
        with pytest.raises(grpc.RpcError, match="lease not found"):
            lease_pb2_grpc.LeaseStub(foreign).LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease))
        link = node.holder(names[0])["owner"] + "/1"
        assert thief.post(node, "/v1/lock", resource=link, owner="x", ttl_ms=1).status_code == 403
        assert all(map(node.holder, names))
        lease_pb2_grpc.LeaseStub(own).LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease))
        assert not any(map(node.holder, names))


def test_a_revocation_reaches_open_streams(secure):
    node, holder = secure.nodes[0], secure.with_certificate("stolen", 'see = [""]')
    before, bearer = secure.access.read_text(), secure.with_token("leaked", 'see = [""]')
    with pipeline(node, bearer) as ask:
        assert ask(get={"resource": "a"}).HasField("reply")
        secure.access.write_text(before)
        poll(lambda: ask(get={"resource": "a"}).failure.code == lock_pb2.Failure.CODE_UNAUTHENTICATED)
        # Symptom: the connections of a removed token stayed open, and filled the port.
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            poll(lambda: not ask(get={"resource": "a"}))
    with pipeline(node, holder) as ask:
        assert ask(get={"resource": "a"}).HasField("reply")
        kapu("certs", "revoke", secure.certs, "stolen")
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            poll(lambda: not ask(get={"resource": "a"}))


def test_a_node_joins_while_strangers_fill_the_ports_and_is_removed(secure):
    kapu("certs", "node", secure.certs, "node-4", "--hosts", "127.0.0.1")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 4096), most))
    strangers = [socket.create_connection(node.peer_address.split(":")) for node in secure.nodes for _ in range(600)]
    new = secure.add_node(*secure.flags(4), join=f"dns:{secure.nodes[0].peer_address}")
    new.logs("is a full member")
    for stranger in strangers:
        stranger.close()
    assert not any("has reached its limit of" in node.log.read_text() for node in secure.nodes)
    secure.admin.run(secure.nodes[0], "node", "remove", 4, "--timeout", "50s")
    secure.nodes.pop().kill()
    expected = {("admit-requested", "node-4"), ("remove-requested", "admin")}
    expected |= {(f"node-{change}", None) for change in ("admitted", "leaving", "removed")}

    def recorded():
        lines = [line for node in [*secure.nodes, new] for line in secure.audit(node) if line.get("node") == 4]
        return {(line["event"], line.get("identity")) for line in lines}

    poll(recorded, expected.__eq__)


def test_wrong_files_are_refused_and_logs_have_no_secrets(tmp_path):
    cluster = SecureCluster(tmp_path, ["--open-probes"])
    node = cluster.nodes[0]
    node.variables = {"RUST_LOG": "trace"}

    def serves_its_file():
        return ssl.get_server_certificate(node.address.split(":")) == (node.tls_dir / "tls.crt").read_text()

    with cluster:
        user = cluster.with_token("user", 'use = [""]')
        shutil.copy(cluster.admin.folder / "tls.key", node.tls_dir)
        node.logs("it is not the key of tls.crt")
        cluster.access.write_text(f'[user]\ntokens = "{user.token}"')
        node.logs("the old permissions stay in use")
        assert serves_its_file()
        flags = ["--endpoints", node.url, "--tls-dir", user.folder, "--token-file", tmp_path / "user.token"]
        output = kapu("try-lock", "a", *flags, RUST_LOG="trace") + user.run(node, "status") + user.run(node, "--help")
        kapu("certs", "node", cluster.certs, "node-1", "--hosts", "127.0.0.1", "--valid", "10m")
        poll(serves_its_file)
        node.logs("expires within 1 d")
        assert "refused a new file" in user.run(node, "status", "--check", code=1)
        probes = [node.send_once("GET", path, cert=None) for path in ("/livez", "/readyz", "/v1/status")]
        assert [(probe.status_code, bool(probe.text)) for probe in probes] == [(200, False), (200, False), (401, True)]
        other = {"cert": None, "headers": {"kapu-cluster": "0123456789abcdef"}}
        probe = node.send_once("GET", "/readyz", **other)
        assert (probe.status_code, probe.text) == (421, "")
        assert node.send_once("GET", "/v1/status", **other).status_code == 401
    for secret in user.token[-32:], (cluster.admin.folder / "tls.key").read_text().splitlines()[2]:
        assert secret not in output + node.log.read_text()


def test_one_node_with_old_files_does_not_stop_a_client(tmp_path):
    cluster = SecureCluster(tmp_path, ["--priority", 2], [], [])
    leader = cluster.nodes[0]
    leader.flags[leader.flags.index(cluster.access)] = shutil.copy(cluster.access, tmp_path)
    cluster.access.write_text(cluster.access.read_text() + '[new]\nuse = [""]')
    kapu("certs", "client", cluster.certs, "new")
    with cluster:
        poll(lambda: set(leader.status()["leaders"]) == {1})
        User(cluster.certs / "new").run(leader, "try-lock", "a", code=77)
        assert "differ in their access file" in cluster.admin.run(leader, "status", "--check", code=1)
        kapu("try-lock", "a", "--endpoints", ",".join(cluster.addresses), "--tls-dir", cluster.certs / "new")


def test_open_ports_need_the_flag_insecure(tmp_path):
    access = tmp_path / "access.toml"
    access.write_text("[a]")
    only_peers = ["--peer-listen", "192.0.2.1:1", "--advertise", "192.0.2.1:2"]
    for flags in ["--listen", "192.0.2.1:1"], only_peers, ["--access", access]:
        assert "accept that with --insecure" in kapu("serve", "--data-dir", tmp_path / "data", *flags, code=2)
    assert not (tmp_path / "data").exists()
    with Cluster(tmp_path, ["--access", access, "--insecure", "--open-probes"]) as cluster:
        cluster.nodes[0].logs("this node runs with --insecure")


def test_dev_runs_with_tls_and_json():
    assert "held" in kapu("dev", "--tls", "--peer-protocol", "rest", "--", "kapu", "lock", "a", "--", "echo", "held")


def test_a_lost_permission_ends_waits_and_watches_but_no_other_holds(secure, name, threads):
    """Symptoms: the refused waiter stayed in line, and its lease got the lock. No hold of a keep-alive was renewed."""
    node, user = secure.follower(), secure.with_certificate("reduced", f'use = ["{name}", "kept"]')
    holds = [{"resource": each} for each in ("kept", f"{name}/held")]
    for hold in holds:
        hold["fencing_token"] = user.post(node, "/v1/lock", **hold, owner="x", ttl_ms=LONG_MS).json()["fencing_token"]
    node.post("/v1/lock", resource=name, owner="x", ttl_ms=LONG_MS)
    watch = node.send("GET", "/v1/watch", params={"prefix": name}, stream=True, **user.options)
    with user.channel(node.address) as channel:
        lease = lease_pb2_grpc.LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600)).ID
        waiting = threads.submit(LockStub(channel).Lock, etcd_lock.LockRequest(name=name.encode(), lease=lease))
        poll(lambda: node.waiters(name))
        secure.access.write_text(secure.access.read_text().replace(f'"{name}", ', ""))
        poll(lambda: user.post(node, "/v1/unlock", resource=name, owner="y").status_code == 403)
        node.post("/v1/lock", resource=f"{name}/secret", owner="x", ttl_ms=1)
        assert "forbidden" in watch.text and "secret" not in watch.text
        # An `EventSource` continues with the last id, and stops only after an error status.
        position = {"prefix": name, "after": re.findall("^id: (.*)", watch.text, re.MULTILINE)[-1]}
        assert node.send("GET", "/v1/watch", params=position, **user.options).status_code == 403
        assert waiting.exception().code() == grpc.StatusCode.PERMISSION_DENIED
    poll(lambda: not node.waiters(name))
    assert user.post(node, "/v1/keep-alive", holds=holds, ttl_ms=LONG_MS).ok


def test_no_wrong_file_undoes_or_delays_a_revocation(tmp_path):
    kapu("certs", "init", tmp_path / "other", "--nodes", "a")
    with SecureCluster(tmp_path, []) as cluster:
        node, user = cluster.nodes[0], cluster.with_certificate("user")
        revoked, key, ca = node.tls_dir / "ca.crl", node.tls_dir / "tls.key", cluster.certs / "ca.crt"
        old_list, old_key = revoked.read_text(), key.read_text()
        ca.write_text((tmp_path / "other/ca.crt").read_text() + ca.read_text())
        key.unlink()
        kapu("certs", "revoke", cluster.certs, "user")
        node.logs("the other new files are in use")
        key.write_text(old_key)
        for text, reason in [
            (old_list, "older than the one in use"),
            (old_list + revoked.read_text(), "two lists"),
            ((tmp_path / "other/ca.crl").read_text(), "is missing"),
        ]:
            before = node.log.read_text().count(reason)
            revoked.write_text(text)
            poll(lambda: node.log.read_text().count(reason) > before)
            assert "CertificateRevoked" in user.run(node, "status", code=77)


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_a_wildcard_is_no_node(tmp_path):
    cluster = SecureCluster(tmp_path, ["--tls-node-name", "impostor"])
    request = "openssl req -x509 -newkey ed25519 -nodes -keyout node-1/tls.key -out node-1/tls.crt -subj /CN=a -CA ca.crt"
    request += " -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:impostor,DNS:*.kapu.internal"
    subprocess.run(f"{request},IP:127.0.0.1".split(), cwd=cluster.certs, check=True)
    with cluster:
        cluster.admin.run(cluster.nodes[0], "status", "--tls-node-name", "impostor")
        assert "wildcard" in cluster.admin.run(cluster.nodes[0], "status", code=77)


HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000 04 00 00000000")
HTTP2_CALLS = b"".join(bytes.fromhex(f"000003 01 05 {stream:08x} 828684") for stream in range(1, 2000, 2))


@pytest.mark.parametrize("calls", [b"GET / HTTP/1.1\r\nHost: a\r\n\r\n" * 1000, HTTP2_START + HTTP2_CALLS], ids=["1", "2"])
def test_a_stranger_starts_only_a_few_calls(tmp_path, calls):
    """Symptom: 500 connections with 4,000 tiny calls each took 4.7 GB, and the leader was replaced."""
    cluster = SecureCluster(tmp_path, ["--threads", 1])
    node = cluster.nodes[0]
    node.variables = {"RUST_LOG": "kapu=info,kapu::server=debug"}
    with cluster, socket.create_connection(node.address.split(":")) as stranger:
        with contextlib.suppress(ConnectionError):
            stranger.sendall(calls)
            while stranger.recv(65536):
                pass
        # This line follows all others.
        node.reload()
        node.logs("SIGHUP")
    assert 0 < node.log.read_text().count("a client is refused") < 100


def test_a_revoked_node_refuses_revoked_clients(tmp_path):
    """Symptom: a node refused each list that had its own certificate, and so all later revocations."""
    with SecureCluster(tmp_path, []) as cluster:
        node, user = cluster.nodes[0], cluster.with_certificate("user")
        # These clients do not know that the node is revoked.
        user, admin = (User(cluster.trusting(f"{one.folder}/tls.crt", f"{one.folder}/tls.key")) for one in (user, cluster.admin))
        shutil.copytree(cluster.certs, tmp_path / "copy")
        for name in "node-1", "user":
            kapu("certs", "revoke", tmp_path / "copy", name)
        shutil.copy(tmp_path / "copy/ca.crl", node.tls_dir)
        poll(lambda: 'kapu_node_warning{topic="refused_certificate"} 1' in node.get("/metrics").text)
        assert "CertificateRevoked" in user.run(node, "status", code=77)
        assert "other nodes refuse its certificate" in admin.run(node, "status", "--check", code=1)


def test_the_revocation_of_a_node_is_also_for_clients(tmp_path):
    kapu("certs", "init", tmp_path / "certs", "--nodes", "a")
    kapu("certs", "node", tmp_path / "certs", "node-1", "--hosts", "a")
    advice = kapu("certs", "revoke", tmp_path / "certs", "node-1")
    assert "of node-1: 2." in advice and "each client" in advice
    assert "each client" not in kapu("certs", "revoke", tmp_path / "certs", "admin")


def test_a_node_without_the_list_of_its_ca_fails_the_check(tmp_path):
    cluster = SecureCluster(tmp_path, [])
    (cluster.nodes[0].tls_dir / "ca.crl").unlink()
    with cluster:
        assert "accepts revoked certificates" in cluster.admin.run(cluster.nodes[0], "status", "--check", code=1)


def test_revocations_work_after_a_change_of_the_ca(tmp_path):
    """Symptoms: the node wanted the list of a removed CA forever. It did not warn if a trusted CA had no list."""
    new = tmp_path / "new"
    kapu("certs", "init", new, "--nodes", "127.0.0.1")
    with SecureCluster(tmp_path, []) as cluster:
        node, old = cluster.nodes[0], cluster.certs

        def install(name, *folders, separator="\n", logs="the new certificates are in use"):
            before = node.log.read_text().count(logs)
            (tmp_path / name).write_text(separator.join((folder / name).read_text().strip() for folder in folders))
            (tmp_path / name).replace(node.tls_dir / name)
            poll(lambda: node.log.read_text().count(logs) > before)

        install("ca.crt", old, new, separator="", logs="add a line break")
        install("ca.crt", old, new, logs="lacks the list of")
        assert "accepts revoked certificates" in cluster.admin.run(node, "status", "--check", code=1)
        install("ca.crl", old, new)
        poll(lambda: 'kapu_node_warning{topic="revocation_list"} 0' in node.get("/metrics").text)
        shutil.copy(new / "node-1/tls.key", node.tls_dir)
        install("tls.crt", new / "node-1")
        install("ca.crt", new)
        admin = User(new / "admin")
        admin.run(node, "status")
        kapu("certs", "revoke", new, "admin")
        install("ca.crl", new)
        assert "CertificateRevoked" in admin.run(node, "status", code=77)


def test_the_commands_for_certificates_warn_while_two_cas_are_trusted(tmp_path):
    own, other = tmp_path / "own", tmp_path / "other"
    for folder in own, other:
        kapu("certs", "init", folder, "--nodes", "a")
    assert "also trusts" not in kapu("certs", "client", own, "first") + kapu("certs", "revoke", own, "first")
    cas = [(folder / "ca.crt").read_text().strip() for folder in (own, other)]
    for separator in "", " ", "\n ", "\n\N{BYTE ORDER MARK}":
        (own / "ca.crt").write_bytes(separator.join(cas).encode())
        assert "add a line break" in kapu("certs", "revoke", own, "first", code=2)
    (own / "ca.crt").write_text("\n".join(cas))
    assert "also trusts" in kapu("certs", "client", own, "second")
    advice = kapu("certs", "revoke", own, "second")
    assert "also trusts" in advice and "only the first is new" in advice
    assert "may have old lists of other CAs" in advice and "up to date" not in advice
    # Symptom: after a damaged copy of the other CA, its list disappeared without a word.
    (own / "ca.crt").write_text("\n".join([cas[0], cas[1][1:]]))
    (own / "ca.crl").write_text("".join((folder / "ca.crl").read_text() for folder in (own, other)))
    assert "the list of another CA is removed" in kapu("certs", "revoke", own, "second")


def test_an_old_copy_of_the_ca_undoes_no_revocation(tmp_path):
    with SecureCluster(tmp_path, []) as cluster:
        node, user = cluster.nodes[0], cluster.with_certificate("user")
        kapu("certs", "client", cluster.certs, "other")
        shutil.copytree(cluster.certs, tmp_path / "old")
        kapu("certs", "revoke", cluster.certs, "user")
        node.logs("the new certificates are in use")
        kapu("certs", "revoke", tmp_path / "old", "other")
        shutil.copy(tmp_path / "old/ca.crl", node.tls_dir)
        node.logs("an old copy of the folder")
        assert "CertificateRevoked" in user.run(node, "status", code=77)


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_an_intermediate_certificate_that_expires_is_reported(tmp_path):
    cluster = SecureCluster(tmp_path, [])
    certs, node = cluster.certs, cluster.nodes[0]

    def issue(name, *options):
        request = f"openssl req -x509 -newkey ed25519 -nodes -keyout {name}.key -out {name}.crt -subj /CN={name}"
        subprocess.run([*request.split(), *options], cwd=certs, check=True)

    issue("root")
    issue("middle", "-CA", "root.crt", "-CAkey", "root.key")
    leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=DNS:node.kapu.internal,IP:127.0.0.1"]
    issue("leaf", "-CA", "middle.crt", "-CAkey", "middle.key", "-days", "365", *leaf)
    for folder in node.tls_dir, cluster.admin.folder:
        (folder / "ca.crt").write_text((certs / "ca.crt").read_text() + (certs / "root.crt").read_text())
    (node.tls_dir / "tls.crt").write_text((certs / "leaf.crt").read_text() + (certs / "middle.crt").read_text())
    shutil.copy(certs / "leaf.key", node.tls_dir / "tls.key")
    with cluster:
        lines = node.get("/metrics").text.splitlines()
        (end,) = (float(line.split()[1]) for line in lines if line.startswith("kapu_certificate_expiry"))
    # The default of openssl is 30 days.
    assert end < time.time() + 31 * 86_400


def test_a_node_whose_certificate_expires_loses_its_partitions(tmp_path):
    """Symptom: it continued to lead for up to a minute, although no client and no forwarder could connect to it."""
    with SecureCluster(tmp_path, [], ["--priority", 9], []) as cluster:
        first, second, _ = cluster.nodes
        second.kill()
        kapu("certs", "node", cluster.certs, "node-2", "--hosts", "127.0.0.1", "--valid", "8s")
        second.start()
        second.logs("has expired")
        cluster.admin.run(first, "try-lock", "a", "--timeout", "30s")


def test_another_web_site_cannot_read_locks(cluster):
    """Symptom: a site that pointed its name to 127.0.0.1 could list all holders through the browser of a visitor."""
    for host, status in ("evil.example:2070", 403), ("a{b.example", 403), ("localhost:2070", 200), ("[::1]", 200):
        assert cluster.nodes[0].send("GET", "/v1/locks", headers={"Host": host}).status_code == status


def test_a_channel_with_a_list_of_addresses_works_with_tls(secure, name):
    addresses = "ipv4:///" + ",".join(secure.addresses)
    # Otherwise the client would look for the whole list in the certificate.
    with secure.admin.channel(addresses, ("grpc.ssl_target_name_override", "127.0.0.1")) as channel:
        get = lock_pb2_grpc.LockServiceStub(channel).Get
        poll(lambda: get.future(lock_pb2.GetRequest(resource=name), timeout=TIMEOUT), lambda call: not call.exception())


def test_a_renewal_warns_of_each_host_that_it_drops(tmp_path):
    """Symptom: after a typing error in --hosts, curl refused the node, and nothing had warned of it."""
    certs = tmp_path / "certs"
    kapu("certs", "init", certs, "--nodes", "127.0.0.1")
    assert "WARNING" not in kapu("certs", "node", certs, "extra", "--hosts", "kept,gone,10.0.0.1,fd00::1")
    said = kapu("certs", "node", certs, "extra", "--hosts", "KEPT,10.0.0.9")
    assert said.count("WARNING") == 3 and all(f"host {host}," in said for host in ["gone", "10.0.0.1", "fd00::1"]), said


def test_new_certificates_do_not_replace_the_working_directory(tmp_path, monkeypatch):
    """Symptom: "Device or resource busy", or a shell in a deleted directory."""
    monkeypatch.chdir(tmp_path)
    for folder in ".", f"../{tmp_path.name}", tmp_path:
        assert "Name a new folder" in kapu("certs", "init", folder, "--nodes", "a", code=2)
    assert not list(tmp_path.iterdir())


def test_new_certificates_follow_a_link_to_an_empty_folder(tmp_path):
    """Symptom: "Not a directory"."""
    (tmp_path / "real").mkdir(mode=0o700)
    (tmp_path / "link").symlink_to("real")
    assert f"{tmp_path}/link/node-N" in kapu("certs", "init", f"{tmp_path}/link/", "--nodes", "a")
    assert (tmp_path / "link").is_symlink() and (tmp_path / "real" / "ca.key").exists()
    assert (tmp_path / "real").stat().st_mode & 0o777 == 0o700


def test_a_link_without_a_target_is_explained(tmp_path):
    """Symptom: "Not a directory"."""
    (tmp_path / "link").symlink_to("missing")
    for end in ["", "/"]:
        assert "its target does not exist" in kapu("certs", "init", f"{tmp_path}/link{end}", "--nodes", "a", code=2)


@pytest.mark.parametrize("old", [0o777, 0o555])
def test_the_mode_of_an_empty_folder_only_limits_the_access_of_others(tmp_path, old):
    """Symptoms: another user could prepare a folder, and then replace access.toml. A read-only draft kept its keys."""
    (tmp_path / "old").mkdir()
    (tmp_path / "old").chmod(old)
    for folder in ["old", "new"]:
        kapu("certs", "init", tmp_path / folder, "--nodes", "a")
    assert (tmp_path / "old").stat().st_mode & 0o777 == (tmp_path / "new").stat().st_mode & (old | 0o700)


def test_only_a_folder_with_a_ca_gets_the_advice_to_add_certificates(tmp_path):
    kapu("certs", "init", tmp_path / "ca", "--nodes", "a")
    assert "it is not empty" in kapu("certs", "init", tmp_path / "ca" / "node-1", "--nodes", "a", code=2)
    (tmp_path / "ca" / "ca.key").unlink()  # It may be kept in a safer place.
    assert "kapu certs node" in kapu("certs", "init", tmp_path / "ca", "--nodes", "a", code=2)
    assert f"such as {tmp_path}/certs" in kapu("certs", "init", tmp_path, "--nodes", "a", code=2)


def test_credentials_in_a_wrong_form_get_advice(secure):
    """Symptom: a valid token without `Bearer` was "not in the access file"."""
    node, user = secure.nodes[0], secure.with_token("formless")
    for wrong in {"headers": {"authorization": user.token}}, {"headers": {}, "auth": (user.token, "")}:
        reply = node.send("GET", "/v1/status", **user.options | wrong)
        assert reply.status_code == 401 and "send `Bearer TOKEN`" in reply.text
    assert "give the folder" in User(secure.certs / "ca.crt").run(node, "status", code=2)


def test_a_watch_outlasts_an_empty_token_file(tmp_path, threads):
    """Symptom: while the file was replaced, the client sent an empty token, and ended with 77."""
    with SecureCluster(tmp_path, []) as cluster:
        [node], file, before = cluster.nodes, tmp_path / "user.token", cluster.access.read_text()
        user = cluster.with_token("user", 'see = [""]')
        with user.running(node, "--token-file", file, "--timeout=5s", "watch", "a") as watcher:
            assert b"watching" in threads.submit(watcher.stderr.readline).result(TIMEOUT)
            file.write_text("")
            assert "it is empty" in user.run(node, "--token-file", file, "status", code=2)
            cluster.access.write_text(before)
            assert b"it is empty" in threads.submit(watcher.stderr.readline).result(TIMEOUT)
            # The node must know the new token before the watcher can read it.
            cluster.with_token("next", 'see = [""]')
            (tmp_path / "next.token").replace(file)
            node.post("/v1/lock", resource="a", owner="a", ttl_ms=LONG_MS)
            assert b"granted" in threads.submit(watcher.stdout.readline).result(TIMEOUT)


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_a_waiter_whose_certificate_is_revoked_gets_at_most_a_short_lease(secure, name):
    """Symptom: its idle connection of HTTP/2 stayed open for a few seconds, and the node gave it the whole lease."""
    node, user = secure.follower(), secure.with_certificate("waiter", 'use = [""]')
    node.post("/v1/lock", resource=name, owner="first", ttl_ms=LONG_MS)
    body = json.dumps({"resource": name, "owner": "revoked", "ttl_ms": 3_600_000, "wait_ms": LONG_MS})
    curl = ["curl", "--silent", "--noproxy", "*", "--cacert", "ca.crt", "--cert", "tls.crt", "--key", "tls.key"]
    with subprocess.Popen([*curl, "--http2", f"{node.url}/v1/lock", "--data", body], cwd=user.folder) as waiter:
        try:
            poll(lambda: node.waiters(name))
            kapu("certs", "revoke", secure.certs, "waiter")
            node.reload()
            with pytest.raises(requests.ConnectionError):
                poll(lambda: not node.send_once("GET", "/livez", **user.options))
            node.post("/v1/unlock", resource=name, owner="first")
            waiter.wait(TIMEOUT)
        finally:
            waiter.kill()
    holder = node.holder(name)
    assert holder is None or holder["expires_in_ms"] <= 15_000


def test_a_holder_says_why_its_renewals_are_refused(secure, name, threads):
    """Symptom: the messages blamed a cluster that does not answer."""
    node, user = secure.follower(), secure.with_certificate("demoted", f'use = ["{name}"]')
    with user.running(node, "lock", name, "--ttl=6s", "--", "sh", "-c", "echo; exec sleep 600") as holder:
        assert threads.submit(holder.stdout.readline).result(TIMEOUT) == b"\n"
        secure.access.write_text(secure.access.read_text().replace(f'use = ["{name}"]', f'see = ["{name}"]'))
        said = holder.communicate(timeout=TIMEOUT)[1].decode()
        assert holder.returncode == 76 and 'was not renewed: the identity "demoted" lacks' in said


def test_a_refused_session_gets_the_advice_to_use_a_private_name(secure):
    node, user = secure.nodes[0], secure.with_token("modest", 'use = ["modest/"]')
    refusal = user.post(node, "/v1/lock", resource=".session/0/w", owner="a", ttl_ms=LONG_MS)
    assert refusal.status_code == 403 and ".session/PARTITION/@IDENTITY/NAME" in refusal.text
    assert user.post(node, "/v1/lock", resource=".session/0/@modest/w", owner="a", ttl_ms=LONG_MS).ok
