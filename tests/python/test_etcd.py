"""The services of etcd through generated stubs. tests/cluster/etcd.rs has most of their tests."""

import json

import grpc
import pytest
from etcd import lease_pb2, lease_pb2_grpc, lock_pb2, lock_pb2_grpc

from kapu_client import partition_of
from nodes import LONG_MS, PARTITIONS, TIMEOUT, Cluster, kapu, poll


def wait_for_held_locks(node, channel, name, count):
    """Lets one lease wait for `count` locks whose names begin with `name`. Returns the calls."""
    names = [f"{name}/{number}" for number in range(count)]
    for resource in names:
        node.post("/v1/lock", resource=resource, owner="a", ttl_ms=LONG_MS)
    lease = lease_pb2_grpc.LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID
    lock = lock_pb2_grpc.LockStub(channel).Lock
    calls = [lock.future(lock_pb2.LockRequest(name=resource.encode(), lease=lease)) for resource in names]
    poll(lambda: len(node.waiters(name)) == count)
    return calls


def stop(node, calls):
    node.process.terminate()
    assert all("is stopping; revoke the lease" in call.exception(TIMEOUT).details() for call in calls)
    assert node.process.wait(TIMEOUT) == 0
    node.kill()


def test_a_leader_that_stops_takes_its_waiters_out_of_their_lines(cluster, follower, name):
    """Symptom: the process ended first. The lease then got locks whose calls had failed, and kept them."""
    leader = cluster.leader(0)
    with leader.channel() as channel:
        stop(leader, wait_for_held_locks(follower, channel, name, 24))
    poll(lambda: not follower.waiters(name))


def test_a_single_node_that_stops_takes_its_waiters_out_of_their_lines(tmp_path, name):
    """Symptom: its partitions ended first. After the restart, the lease got locks whose calls had failed."""
    with Cluster(tmp_path, []) as cluster, cluster.nodes[0].channel() as channel:
        node = cluster.nodes[0]
        stop(node, wait_for_held_locks(node, channel, name, 100))
        assert "could not finish" not in node.log.read_text()
        cluster.heal()
        assert not node.waiters(name)


def test_a_node_that_stops_finds_the_next_leader_for_its_waiters(tmp_path, name):
    """Symptom: the node read no more heartbeats, and asked only the dead leader. So its waiter stayed in line."""
    with Cluster(tmp_path, *[["--replication", 5]] * 5, partitions=1) as cluster:
        leader = poll(lambda: cluster.nodes[0].status()["leaders"][0])
        node, other, *_ = [node for node in cluster.nodes if node.number != leader]
        with node.channel() as channel:
            calls = wait_for_held_locks(other, channel, name, 1)
            cluster.nodes[leader - 1].kill()
            stop(node, calls)
        assert not other.waiters(name)


def test_a_stop_does_not_wait_for_a_call_that_has_its_lock(tmp_path, name):
    """Symptom: within 15 s after such a grant, a stop took 3 s, paused other partitions, and advised to free the lock."""
    with Cluster(tmp_path, [], [], [], partitions=1) as cluster:
        leader = poll(lambda: cluster.nodes[0].status()["leaders"][0])
        node, other = [node for node in cluster.nodes if node.number != leader]
        with node.channel() as channel:
            (call,) = wait_for_held_locks(other, channel, name, 1)
            # This loses an attempt of the call.
            cluster.nodes[leader - 1].kill()
            cluster.heal()
            poll(lambda: other.post("/v1/unlock", resource=f"{name}/0", owner="a").status_code < 500)
            call.result(TIMEOUT)
        stop(node, [])
        assert "could not finish" not in node.log.read_text()
        assert "lease" in poll(lambda: other.get("/v1/locks", prefix=name).json().get("items"))[0]["owner"]


def test_a_node_that_stops_without_a_leader_warns_of_its_waiters(tmp_path, name):
    with Cluster(tmp_path, [], []) as cluster, cluster.nodes[0].channel() as channel:
        node, other = cluster.nodes
        node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
        call = lock_pb2_grpc.LockStub(channel).Lock.future(lock_pb2.LockRequest(name=name.encode()))
        poll(lambda: node.waiters(name))
        other.kill()
        node.process.terminate()
        assert call.exception(TIMEOUT)
        node.logs("could not finish 1 of its lock requests")


def test_only_the_cluster_that_a_call_names_grants_the_lock(follower, name):
    with follower.channel() as channel:

        def lock(cluster_id):
            request, metadata = lock_pb2.LockRequest(name=name.encode()), [("kapu-cluster", cluster_id)]
            return lock_pb2_grpc.LockStub(channel).Lock.future(request, timeout=TIMEOUT, metadata=metadata)

        refused = lock("0123456789abcdef")
        assert refused.code() == grpc.StatusCode.UNAVAILABLE
        assert f"is 0123456789abcdef, but the node at {follower.address} belongs" in refused.details()
        follower.logs("refusing a call for another cluster: 127.0.0.1:")
        assert follower.holder(name) is None
        granted = lock(follower.status()["cluster_id"]).result()
        assert granted.header.revision == follower.holder(name)["fencing_token"]


def test_a_low_limit_for_information_does_not_break_leases(tmp_path):
    """Symptom: a lease could not store its ttl, or a token that had grown after a recovery."""
    with Cluster(tmp_path, ["--info-bytes-max", 1, "--first-token", 2**50]) as cluster:
        with cluster.nodes[0].channel() as channel:
            lease = lease_pb2_grpc.LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT)
            # These names are in several partitions.
            for name in "abcdefgh":
                request = lock_pb2.LockRequest(name=name.encode(), lease=lease.ID)
                assert lock_pb2_grpc.LockStub(channel).Lock(request, timeout=TIMEOUT).header.revision >= 2**50


@pytest.fixture(scope="module")
def outage(tmp_path_factory):
    """A channel to a cluster of three partitions, one partition that works, and one that has lost its only voter."""
    with Cluster(tmp_path_factory.mktemp("outage"), *[["--replication", 1]] * 3, partitions=3) as cluster:
        node = cluster.nodes[0]

        def members():
            listed = kapu("partition", "list", "--output", "json", "--endpoints", node.address, code=None)
            # The output may also have warnings.
            lists = [json.loads(line) for line in listed.splitlines() if line.startswith("{")]
            rows = [row for found in lists for row in found.get("partitions", []) if row["partition"] < 3]
            return [[member["node"] for member in row["members"]] for row in rows]

        placed = poll(members, lambda members: sorted(members) == [[1], [2], [3]])
        healthy, lost = placed.index([1]), placed.index([3])
        cluster.nodes[2].kill()
        poll(lambda: node.status()["leaders"][lost] is None)
        with node.channel() as channel:
            yield channel, healthy, lost


def test_keep_alives_without_a_leader_do_not_fill_a_stream(outage):
    """Symptom: the stream was not read until it failed, and the leases of healthy partitions ended."""
    channel, healthy, lost = outage
    leases = lease_pb2_grpc.LeaseStub(channel)
    # The partition of a lease is its id modulo 3.
    leases.LeaseGrant(lease_pb2.LeaseGrantRequest(ID=3 + healthy, TTL=600), timeout=TIMEOUT)
    requests = [lease_pb2.LeaseKeepAliveRequest(ID=3 + partition) for partition in [lost] * 300 + [healthy]]
    reply = next(leases.LeaseKeepAlive(iter(requests), timeout=TIMEOUT))
    assert (reply.ID, reply.TTL) == (3 + healthy, 600)


def test_a_new_lease_avoids_a_partition_without_a_leader(outage):
    """Symptom: `LeaseGrant` failed at random while any partition had no leader."""
    channel, _, lost = outage
    grant = lease_pb2_grpc.LeaseStub(channel).LeaseGrant
    for _ in range(30):
        assert grant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID % 3 != lost


def test_a_lock_without_a_lease_needs_only_its_own_partition(outage):
    channel, healthy, _ = outage
    for name in [name for name in map(str, range(60)) if partition_of(name, 3) == healthy]:
        key = lock_pb2_grpc.LockStub(channel).Lock(lock_pb2.LockRequest(name=name.encode()), timeout=TIMEOUT).key
        lease, _token = key.decode().removeprefix(f"{name}/").split("-")
        assert int(lease, 16) % 3 == healthy


def test_the_error_of_a_keep_alive_names_its_lease(outage):
    channel, _, lost = outage
    requests = iter([lease_pb2.LeaseKeepAliveRequest(ID=300 + lost)])
    error = lease_pb2_grpc.LeaseStub(channel).LeaseKeepAlive(requests, timeout=TIMEOUT).exception()
    assert error.code() == grpc.StatusCode.UNAVAILABLE and error.details().startswith(f"lease {300 + lost:x}: ")


def test_no_forced_release_makes_a_keep_alive_skip_a_lock(cluster, follower, name, partition):
    """Symptom: after a forced release of a link, the lock expired while the keep-alives of its lease succeeded."""
    home = (partition + 1) % PARTITIONS
    lease = int(name[:12], 16) * PARTITIONS + home
    session = f".session/{home}/lease/{lease:016x}"

    def force(resource, code):
        token = follower.holder(resource)["fencing_token"]
        return kapu("force-release", resource, "--token", token, "--endpoints", follower.address, code=code)

    with follower.channel() as channel:
        lease_pb2_grpc.LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600, ID=lease), timeout=TIMEOUT)
        lock_pb2_grpc.LockStub(channel).Lock(lock_pb2.LockRequest(name=name.encode(), lease=lease), timeout=TIMEOUT)
    assert "etcdctl lease revoke" in force(f"{session}/{partition}", code=2)
    assert follower.post("/v1/unlock", resource=f"{session}/{partition}", owner=session).status_code == 400
    assert follower.holder(f"{session}/{partition}")
    for owner in "x", f".session/{home}/other":
        refusal = follower.post("/v1/lock", resource=f"{session}/{home}", owner=owner, ttl_ms=LONG_MS)
        assert refusal.status_code == 400 and "etcdctl lease revoke" in refusal.text
    assert f"owners end with {lease:016x}" in force(session, code=0)
    assert follower.holder(name)["owner"].endswith(f"{lease:016x}")
