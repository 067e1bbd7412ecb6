"""Mistakes of operators with the members of a cluster."""

import os
import subprocess

from nodes import TIMEOUT, Cluster, environment, kapu, poll


def test_two_removals_at_once_do_not_count_on_each_other(tmp_path):
    """Symptom: one of five nodes was dead, and two others were removed together. The next failure stopped all locks."""
    with Cluster(tmp_path, *[["--replace-after", "2s"]] * 5, partitions=1) as cluster:
        cluster.nodes[4].kill()
        endpoints = ["--endpoints", ",".join(cluster.addresses[2:4])]
        poll(lambda: any("node 5 has been down" in node.log.read_text() for node in cluster.nodes))
        poll(lambda: "5" not in kapu("partition", "list", *endpoints).splitlines()[1].split(maxsplit=3)[3])
        command = [os.environ["KAPU_BINARY"], *endpoints, "--timeout", "50s", "node", "remove"]
        removals = [subprocess.Popen([*command, node], env=environment()) for node in "12"]
        assert sorted(removal.wait(TIMEOUT) for removal in removals) == [0, 1]
