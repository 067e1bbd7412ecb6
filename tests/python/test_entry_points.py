"""Walks through tests/entry-points.txt with each kind of client that must not get in."""

import itertools

import grpc
import pytest
import requests
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from nodes import ROOT, TIMEOUT, kapu, poll
from secure import SecureCluster, User

ENTRY_POINTS = [line.split()[:3] for line in (ROOT / "tests/entry-points.txt").read_text().splitlines()[1:]]
# What a known client gets without any permission.
FREE = ("/grpc.", "/livez", "/readyz", "/metrics", "/openapi.json", "/v1/status", "/kapu.v1.ClusterService/Status")
FREE += ("/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/MemberList")
HOLD = {"resource": "a", "owner": "x"}
KAHUNA = ("POST", {"resource": "a", "owner": "eA==", "expiresMs": 1})
HTTP = {
    "/v1/lock": [("POST", HOLD | {"ttl_ms": 1}), ("GET", {"resource": "a"})],
    "/v1/extend": [("POST", HOLD | {"ttl_ms": 1})],
    "/v1/unlock": [("POST", HOLD)],
    "/v1/set-info": [("POST", HOLD | {"fencing_token": 1, "info": "i"})],
    "/v1/keep-alive": [("POST", {"holds": [{"resource": "a", "fencing_token": 1}], "ttl_ms": 1})],
    "/v1/force-release": [("POST", {"resource": "a", "fencing_token": 1})],
    "/v1/locks": [("GET", {})],
    "/page/lock": [("GET", {"resource": "a"})],
    "/page/locks": [("GET", {})],
    "/page/transfer-leader": [("POST", {"partition": 0, "to": 1})],
    "/v1/watch": [("GET", {})],
    "/v1/terraform/resource": [("LOCK", {"ID": "x"}), ("UNLOCK", {"ID": "x"})],
} | {f"/v1/locks/{call}": [KAHUNA] for call in ("try-lock", "try-extend", "try-unlock", "get-info")}
POOL = descriptor_pool.DescriptorPool()
for file in descriptor_pb2.FileDescriptorSet.FromString((ROOT / "proto/generated.binpb").read_bytes()).file:
    POOL.Add(file)


def knock(node, user, ports=("clients", "peers")):
    """All kinds of replies that a user gets."""
    replies = set()
    # A node closes a connection after a few refusals.
    for wanted, first in itertools.product(ports, range(0, len(ENTRY_POINTS), 8)):
        address = node.address if wanted == "clients" else node.peer_address
        with user.channel(address) as channel, requests.Session() as session:
            for _, protocol, path in (entry for entry in ENTRY_POINTS[first : first + 8] if entry[0] == wanted):
                # The port for peers speaks only HTTP/2.
                if protocol == "grpc" or wanted == "peers":
                    call = channel.stream_stream(path)(iter([b""]), timeout=TIMEOUT, metadata=user.metadata)
                    try:
                        replies.add(f"a reply: {next(call, None)}")
                    except grpc.RpcError as error:
                        replies.add(error.code().name)
                    continue
                try:
                    url = f"{'https' if user.folder else 'http'}://{address}{path}"
                    replies.add(session.get(url, timeout=TIMEOUT, stream=True, **user.options).status_code)
                except requests.ConnectionError:
                    replies.add("UNAVAILABLE")
    return replies


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    with SecureCluster(tmp_path_factory.mktemp("other"), []) as cluster:
        yield cluster


def test_unknown_clients_get_nothing(secure, other):
    node, token = secure.nodes[0], secure.with_token("known", 'use = [""]').token
    kapu("certs", "client", secure.certs, "unlisted")
    for user in [
        User(None),
        User(None, token),
        User(secure.trusting()),
        User(secure.trusting(), other.with_token("known", 'use = [""]').token),
        User(secure.trusting(), secure.access.read_text().split('"')[-2]),
        User(secure.certs / "unlisted"),
        User(secure.admin.folder, "wrong"),
    ]:
        assert knock(node, user, ["clients"]) == {401, "UNAUTHENTICATED"}
        assert knock(node, user, ["peers"]) == {"UNAVAILABLE"}
        user.run(node, "get", "a", code=77)


def test_a_browser_is_asked_for_a_token_only_with_tls(secure):
    for scheme, challenge in [("https", 'Bearer, Basic realm="kapu"'), ("http", "Bearer")]:
        reply = requests.get(f"{scheme}://{secure.addresses[0]}/", timeout=TIMEOUT, **User(secure.trusting()).options)
        assert reply.headers["www-authenticate"] == challenge


def test_invalid_certificates_of_nodes_get_no_connection(secure, other):
    node = secure.nodes[0]
    for name, valid in [("expired", "1s"), ("revoked", "1h")]:
        kapu("certs", "node", secure.certs, name, "--hosts", "127.0.0.1", "--valid", valid)
    assert knock(node, User(secure.certs / "revoked"), ["peers"]).isdisjoint({"UNAVAILABLE", "UNAUTHENTICATED"})
    kapu("certs", "revoke", secure.certs, "revoked")
    node.logs("the new certificates are in use")
    poll(lambda: knock(node, User(secure.certs / "expired"), ["peers"]) == {"UNAVAILABLE"})
    for folder, alert in [
        (secure.certs / "expired", "CertificateExpired"),
        (secure.certs / "revoked", "CertificateRevoked"),
        (secure.trusting(other.certs / "node-1/tls.crt", other.certs / "node-1/tls.key"), "UnknownCA"),
        # This one is self-signed.
        (secure.trusting(other.certs / "ca.crt", other.certs / "ca.key"), "refuses our certificate"),
    ]:
        assert knock(node, User(folder)) == {"UNAVAILABLE"}
        assert alert in User(folder).run(node, "status", code=77)
    assert "no CA in ca.crt" in other.admin.run(node, "list", code=77)


def test_a_client_is_no_peer(secure):
    kapu("certs", "client", secure.certs, "node.kapu.internal")
    for user in secure.admin, User(secure.certs / "node.kapu.internal"):
        assert knock(secure.nodes[0], user, ["peers"]) == {"UNAVAILABLE"}
        assert "a node needs a certificate" in kapu("serve", "--tls-dir", user.folder, code=2)


def filled(kind, choice=None):
    """Valid values for the fields of a message. `choice` is the field of its oneof."""
    values = {}
    for field in kind.fields:
        if field.message_type and (not field.containing_oneof or field is choice):
            values[field.name] = [filled(field.message_type)] if field.is_repeated else filled(field.message_type)
        elif not field.message_type and field.name != "cluster_id":
            text = {"key": "a/1-1", "identity": "admin"}.get(field.name, "127.0.0.1:1")
            by_type = {field.TYPE_STRING: text, field.TYPE_BYTES: text.encode(), field.TYPE_BOOL: True}
            values[field.name] = by_type.get(field.type, 1)
    if kind.name == "BatchClientLockRequest":
        values["Type"] = {"TryLock": 1, "ExtendLock": 2, "Unlock": 3, "GetLock": 4}[choice.name]
    return values


def test_each_command_needs_a_permission(secure):
    node, user = secure.follower(), secure.with_certificate("nobody")
    for port, protocol, path in ENTRY_POINTS:
        if port == "peers" or path in ("/", "/page/cluster") or path.startswith(FREE):
            continue
        if protocol == "http":
            for method, fields in HTTP[path]:
                reply = node.send(method, path, **{"params" if method == "GET" else "json": fields}, **user.options)
                assert reply.json()["type"] in ("urn:kapu:forbidden", 99), (path, reply.text)
            continue
        method = POOL.FindMethodByName(path[1:].replace("/", "."))
        request, response = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        for choice in [field for oneof in method.input_type.oneofs for field in oneof.fields] or [None]:
            with user.channel(node.address) as channel:
                call = channel.stream_stream(path, request.SerializeToString, response.FromString)
                try:
                    reply = str(next(call(iter([request(**filled(method.input_type, choice))]), timeout=TIMEOUT)))
                except grpc.RpcError as error:
                    reply = str(error)
            # Kahuna has no text in its errors.
            assert "lacks the permission" in reply or "ERRORED" in reply.upper(), (path, reply)
