"""A forwarded request that the network delays, while Raft's connections work."""

import contextlib
import http.client
import json
import queue
import socket
import threading

import grpc
import pytest
from etcd import election_pb2_grpc, lease_pb2, lease_pb2_grpc
from etcd.election_pb2 import CampaignRequest, LeaderRequest, ProclaimRequest
from kapu.v1.lock_pb2 import LockRequest, PipelineReply, PipelineRequest

from nodes import LONG_MS, TIMEOUT, Cluster, free_address, poll
from relay import Relay
from secure import SecureCluster


@contextlib.contextmanager
def with_relay(cluster):
    """A follower, its leader, and the relay in front of the leader's peer port."""
    leader, hidden = cluster.nodes[1], free_address()
    leader.flags[leader.flags.index("--peer-listen") + 1] = hidden
    relay = Relay(leader.peer_address, hidden)
    with relay.listener, cluster:
        yield cluster.follower(), leader, relay


@pytest.fixture
def relayed(tmp_path):
    with with_relay(Cluster(tmp_path, ["--priority", 0], [], partitions=1)) as parts:
        yield parts


def give_up_on(node, path, **body):
    """Makes a call that ends with an unknown result."""
    headers = {"kapu-timeout-ms": "400"}
    reply = poll(lambda: node.send_once("POST", path, json=body, headers=headers), lambda got: got.status_code != 503)
    assert reply.status_code == 504, reply.text


@pytest.mark.parametrize("late, next_call", [("lock", "unlock"), ("unlock", "lock")])
def test_a_forward_that_arrives_after_its_timeout_has_no_effect(relayed, name, late, next_call):
    """Symptom: a late lock request blocked a released lock, and a late unlock ended the next hold of its owner."""
    follower, leader, relay = relayed
    hold = {"resource": name, "owner": "a"}
    bodies = {"lock": hold | {"ttl_ms": LONG_MS}, "unlock": hold}
    relay.marker = name.encode()
    give_up_on(follower, f"/v1/{late}", **bodies[late])
    for call in late, next_call:
        leader.post(f"/v1/{call}", **bodies[call])
    relay.release.set()
    # This request follows the late one in the same stream.
    assert follower.post("/v1/lock", resource="other", owner="a", ttl_ms=LONG_MS).ok
    assert (leader.holder(name) is not None) == (next_call == "lock")


def test_a_late_waiter_does_not_get_the_lock_after_its_call_has_failed(relayed, name):
    follower, leader, relay = relayed
    leader.post("/v1/lock", resource=name, owner="b", ttl_ms=LONG_MS)
    # Only the request that joins the line has this lease, KEPT_PLACE_TTL_MS_MAX.
    relay.marker = LockRequest(resource=name, owner=b"a", ttl_ms=15_000).SerializeToString()
    give_up_on(follower, "/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS, wait_ms=300)
    leader.post("/v1/unlock", resource=name, owner="b")
    relay.release.set()
    assert follower.post("/v1/lock", resource=name, owner="c", ttl_ms=LONG_MS).ok


def test_a_late_waiter_of_a_session_does_not_get_the_lock_after_the_reply_busy(relayed, name):
    """Symptom: the session held the lock until its end, and no caller knew of that."""
    follower, leader, relay = relayed
    session = ".session/0/s"
    for resource in name, session:
        leader.post("/v1/lock", resource=resource, owner="b", ttl_ms=LONG_MS)
    relay.marker = LockRequest(resource=name, owner=session.encode(), ttl_ms=15_000).SerializeToString()
    relay.disconnects = True
    assert follower.post("/v1/lock", resource=name, owner=session, ttl_ms=LONG_MS, wait_ms=1000).status_code == 423
    assert relay.marker is None
    relay.release.set()
    assert relay.has_reacted.wait(TIMEOUT)
    leader.post("/v1/unlock", resource=name, owner="b")
    assert leader.holder(name) is None


@pytest.mark.parametrize("is_caller_first", [False, True])
def test_a_late_waiter_of_a_session_leaves_the_line_after_its_caller_has_gone(relayed, name, is_caller_first):
    """Symptom: the node sent its only `Leave` before the late request had arrived."""
    follower, leader, relay = relayed
    session = ".session/0/s"
    for resource in name, session:
        leader.post("/v1/lock", resource=resource, owner="b", ttl_ms=LONG_MS)
    relay.marker = LockRequest(resource=name, owner=session.encode(), ttl_ms=15_000).SerializeToString()
    relay.disconnects = True
    with contextlib.closing(http.client.HTTPConnection(follower.address)) as caller:
        body = {"resource": name, "owner": session, "ttl_ms": LONG_MS, "wait_ms": LONG_MS}

        def disconnect_caller():
            caller.sock.shutdown(socket.SHUT_WR)
            caller.sock.recv(1)  # returns when the node has cancelled the call
            has_gone.set()

        has_gone = threading.Event()
        if is_caller_first:
            relay.before_disconnect = disconnect_caller
        caller.request("POST", "/v1/lock", json.dumps(body))
        poll(has_gone.is_set if is_caller_first else lambda: relay.marker is None and leader.waiters(name))
    # After the first attempt, which does not wait, the proxy and the forwarder each send a `Leave`.
    poll(lambda: relay.passed.count(name.encode()) >= 3 and not leader.waiters(name))
    relay.release.set()
    assert relay.has_reacted.wait(TIMEOUT)
    poll(lambda: not leader.waiters(name))


def test_a_limit_is_no_definite_refusal_for_a_session_after_a_lost_request(tmp_path, name, threads):
    """Symptom: after the reply 429, the delayed request joined the line, and the session got the lock."""
    flags, session = ["--lock-waiters-max", 1], ".session/0/s"
    with with_relay(Cluster(tmp_path, ["--priority", 0, *flags], flags, partitions=1)) as (follower, leader, relay):
        for resource in name, session:
            leader.post("/v1/lock", resource=resource, owner="b", ttl_ms=LONG_MS)
        wait = {"resource": name, "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
        other = threads.submit(leader.post, "/v1/lock", **wait, owner="other")
        poll(lambda: leader.waiters(name))
        relay.marker = LockRequest(resource=name, owner=session.encode(), ttl_ms=15_000).SerializeToString()
        relay.disconnects = True
        reply = follower.send_once("POST", "/v1/lock", json=wait | {"owner": session})
        assert (reply.status_code, relay.marker) == (504, None)
        assert follower.send_once("POST", "/v1/lock", json=wait | {"owner": session}).status_code == 429
        leader.post("/v1/unlock", resource=name, owner="b")
        assert other.result(TIMEOUT).ok


def test_a_late_unlock_with_a_token_still_frees_the_lock(relayed, name):
    follower, leader, relay = relayed
    token = leader.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).json()["fencing_token"]
    relay.marker = name.encode()
    give_up_on(follower, "/v1/unlock", resource=name, owner="a", fencing_token=token)
    relay.release.set()
    poll(lambda: leader.holder(name) is None)


def test_a_late_copy_of_a_proclaim_does_not_undo_the_next_one(relayed, name):
    """Symptom: both calls succeeded, and then the election had the older value again."""
    follower, leader, relay = relayed
    with follower.channel() as channel:
        lease = lease_pb2_grpc.LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID
        election = election_pb2_grpc.ElectionStub(channel)
        key = election.Campaign(CampaignRequest(name=name.encode(), lease=lease), timeout=TIMEOUT).leader
        relay.marker, relay.disconnects = b"older value", True
        for value in b"older value", b"newer value":
            election.Proclaim(ProclaimRequest(leader=key, value=value), timeout=TIMEOUT)
        assert relay.marker is None
        relay.release.set()
        # If Proclaim has waited, the leader has closed the silent connection. Otherwise it replies to the late copy.
        assert relay.has_reacted.wait(TIMEOUT)
        # The read must not pass the late copy.
        leader.post("/v1/lock", resource="other", owner="a", ttl_ms=LONG_MS)
        assert election.Leader(LeaderRequest(name=name.encode()), timeout=TIMEOUT).kv.value == b"newer value"


def test_a_node_replaces_a_silent_connection_to_the_leader_within_a_short_lease(relayed, name):
    """Symptom: a firewall dropped one connection. All forwards failed for 7 s, and leases of 6 s ended."""
    follower, _, relay = relayed
    follower.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
    relay.marker = name.encode()
    # The node repeats a read by itself.
    reply = follower.send_once("GET", "/v1/lock", params={"resource": name}, headers={"kapu-timeout-ms": "6000"})
    assert relay.marker is None and reply.ok, reply.text


def forward(channel, requests):
    """Sends the requests of a queue to a peer port, until `None`. Returns the replies."""
    path = "/forwarded/kapu.v1.LockService/Pipeline"
    pipeline = channel.stream_stream(path, PipelineRequest.SerializeToString, PipelineReply.FromString)
    return pipeline(iter(requests.get, None), timeout=TIMEOUT)


def test_a_refusal_has_the_leader_and_the_time_for_a_second_attempt(cluster, follower, name, partition):
    """After a long idle time, the first deadline of a forwarder is too early."""
    leader, requests = cluster.leader(partition), queue.SimpleQueue()
    with grpc.insecure_channel(leader.peer_address) as channel:
        replies = forward(channel, requests)

        def unlock(deadline_ms):
            requests.put(PipelineRequest(unlock={"resource": name, "owner": b"a"}, stream_deadline_ms=deadline_ms))
            return next(replies)

        poll(lambda: unlock(0).stream_time_ms > 1)
        refusal = unlock(1)
        assert refusal.failure.not_leader.leader_node == leader.number and refusal.stream_time_ms > 1
        assert unlock(refusal.stream_time_ms + LONG_MS).failure.not_leader.leader_node != leader.number
        requests.put(None)


def test_a_node_that_stops_says_how_many_forwards_it_has_read(tmp_path):
    """Invalid requests count too, because the forwarder counts all that it sends."""
    with Cluster(tmp_path, ["--priority", 0], [], partitions=1) as cluster:
        leader, requests = cluster.leader(0), queue.SimpleQueue()
        with grpc.insecure_channel(leader.peer_address) as channel:
            replies = forward(channel, requests)
            for request in PipelineRequest(get={"resource": "a"}), PipelineRequest():
                requests.put(request)
                next(replies)
            leader.process.terminate()
            assert dict(replies.trailing_metadata()) == {"kapu-requests-read": "2"}
            requests.put(None)


def test_a_handshake_without_an_answer_is_given_up_before_the_request(tmp_path, name):
    """Symptom: with TLS, one dead connection blocked all forwards to a leader for 15 s, and leases ended."""
    with with_relay(SecureCluster(tmp_path, ["--priority", 0], [])) as (follower, _, relay):
        # A handshake begins with this name, in plain text. The forwarder connects at its first request.
        relay.marker = b"node.kapu.internal"
        assert follower.send_once("GET", "/v1/lock", params={"resource": name}).status_code == 404
        assert relay.marker is None
        relay.release.set()
