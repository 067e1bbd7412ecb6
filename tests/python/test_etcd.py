"""The services of etcd through generated stubs. tests/cluster/etcd.rs has most of their tests."""

import json

import grpc
from etcd import lease_pb2, lease_pb2_grpc, lock_pb2, lock_pb2_grpc

from nodes import LONG_MS, TIMEOUT, Cluster, kapu, poll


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


def test_keep_alives_without_a_leader_do_not_fill_a_stream(tmp_path):
    """Symptom: the stream was not read until it failed, and the leases of healthy partitions ended."""
    with Cluster(tmp_path, *[["--replication", 1]] * 3, partitions=3) as cluster, cluster.nodes[0].channel() as channel:

        def voters():
            listed = kapu("partition", "list", "--output", "json", "--endpoints", cluster.nodes[0].address)
            # A warning may follow the JSON.
            rows = json.loads(listed.splitlines()[0])["partitions"]
            return [[member["node"] for member in row["members"]] for row in rows if row["partition"] < 3]

        placed = poll(voters, lambda voters: sorted(voters) == [[1], [2], [3]])
        # The partition of a lease is its id modulo 3.
        healthy, lost = 3 + placed.index([1]), 3 + placed.index([3])
        leases = lease_pb2_grpc.LeaseStub(channel)
        leases.LeaseGrant(lease_pb2.LeaseGrantRequest(ID=healthy, TTL=600), timeout=TIMEOUT)
        cluster.nodes[2].kill()
        requests = [lease_pb2.LeaseKeepAliveRequest(ID=lease) for lease in [lost] * 300 + [healthy]]
        reply = next(leases.LeaseKeepAlive(iter(requests), timeout=TIMEOUT))
        assert (reply.ID, reply.TTL) == (healthy, 600)
