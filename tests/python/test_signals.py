"""A node that gets more than one signal to stop."""

import signal

from nodes import TIMEOUT, Cluster, poll


def test_two_signals_at_the_same_time_are_one_request_to_stop(tmp_path):
    """Symptom: `timeout` sends two signals, so the node ended without a hand-over."""
    with Cluster(tmp_path, []) as cluster:
        node = cluster.nodes[0]
        # Two equal signals would be merged while the process is stopped.
        for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            node.process.send_signal(number)
        assert node.process.wait(TIMEOUT) == 0
        assert "this node has stopped" in node.log.read_text()


def test_a_later_signal_ends_a_node_that_waits_for_its_peers(tmp_path):
    with Cluster(tmp_path, [], [], []) as cluster:
        node, *peers = cluster.nodes
        for peer in peers:
            peer.hang()
        poll(lambda: node.process.terminate() or node.process.poll() is not None)
        assert node.process.returncode == 0
        assert "second signal: stopping immediately" in node.log.read_text()
