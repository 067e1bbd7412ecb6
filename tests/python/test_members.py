"""Mistakes of operators with the members of a cluster."""

import contextlib
import os
import re
import shutil
import subprocess

import grpc
import pytest
from kapu.v1 import cluster_pb2, cluster_pb2_grpc

from nodes import LONG_MS, PARTITIONS, TIMEOUT, Cluster, environment, free_address, kapu, poll

WAITS = "the removal of node 3 waits until node 4 works again"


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


def remove_node_3_while_node_4_dies(cluster):
    def begin():
        """This is refused if the leader notices the hang first."""
        cluster.heal()
        cluster.nodes[3].hang()
        with contextlib.suppress(grpc.RpcError), cluster.nodes[1].channel() as channel:
            request = cluster_pb2.RemoveNodeRequest(node_id=3, step="STEP_BEGIN")
            return cluster_pb2_grpc.ClusterServiceStub(channel).RemoveNode(request, timeout=TIMEOUT)

    poll(begin)
    cluster.nodes[3].kill()


def test_a_removal_waits_for_a_target_that_has_just_failed(tmp_path):
    """Symptom: the removed node gave up its vote, and the next failure stopped all locks."""
    with Cluster(tmp_path, [], [], [], partitions=1) as cluster:
        cluster.add_node("--priority", 0)
        first, second, leaving, target = cluster.nodes
        remove_node_3_while_node_4_dies(cluster)
        endpoints = ["--endpoints", second.address]
        poll(lambda: WAITS in kapu("node", "remove", 3, "--timeout=1s", *endpoints, code=70))
        poll(lambda: WAITS in kapu("node", "list", *endpoints))
        assert "node 4" in kapu("node", "remove", 1, *endpoints, code=1)

        first.kill()
        assert second.post("/v1/lock", resource="a", owner="a", ttl_ms=LONG_MS).ok
        first.start()
        target.start()
        assert leaving.process.wait(TIMEOUT) == 0


def test_a_removal_that_has_begun_is_not_reported_as_refused(tmp_path):
    """Symptom: the repeated command said that a partition needs the node, but the node was removed later."""
    with Cluster(tmp_path, [], [], []) as cluster:
        cluster.add_node()
        poll(lambda: "1, 3, 4" in kapu("partition", "list", "--endpoints", cluster.addresses[1]))
        remove_node_3_while_node_4_dies(cluster)
        remove = ["node", "remove", 3, "--timeout=1s", "--endpoints", cluster.addresses[1]]
        poll(lambda: WAITS in kapu(*remove, code=70))


def test_a_removal_counts_no_replicas_if_no_node_replies(tmp_path):
    """Symptom: the command said "replicas left on node 3: 0", which suggested that the node could be stopped."""
    with Cluster(tmp_path, [], [], [], partitions=1) as cluster:
        cluster.add_node("--priority", 0)
        remove_node_3_while_node_4_dies(cluster)
        endpoints = ["--endpoints", cluster.addresses[1]]
        poll(lambda: WAITS in kapu("node", "list", *endpoints))
        command = [os.environ["KAPU_BINARY"], "node", "remove", "3", "--timeout=5s", *endpoints]
        with subprocess.Popen(command, env=environment(), stderr=subprocess.PIPE, text=True) as removal:
            assert "replicas left on node 3: 1" in removal.stderr.readline()
            cluster.kill()
            assert "node 3 may still have replicas" in removal.stderr.read()
        assert removal.returncode == 70


def restart_with_replication(cluster, replication):
    """Returns when each partition has that number of members, and node 1 is in one of them."""
    cluster.kill()
    for node in cluster.nodes:
        node.flags[node.flags.index("--replication") + 1] = replication
    cluster.heal()

    def members():
        lines = kapu("partition", "list", "--endpoints", cluster.addresses[0], code=None).splitlines()
        return [line.split(maxsplit=3)[3].split(", ") for line in lines if line[0].isdigit() and "  " in line]

    poll(members, lambda lists: [len(one) for one in lists] == [replication] * PARTITIONS and "1" in sum(lists, []))


@pytest.mark.parametrize(("in_copy", "now", "all_crash"), [(1, 3, False), (3, 1, False), (3, 1, True)])
def test_the_only_voter_of_a_partition_cannot_overrule_the_members(tmp_path, in_copy, now, all_crash):
    """Symptoms: the node granted a lock twice and ended the others; or they refused its latest disk afterwards.

    After a crash, the others have the new placements only in their logs.
    """
    with Cluster(tmp_path, *[["--replication", 3]] * 3) as cluster:
        node, data, copy, latest = cluster.nodes[0], tmp_path / "1", tmp_path / "copy", tmp_path / "latest"
        restart_with_replication(cluster, in_copy)
        node.process.terminate()
        node.process.wait()
        shutil.copytree(data, copy)
        restart_with_replication(cluster, now)
        (cluster if all_crash else node).kill()
        data.rename(latest)
        copy.rename(data)
        node.flags.append("--ignore-refusal")
        for each in cluster.nodes:
            each.start()
        assert node.process.wait(TIMEOUT) == 78

        node.kill()
        shutil.rmtree(data)
        latest.rename(data)
        node.flags.pop()
        cluster.heal()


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


def test_a_recovery_skips_the_tokens_of_a_copy_that_a_peer_has_accepted(tmp_path):
    """The steps of OPERATIONS.md. Symptom: no advice led back, and `kapu status` found a leader for each partition."""

    def run_with(other):
        """The election in the system partition shows that the two nodes have accepted each other."""
        one.start()
        other.start()
        listed = ["partition", "list", "--endpoints", one.address]
        poll(lambda: re.search(r"(?m)^system +\d", kapu(*listed, code=None)))

    def token(partition, name):
        reply = one.post("/v1/lock", resource=f".session/{partition}/{name}", owner="a", ttl_ms=LONG_MS, wait_ms=LONG_MS)
        return reply.json()["fencing_token"]

    with Cluster(tmp_path, *[["--replication", 3]] * 3) as cluster:
        (one, two, three), data, copy, latest = cluster.nodes, tmp_path / "1", tmp_path / "copy", tmp_path / "latest"
        restart_with_replication(cluster, 1)
        own = poll(lambda: one.status()["leaders"], lambda leaders: 1 in leaders).index(1)
        one.process.terminate()
        one.process.wait()
        cluster.kill()
        shutil.copytree(data, copy)
        run_with(two)
        cluster.kill()
        data.rename(latest)
        copy.rename(data)
        run_with(three)
        on_copy = token(own, "a")
        cluster.kill()
        shutil.rmtree(data)
        latest.rename(data)
        one.start()
        three.start()
        one.logs("An only voter is refused")
        assert one.status()["leaders"][own] is None

        cluster.kill()
        kapu("recover", "--yes", "--pause=1s", "--first-token", 10**12, "--data-dir", data)
        one.start()
        poll(one.is_ready)
        assert token(own, "b") > on_copy


def test_a_node_can_be_removed_as_soon_as_another_one_is_ready_again(tmp_path):
    """Symptom: the removal was refused, with the advice to restart or remove the node that had just started."""
    with Cluster(tmp_path, [], [], []) as cluster:
        first, _, third = cluster.nodes
        poll(lambda: "kapu_feature_level 2" in first.get("/metrics").text)
        third.kill()
        remove = ["node", "remove", 2, "--timeout=50s", "--endpoints", first.address]
        poll(lambda: "no reply" in kapu("node", "list", "--endpoints", first.address, code=None))
        assert "node 3" in kapu(*remove, code=1)
        cluster.heal()
        kapu(*remove)


@pytest.mark.parametrize("leader_has_it", [False, True])
def test_a_follower_warns_if_its_leader_lacks_the_first_token(tmp_path, leader_has_it):
    """Symptom: one node lacked the flag, and its partitions granted low tokens without a warning."""
    flag, warning = ["--first-token", 1000], "below this node's --first-token 1000"
    with Cluster(tmp_path, ["--priority", 9, "--peer-listen", free_address()], partitions=1) as cluster:
        leader = cluster.nodes[0]

        def token(name):
            return leader.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).json()["fencing_token"]

        # The follower also gets this entry. It says nothing about the current leader.
        assert token("old") == 1
        leader.kill()
        leader.flags += flag if leader_has_it else []
        cluster.heal()
        follower = cluster.add_node(*flag)
        assert (token("a") >= 1000) == leader_has_it
        # The advice needs the status of both nodes.
        status = ["status", "--check", "--endpoints", leader.address]
        check = poll(lambda: kapu(*status, code=None), lambda said: leader_has_it or "restart node 1" in said)
        assert ("restart node 1 with --first-token 1000" in check) != leader_has_it, check
        assert ("check failed: the partitions that are led by node 1" in check) != leader_has_it, check
        # Before it leads, the follower applies all earlier entries.
        transfer = ["partition", "transfer", 0, "--to", 2, "--endpoints", leader.address]
        poll(lambda: kapu(*transfer, code=None), lambda _: follower.status()["leaders"] == [2])
        assert token("b") >= 1000
        assert follower.log.read_text().count(warning) == (0 if leader_has_it else 1)
        poll(lambda: "--first-token" not in kapu("status", "--endpoints", leader.address, code=None))


@pytest.mark.parametrize(("command", "nodes", "replication"), [("remove", 5, 5), ("drain", 4, 3)])
def test_a_command_notices_a_node_that_has_just_died(tmp_path, command, nodes, replication):
    """Symptom: a script killed node 5 and removed node 1. The cluster still counted on node 5, and did not refuse."""
    flags = ["--replication", replication, "--election-timeout", "1s"]
    with Cluster(tmp_path, *[flags] * nodes, partitions=1) as cluster:
        endpoints = ["--endpoints", cluster.addresses[1]]
        # The election after the death of a leader would give the cluster time to notice it.
        for partition in (0, "system"):
            kapu("partition", "transfer", partition, "--to", 2, *endpoints)
        poll(lambda: kapu("node", "list", *endpoints).count("up to date") == nodes)
        cluster.nodes[-1].kill()
        assert f"node {nodes} is down" in kapu("node", command, 1, *endpoints, code=1)


def test_changes_of_a_node_print_json_for_scripts(tmp_path):
    """Symptom: with `--output json`, these commands printed nothing, and the JSON parser of a script failed."""
    with Cluster(tmp_path, *[[]] * 4, partitions=1) as cluster:
        options = ["--output=json", "--timeout=30s", "--endpoints", cluster.addresses[0]]
        for command, outcome in ("drain", "drained"), ("keep", "kept"), ("remove", "removed"):
            expected = f'{{"node":4,"outcome":"{outcome}"}}\n'
            poll(lambda: kapu("node", command, 4, *options, code=None), lambda output: output.startswith(expected))


def test_a_repeated_drain_does_not_offer_to_cancel(tmp_path):
    """Symptom: the command said "nothing has changed yet; Ctrl-C stops this command" of a node without replicas."""
    with Cluster(tmp_path, *[[]] * 5, partitions=1) as cluster:
        drain = ["node", "drain", 1, "--timeout=30s", "--endpoints", cluster.addresses[1]]
        poll(lambda: "is drained" in kapu(*drain, code=None))
        cluster.nodes[-1].kill()
        assert "Ctrl-C" not in kapu(*drain)


def test_a_learner_is_removed_although_the_system_partition_cannot_finish_its_move(tmp_path):
    """Symptom: node 4 should replace the dead node 2, but died, too. Its removal waited for the vote of node 5."""
    with Cluster(tmp_path, [], [], [], partitions=1) as cluster:
        endpoints = ["--endpoints", cluster.addresses[0]]

        def join_and_wait_for_a_planned_vote(number):
            node = cluster.start_newcomer(join=cluster.addresses[0])
            # The columns are: node, peer address, zone, priority, voter of, moving.
            row = re.compile(rf"^{number} +\S+ +- +1 +0 +1 .*up to date", re.MULTILINE)
            poll(lambda: row.search(kapu("node", "list", *endpoints, code=None)))
            return node

        cluster.nodes[1].kill()
        poll(lambda: "node 2 does not reply" in kapu("node", "list", *endpoints, code=None))
        join_and_wait_for_a_planned_vote(4).kill()
        join_and_wait_for_a_planned_vote(5)
        kapu("node", "remove", 4, "--timeout=30s", *endpoints)
