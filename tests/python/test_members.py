"""Mistakes of operators with the members of a cluster."""

import os
import re
import shutil
import subprocess

from nodes import LONG_MS, PARTITIONS, TIMEOUT, Cluster, environment, free_address, kapu, poll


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


def test_the_only_voter_of_a_partition_cannot_overrule_the_members(tmp_path):
    """Symptom: on a copy from the time when its cluster grew, a node granted a lock twice, and ended the other nodes."""
    with Cluster(tmp_path, *[["--replication", 1]] * 3) as cluster:
        node, data, copy = cluster.nodes[0], tmp_path / "1", tmp_path / "copy"
        # The cluster is founded with three replicas.
        members = lambda: kapu("partition", "list", "--endpoints", node.address).splitlines()[1 : PARTITIONS + 1]
        poll(members, lambda lines: "," not in "".join(lines) and any(line.endswith(" 1") for line in lines))
        node.process.terminate()
        node.process.wait()
        node.kill()
        shutil.copytree(data, copy)
        cluster.heal()
        for name in "abcdefghijkl":
            assert node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).ok
        node.kill()
        shutil.rmtree(data)
        copy.rename(data)
        node.flags += ["--ignore-refusal"]
        replication = node.flags.index("--replication") + 1
        node.flags[replication] = 3
        node.start()
        node.logs("is suspended")
        assert "has no effect on other nodes" in node.log.read_text()

        # With one replica, there is no other way to get its partitions back.
        node.kill()
        node.flags[replication] = 1
        cluster.heal()
        cluster.nodes[1].logs("is accepted because")


def test_a_node_that_has_moved_finds_a_leader_that_has_moved_meanwhile(tmp_path):
    """Symptom: each knew only the old address of the other, and the third node did not pass the new ones on."""

    def move(node):
        old, node.peer_address = node.peer_address, free_address()
        node.flags = [str(flag).replace(old, node.peer_address) for flag in node.flags]
        node.start()

    def listed(what):
        return kapu(what, "list", "--endpoints", cluster.nodes[1].address, code=None)

    with Cluster(tmp_path, ["--priority", 9], ["--priority", 0], [], partitions=1) as cluster:
        leader, _, late = cluster.nodes
        late.kill()
        leader.kill()
        move(leader)
        poll(lambda: leader.peer_address in listed("node") and re.search("system +1 ", listed("partition")))
        move(late)
        poll(lambda: late.peer_address in listed("node"))
