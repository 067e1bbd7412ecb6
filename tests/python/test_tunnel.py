"""A client whose only endpoint is a tunnel, which chooses a node for each new connection."""

from nodes import LONG_MS, TIMEOUT, Cluster, free_address, poll, running
from relay import Relay

# On a busy machine, an attempt may take too long. The waiter says that, and then repeats its place.
RETRY = b"trying again"


def next_line(process, threads, *skipped):
    return poll(
        lambda: threads.submit(process.stderr.readline).result(TIMEOUT),
        lambda line: not any(text in line for text in skipped),
    )


def test_a_waiter_refuses_another_cluster_and_connects_again_to_find_its_own(tmp_path, threads):
    """Symptoms: the waiter ran its command in the other cluster. With --cluster, it stayed with the wrong node."""
    # The client cannot reach the node at this address.
    hidden = ["--advertise", free_address()]
    (tmp_path / "other").mkdir()
    with Cluster(tmp_path, hidden) as own, Cluster(tmp_path / "other", []) as other:
        [node], [stranger], address = own.nodes, other.nodes, free_address()
        tunnel, lock = Relay(address, node.address), {"resource": "a", "ttl_ms": LONG_MS}
        node.post("/v1/lock", **lock, owner="first")
        second = threads.submit(node.post, "/v1/lock", **lock, owner="second", wait_ms=LONG_MS)
        poll(lambda: node.waiters("a"))
        with tunnel.listener, running("lock", "a", "--wait=forever", "--endpoints", address, "--", "true") as waiter:
            assert b"number 2 in line" in next_line(waiter, threads, RETRY)
            node.post("/v1/unlock", resource="a", owner="first")
            assert second.result(TIMEOUT).ok
            assert b"next in line" in next_line(waiter, threads, RETRY, b"number 2 in line")
            tunnel.target = stranger.address
            node.kill()
            stranger.logs("refusing a call for another cluster")
            assert waiter.poll() is None
            tunnel.target = node.address
            own.heal()
            node.post("/v1/unlock", resource="a", owner="second")
            assert waiter.wait(TIMEOUT) == 0
