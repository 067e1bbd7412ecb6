"""The limits of a real node."""

import socket
import uuid

import grpc
import pytest
from etcd import lease_pb2, lease_pb2_grpc, lock_pb2, lock_pb2_grpc
from kapu.v1.cluster_pb2 import StatusRequest

from kapu_client import partition_of
from nodes import LONG_MS, TIMEOUT, Cluster, free_address, kapu, poll


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    flags = ["--permits-max", 2, "--info-bytes-max", 5, "--session-locks-max", 2, "--owner-locks-max", 3]
    with Cluster(tmp_path_factory.mktemp("limits"), flags, partitions=1) as cluster:
        yield cluster.nodes[0]


def lock(node, resource, owner="x", **fields):
    return node.post("/v1/lock", resource=resource, owner=owner, ttl_ms=LONG_MS, **fields)


def test_permits(node):
    flags = ["--endpoints", node.address, "--info", "a"]
    assert "--permits-max" in kapu("lock", "a", *flags, "--permits", 3, "--wait", "forever", "--", "true", code=2)
    kapu("lock", "a", *flags, "--permits", 2, "--", "true")
    for _ in range(3):
        kapu("try-lock", "a", *flags, "--shared")
    assert "it has 3 holders" in kapu("lock", "a", *flags, "--wait", "0s", "--", "true", code=75)


def test_information(node):
    assert "--info-bytes-max" in lock(node, "b", info="123456").text
    assert [lock(node, ".session/0/b", "z", info="1" * size).status_code for size in (21, 20)] == [400, 200]
    token = lock(node, "b", info="12345").json()["fencing_token"]
    assert node.post("/v1/set-info", resource="b", owner="x", fencing_token=token, info="123456").status_code == 400


def test_sessions_of_an_owner_and_locks_of_a_session(node):
    assert [lock(node, f".session/0/{number}", "y").status_code for number in range(4)] == [200, 200, 200, 429]
    assert [lock(node, name, ".session/0/0").status_code for name in "cde"] == [200, 200, 429]


def test_a_limit_is_neither_silent_nor_a_busy_lock(tmp_path):
    """Symptom: no machine ran a job, but each got the exit code for "another one runs it", and the log was empty."""
    with Cluster(tmp_path, ["--state-bytes-max", "2KiB", "--owner-locks-max", 1], partitions=1) as cluster:
        node = cluster.nodes[0]
        flags = ["--endpoints", node.address, "--info", "x" * 4000]
        assert "--state-bytes-max" in kapu("try-lock", "a\nb", *flags, code=69)
        assert "--state-bytes-max" in kapu("lock", "c", *flags, "--quiet", "--at-least", "1m", "--", "true", code=69)
        assert [lock(node, name).status_code for name in "de"] == [200, 429]
        # One limit does not hide another.
        node.logs("--owner-locks-max")
        warnings = [line for line in node.log.read_text().splitlines() if "refusing a request" in line]
        assert len(warnings) == 2, warnings
        assert '"a\\nb"' in warnings[0] and "--state-bytes-max" in warnings[0]
        assert 'of owner "x" for lock "e"' in warnings[1]


@pytest.mark.parametrize("flag", ["--permits-max", "--info-bytes-max", "--session-locks-max"])
def test_a_setting_cannot_raise_a_fixed_limit(tmp_path, flag):
    for value in 0, 4097:
        assert f"{flag} is {value}; give 1 to" in kapu("serve", "--data-dir", tmp_path, flag, value, code=2)


@pytest.mark.parametrize("limit", ["streams", "lock-waiters", "state-bytes", "owner-locks", "watchers"])
def test_zero_does_not_turn_a_limit_off(tmp_path, limit):
    flag = f"--{limit}-max"
    assert "does not turn a limit off" in kapu("serve", "--data-dir", tmp_path, flag, 0, code=2)


def test_a_session_gets_a_lock_from_the_line_with_its_own_lease(node):
    """Symptom: `try-lock` tried to extend the hold, and reported the refusal although the session had the lock."""
    node.post("/v1/lock", resource=".session/0/short", owner="z", ttl_ms=LONG_MS)
    node.post("/v1/lock", resource="f", owner="z", ttl_ms=500)
    flags = ["--endpoints", node.address, "--info", "a", "--ttl", "1h", "--wait", "1m"]
    kapu("try-lock", "f", "--owner", ".session/0/short", *flags)


def test_a_lease_of_etcd_is_revoked_at_the_memory_limit(tmp_path):
    """Symptom: leaked leases filled a cluster, and none of them could be revoked, because that needed some bytes."""
    flags = ["--state-bytes-max", 2**20]
    with Cluster(tmp_path, flags, partitions=2) as cluster, cluster.nodes[0].channel() as channel:
        node, leases = cluster.nodes[0], lease_pb2_grpc.LeaseStub(channel)
        lease = leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID
        token = lock(node, "last").json()["fencing_token"]
        poll(lambda: [lock(node, uuid.uuid4().hex, info="x" * 2000).status_code for _ in range(64)][-1] == 429)
        # Uses the last free bytes.
        size = 0
        for step in (2**power for power in reversed(range(12))):
            if node.post("/v1/set-info", resource="last", owner="x", fencing_token=token, info="x" * (size + step)).ok:
                size += step
        assert size < 4095
        leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease), timeout=TIMEOUT)


def test_a_session_that_got_no_link_does_not_block_the_next_lease(tmp_path):
    """Symptom: after a cancelled `Lock`, a session outlived its revoked lease. Here a limit ends the call instead."""
    with Cluster(tmp_path, ["--session-locks-max", 1], partitions=2) as cluster, cluster.nodes[0].channel() as channel:
        leases, locks = lease_pb2_grpc.LeaseStub(channel), lock_pb2_grpc.LockStub(channel)
        at_home, elsewhere = (next(name for name in "abcdefgh" if partition_of(name, 2) == wanted) for wanted in (0, 1))
        leases.LeaseGrant(lease_pb2.LeaseGrantRequest(ID=2, TTL=600), timeout=TIMEOUT)
        locks.Lock(lock_pb2.LockRequest(name=at_home.encode(), lease=2), timeout=TIMEOUT)
        with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
            locks.Lock(lock_pb2.LockRequest(name=elsewhere.encode(), lease=2), timeout=TIMEOUT)
        leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=2), timeout=TIMEOUT)
        poll(lambda: not cluster.nodes[0].get("/v1/locks", prefix=".session/").json()["items"])


def test_a_keep_alive_that_a_limit_refuses_still_renews_the_locks(tmp_path):
    """Symptom: a lease lost its locks, because it had a link to a partition that had no room for its session."""
    with Cluster(tmp_path, ["--owner-locks-max", 2], partitions=3) as cluster, cluster.nodes[0].channel() as channel:
        node, leases, lease = cluster.nodes[0], lease_pb2_grpc.LeaseStub(channel), f"{3:016x}"
        name = next(name for name in "abcdefghijkl" if partition_of(name, 3) == 1)
        leases.LeaseGrant(lease_pb2.LeaseGrantRequest(ID=3, TTL=600), timeout=TIMEOUT)
        lock_pb2_grpc.LockStub(channel).Lock(lock_pb2.LockRequest(name=name.encode(), lease=3), timeout=TIMEOUT)
        assert lock(node, f".session/0/lease/{lease}/2", f".session/0/lease/{lease}").ok
        assert all(lock(node, f".session/2/{filler}", f"lease {lease} in 2").ok for filler in "ab")

        def keep_alive():
            return next(leases.LeaseKeepAlive(iter([lease_pb2.LeaseKeepAliveRequest(ID=3)]), timeout=TIMEOUT))

        def is_renewed():
            with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
                keep_alive()
            session = node.holder(f".session/1/lease/{lease}")
            return session["held_for_ms"] + session["expires_in_ms"] > 600_500

        poll(is_renewed)
        node.post("/v1/unlock", resource=".session/2/a", owner=f"lease {lease} in 2")
        assert keep_alive().TTL == 600


def test_a_page_of_large_items_ends_early(follower, name):
    names = [f"{name}/{number:03}" for number in range(130)]
    for each in names:
        assert lock(follower, each, info="x" * 4096).ok
    first = follower.get("/v1/locks", prefix=name).json()
    rest = follower.get("/v1/locks", prefix=name, after=first["next"]).json()
    assert rest["items"] and rest["next"] is None
    assert [item["resource"] for item in first["items"] + rest["items"]] == names
    for each in names:
        follower.post("/v1/unlock", resource=each, owner="x")


class Unread:
    """A connection of HTTP/2 whose window for bodies is closed."""

    DATA, HEADERS, RESET, SETTINGS = 0, 1, 3, 4
    END_STREAM, END_HEADERS = 1, 4
    STATUS_200 = 0x88

    def __init__(self, node):
        self.address, self.stream = node.address, -1
        self.socket = socket.create_connection(node.address.split(":"), TIMEOUT)
        self.received = self.socket.makefile("rb")
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(self.SETTINGS, 0, 0, b"\0\4" + bytes(4))

    def send(self, kind, flags, stream, payload):
        self.socket.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload)

    def succeeds(self, path, message=None):
        """With a message, the call is one of gRPC."""
        self.stream += 2
        headers = {":method": "POST" if message else "GET", ":scheme": "http", ":path": path}
        headers |= {":authority": self.address, "kapu-timeout-ms": "2000", "content-type": "application/grpc"}
        block = "".join(f"\0{chr(len(key))}{key}{chr(len(value))}{value}" for key, value in headers.items())
        self.send(self.HEADERS, self.END_HEADERS, self.stream, block.encode())
        body = message.ByteSize().to_bytes(5) + message.SerializeToString() if message else b""
        self.send(self.DATA, self.END_STREAM, self.stream, body)
        while True:
            head = self.received.read(9)
            payload = self.received.read(int.from_bytes(head[:3]))
            if head[3] == self.HEADERS:
                return payload[0] == self.STATUS_200 and not head[4] & self.END_STREAM


@pytest.mark.parametrize(
    ("call", "same_kind", "other_kind"),
    [
        (["/v1/locks"], "/v1/locks", "/v1/status"),
        (["/etcdserverpb.Lease/LeaseLeases", lease_pb2.LeaseLeasesRequest()], "/v1/locks", "/metrics"),
        (["/etcdserverpb.Lease/LeaseTimeToLive", lease_pb2.LeaseTimeToLiveRequest(keys=True)], "/v1/locks", "/"),
        (["/kapu.v1.ClusterService/Status", StatusRequest()], "/v1/status", "/v1/locks"),
    ],
)
def test_unread_replies_block_only_similar_calls_of_their_connection(node, call, same_kind, other_kind):
    """Symptom: 250 unread lists of one connection took 1.2 GiB."""
    unread = Unread(node)
    with unread.socket, unread.received:
        assert all(unread.succeeds(*call) for _ in range(32))
        assert not unread.succeeds(same_kind)
        assert unread.succeeds(other_kind) and node.get(same_kind).ok
        unread.send(Unread.RESET, 0, 1, bytes(4))
        assert unread.succeeds(*call)


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/Unknown/" + "x" * 6000, b""),
        ("/etcdserverpb.Lease/" + "x" * 6000, b""),
        # Field 4 is the name of a symbol. This error comes in the trailers.
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", b"\x22\xf0\x2e" + b"x" * 6000),
    ],
    ids=["service", "method", "symbol"],
)
def test_an_error_repeats_only_the_start_of_a_long_name(node, path, message):
    """Symptom: unread errors for long paths took 1.4 GiB."""
    with node.channel() as channel, pytest.raises(grpc.RpcError) as error:
        channel.unary_unary(path)(message, timeout=TIMEOUT)
    assert 3000 < error.value.details().count("x") <= 4096


def test_a_first_token_that_javascript_rounds_needs_a_second_flag(tmp_path):
    """Symptom: the warning about a mistyped value came when the value was stored, and could not be lowered."""
    large, allow = ["--first-token", 2**52 + 1], "--allow-large-tokens"
    data, backup = ["--data-dir", tmp_path / "1"], tmp_path / "backup"
    assert allow in kapu("serve", *data, *large, "--listen", free_address(), code=2)
    with Cluster(tmp_path, [], partitions=1) as cluster:
        kapu("backup", backup, "--endpoints", cluster.nodes[0].address)
    assert allow in kapu("recover", "--yes", "--pause=1ms", *data, *large, code=2)
    assert allow in kapu("restore", "--check", backup, *large, code=2)
    kapu("recover", "--dry-run", *data, *large, allow)
    kapu("restore", "--check", backup, *large, allow)
    # The refused commands have stored nothing, so the first token is still 1.
    for name, flags, token in ("a", [], 1), ("b", [*large, allow], 2**52 + 1):
        with Cluster(tmp_path, flags, partitions=1) as cluster:
            reply = cluster.nodes[0].post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
            assert reply.json()["fencing_token"] == token


def test_the_nodes_of_a_development_cluster_get_the_variables_for_limits():
    assert "of 2.0 MiB" in kapu("dev", "--nodes=1", "--", "kapu", "status", KAPU_STATE_BYTES_MAX="2MiB")
