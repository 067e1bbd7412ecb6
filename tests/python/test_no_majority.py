"""The replies of a follower whose two peers hang.

A node looks for a leader for 10 s. So one fixture starts all calls together, and each test checks one reply.
"""

from concurrent.futures import ThreadPoolExecutor

import kahuna_pb2 as kahuna
import kahuna_pb2_grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from kahuna_client import GrpcLocker, HttpLocker
from nodes import LONG_MS, TIMEOUT, poll


def lock(node, name):
    return node.send_once("POST", "/v1/lock", json={"resource": name, "owner": "a", "ttl_ms": LONG_MS})


def lock_until_failure(node):
    """Sends calls without a pause, so that the node forwards one of them before it notices the fault."""
    while (reply := lock(node, "forwarded")).ok:
        pass
    return reply


@pytest.fixture(scope="module")
def node(shared_cluster):
    shared_cluster.heal()
    return shared_cluster.follower()


@pytest.fixture(scope="module", autouse=True)
def calls(shared_cluster, node):
    with ThreadPoolExecutor(16) as threads:
        calls = {"forwarded": [threads.submit(lock_until_failure, node) for _ in range(4)]}
        try:
            poll(lambda: node.holder("forwarded"))
        finally:
            for peer in shared_cluster.nodes[1:]:
                peer.hang()
        poll(lambda: not any(node.status()["leaders"]))
        calls["refused"] = threads.submit(lock, node, "refused")
        for locker in (GrpcLocker, HttpLocker):
            calls[locker] = threads.submit(locker(node).send_once, "TryLock", Resource="a", Owner=b"a", ExpiresMs=1)
        yield calls
    shared_cluster.heal()


def test_the_node_names_the_nodes_that_it_misses(shared_cluster, node):
    missing = ", ".join(str(peer.number) for peer in shared_cluster.nodes[1:])
    reason = f"no leader of any partition, and gets no heartbeats from node {missing}"
    poll(lambda: reason in node.send_once("GET", "/readyz").text)


def test_the_node_is_live_but_not_ready(node):
    assert node.send_once("GET", "/livez").status_code == 200
    assert node.send_once("GET", "/readyz").status_code == 503
    assert node.status()["not_ready"]
    with node.channel() as channel:
        reply = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=TIMEOUT)
    assert reply.status == reply.NOT_SERVING


@pytest.mark.parametrize("locker", [GrpcLocker, HttpLocker], ids=["grpc", "http"])
def test_a_kahuna_client_gets_must_retry_in_a_successful_reply(calls, locker):
    assert calls[locker].result().Type == kahuna.MUST_RETRY


def test_a_rest_call_without_a_leader_is_unavailable(calls):
    reply = calls["refused"].result()
    assert (reply.status_code, reply.json()["type"]) == (503, "urn:kapu:unavailable")


def test_a_rest_call_whose_forward_is_lost_is_unknown(calls):
    replies = [call.result() for call in calls["forwarded"]]
    assert (504, "urn:kapu:unknown") in [(reply.status_code, reply.json()["type"]) for reply in replies]


def test_a_rest_call_can_have_a_shorter_timeout(node):
    def get(path, ms):
        return node.send_once("GET", path, headers={"kapu-timeout-ms": ms})

    assert get("/v1/lock?resource=a", "20").status_code == 503
    assert "which nodes are missing; tried for 20ms" in get("/v1/locks", "20").json()["detail"]
    assert "tried for 20ms" in get("/v1/watch", "20").json()["detail"]
    for wrong in "0", "10001", "1s":
        assert "from 1 to 10000" in get("/v1/lock?resource=a", wrong).json()["detail"]


def test_a_kahuna_call_can_have_the_headers_of_kapu(node):
    def get_info(header, value):
        return node.send_once("POST", "/v1/locks/get-info", json={"resource": "a"}, headers={header: value})

    assert get_info("kapu-timeout-ms", "20").json()["type"] == kahuna.MUST_RETRY
    assert get_info("kapu-timeout-ms", "0").status_code == 400
    assert get_info("kapu-cluster", "0123456789abcdef").status_code == 421


def test_requests_without_a_leader_do_not_fill_a_batch(node):
    """Symptom: the stream was not read for 10 s at a time, and locks in partitions with a leader ended."""
    get = kahuna.GetLockRequest(Resource="a")
    requests = [kahuna.BatchClientLockRequest(Type=4, RequestId=number, GetLock=get) for number in range(1, 601)]
    with node.channel() as channel:
        replies = kahuna_pb2_grpc.LockerStub(channel).BatchClientLockRequests(iter(requests), timeout=TIMEOUT)
        first = next(replies)
    assert first.GetLock.Type == kahuna.MUST_RETRY
    assert first.RequestId > 128, "the first 128 requests still wait"
