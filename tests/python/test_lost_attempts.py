"""A command whose request is delayed by the network, and may take effect after the command has ended."""

from nodes import LONG_MS, Cluster, free_address, kapu, poll
from relay import Relay


def test_a_refusal_after_a_lost_attempt_is_an_unknown_result(tmp_path, name):
    """Symptom: `kapu lock` said only that the node was full, and its delayed first attempt got the lock later."""
    address, info = free_address(), "i" * 1_000
    with Cluster(tmp_path, ["--advertise", address, "--state-bytes-max", "100KB"], partitions=1) as cluster:
        node = cluster.nodes[0]
        relay = Relay(address, node.address)
        for number in range(1_000):
            if not node.post("/v1/lock", resource=f"filler-{number}", owner="a", ttl_ms=LONG_MS, info=info).ok:
                break

        def lock():
            relay.marker, relay.disconnects = name.encode(), True
            return kapu("--endpoints", address, "lock", name, "--wait=1s", "--info", 2 * info, "--", "true", code=70)

        with relay.listener:
            # On a busy machine, the lost attempt may be the last one. Then there is no refusal.
            assert "an attempt got no reply" in poll(lock, lambda output: "memory limit" in output)
