"""The mistakes of an operator with backups. tests/cluster/backup.rs has the normal case."""

import json
import os
import re
import shutil
import socket
import struct
import subprocess

import pytest
import xxhash
from etcd import lease_pb2, lease_pb2_grpc, lock_pb2, lock_pb2_grpc
from kapu.v1 import cluster_pb2

from nodes import LONG_MS, TIMEOUT, Cluster, Node, environment, free_address, kapu, poll, running


def back_up_and_lose_the_disk(cluster):
    node, file = cluster.nodes[0], cluster.folder / "backup"
    node.post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS)
    poll(lambda: "kapu_feature_level 2" in node.get("/metrics").text)
    for _ in range(2):
        kapu("backup", file, "--overwrite", "--endpoints", node.address)
    node.kill()
    refusal = kapu("restore", file, "--pause=1h", "--data-dir", cluster.folder / "1", code=2)
    assert "is not empty" in refusal and "see `kapu recover --help`" in refusal
    shutil.rmtree(cluster.folder / "1")
    return node, file


def test_an_empty_cluster_neither_replaces_the_backup_nor_runs_beside_the_restored_one(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        cluster.heal()
        poll(lambda: "kapu_feature_level 2" in node.get("/metrics").text)
        assert "so it stays" in kapu("backup", file, "--overwrite", "--endpoints", node.address, code=1)
        assert json.loads(kapu("restore", file, "--check", "--output=json"))["holds"] == 1
        assert "with the same name" in kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "new", code=1)
        assert "WARNING" in kapu("restore", file, "--pause=1s", "--data-dir", tmp_path / "new", "--rehearsal")


def postpone(file, ms):
    """Changes the date of a backup, as if the clock of this machine were behind."""
    magic, rest = file.read_bytes().split(b"\n", 1)
    changed, checksum = b"", 0
    while rest:
        end = 12 + struct.unpack_from("<I", rest)[0]
        record, rest = rest[12:end], rest[end:]
        if not changed:
            header = cluster_pb2.BackupHeader.FromString(record)
            header.created_at_ms += ms
            record = header.SerializeToString()
        checksum = xxhash.xxh3_64_intdigest(record, checksum)
        changed += struct.pack("<IQ", len(record), checksum) + record
    file.write_bytes(magic + b"\n" + changed)


@pytest.fixture
def file(tmp_path):
    """The backup of a cluster that has ended."""
    with Cluster(tmp_path, []) as cluster:
        return back_up_and_lose_the_disk(cluster)[1]


def test_a_short_pause_gets_a_warning(tmp_path, file):
    short = "--pause is shorter"
    assert short not in kapu("restore", file, "--check")
    assert short in kapu("restore", file, "--check", "--pause=1s")
    # Symptom: JSON had no warning.
    assert short in kapu("restore", file, "--pause=1s", "--data-dir", tmp_path / "short", "--output=json")


def test_no_node_starts_until_a_restore_has_succeeded(tmp_path, file):
    """Symptom: after a mistyped file name, or a lack of memory, the node granted a held lock with token 1."""
    into = ["--pause=1h", "--data-dir", tmp_path / "1"]
    serve = ["serve", "--listen", free_address(), "--data-dir", tmp_path / "1"]
    kapu("restore", tmp_path / "mistyped", *into, code=1)
    assert "has not finished" in kapu(*serve, code=78)
    with running("restore", "-", *into) as restore:
        # More than a pipe holds, so the restore has begun to read.
        restore.stdin.write(file.read_bytes() + bytes(1 << 21))
        restore.stdin.flush()
        assert "another `kapu restore` runs" in kapu("restore", file, *into, code=1)
    assert "has not finished" in kapu(*serve, code=78)
    kapu("restore", file, *into)
    assert not (tmp_path / "1/unfinished-restore").exists()


def test_old_data_beside_a_marker_is_not_called_a_failed_restore(tmp_path, file):
    """Symptom: the operator gave a restore up and put the old files back, and was told to delete them."""
    into = ["--pause=1h", "--data-dir", tmp_path / "1"]
    kapu("restore", tmp_path / "mistyped", *into, code=1)
    (tmp_path / "1/log.redb").touch()
    assert "delete only the file" in kapu("recover", *into, code=78)
    assert "see `kapu recover --help`" in kapu("restore", file, *into, code=2)
    os.truncate(tmp_path / "1/unfinished-restore", 1)
    assert "Move all files except" in kapu("restore", file, *into, code=78)
    (tmp_path / "1/log.redb").unlink()
    kapu("restore", tmp_path / "mistyped", *into, code=1)
    assert "delete only the file" in kapu("recover", *into, code=78)


def test_a_backup_names_the_files_of_killed_backups(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        backup = ["backup", tmp_path / "backup", "--overwrite", "--endpoints", cluster.nodes[0].address]
        assert "WARNING" not in kapu(*backup)
        (tmp_path / ".unfinished-backup-abc").touch()
        assert "have left 1 unfinished file." in kapu(*backup)


def test_a_large_backup_can_be_replaced(tmp_path):
    """Only the beginning of the old file is read."""
    with Cluster(tmp_path, []) as cluster:
        backup = ["backup", tmp_path / "backup", "--overwrite", "--endpoints", cluster.nodes[0].address]
        kapu(*backup)
        os.truncate(tmp_path / "backup", 1 << 40)
        kapu(*backup)
        kapu("restore", tmp_path / "backup", "--check")


def test_a_backup_into_a_missing_folder_names_no_temporary_file(tmp_path):
    refusal = kapu("backup", tmp_path / "missing/backup", "--endpoints", free_address(), code=1)
    assert "No such file or directory" in refusal and "unfinished" not in refusal


def test_only_data_files_are_called_the_data_of_an_old_node(tmp_path, file):
    """Symptom: the audit log of a failed start led to `kapu recover`."""
    (tmp_path / "new").mkdir()
    (tmp_path / "new/audit.log").touch()
    assert "audit.log exists. Move all" in kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "new", code=2)


def test_a_restore_needs_a_first_token_if_the_clock_is_behind_the_backup(tmp_path, file):
    """Symptom: a repeated restore only warned, and then granted the same token."""
    new = tmp_path / "new"
    restore = ["restore", file, "--pause=1h", "--data-dir", new]
    postpone(file, 3_600_000)
    assert "Correct the clock, or give `--first-token" in kapu(*restore, code=1)
    assert os.listdir(new) == ["unfinished-restore"]
    assert "WARNING: the clock" in kapu("restore", file, "--check")
    assert "WARNING" not in kapu(*restore, "--first-token", 10**12)


def test_a_client_of_etcd_frees_its_locks_after_a_restore_with_other_partitions(tmp_path):
    """Symptom: the unlock succeeded, but the lock stayed closed until the end of the lease."""
    names = [f"lock-{number}" for number in range(8)]
    with Cluster(tmp_path, [], partitions=2) as cluster, cluster.nodes[0].channel() as channel:
        grant, lock = lease_pb2_grpc.LeaseStub(channel).LeaseGrant, lock_pb2_grpc.LockStub(channel).Lock
        lease = grant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID
        keys = [lock(lock_pb2.LockRequest(name=name.encode(), lease=lease), timeout=TIMEOUT).key for name in names]
        _, file = back_up_and_lose_the_disk(cluster)
    kapu("restore", file, "--pause=1ms", "--partitions=7", "--data-dir", tmp_path / "1")
    with Cluster(tmp_path, [], partitions=7) as cluster, cluster.nodes[0].channel() as channel:
        node, unlock = cluster.nodes[0], lock_pb2_grpc.LockStub(channel).Unlock
        for name, key in zip(names, keys):
            unlock(lock_pb2.UnlockRequest(key=key.replace(b"%x" % lease, b"%x" % (lease ^ 1))), timeout=TIMEOUT)
            assert node.holder(name)["is_lost"], "another lease cannot free it"
            unlock(lock_pb2.UnlockRequest(key=key), timeout=TIMEOUT)
            assert node.holder(name) is None


def test_during_the_pause_an_extension_needs_its_token(tmp_path):
    """Symptom: the reply said that another owner had the lock."""
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1")
        cluster.heal()
        token = node.holder("a")["fencing_token"]
        extend = ["extend", "a", "--owner=x", "--ttl=1h", "--endpoints", node.address]
        assert "give --token" in kapu(*extend, code=1)
        assert "extended" in kapu(*extend, f"--token={token}")
        reply = node.send_once("POST", "/v1/extend", json={"resource": "a", "owner": "x", "ttl_ms": LONG_MS})
        assert reply.status_code == 503 and "with the fencing_token" in reply.text
        reply = node.send_once("POST", "/v1/lock", json={"resource": "a", "owner": "x", "ttl_ms": LONG_MS})
        assert (reply.status_code, reply.json()["type"]) == (503, "urn:kapu:paused")
        assert "Never extend a lock that you have released or lost" in reply.text
        assert "holder" not in reply.json(), "an owner that has lost the lock must not learn a token to extend"
        assert all(0 < body["pause_ms"] <= 3_600_000 for body in (reply.json(), node.status()))
        assert "give --token" in kapu("try-lock", "a", "--owner=x", "--endpoints", node.address, code=1)
        reply = node.post("/v1/locks/try-extend", resource="a", owner="eA==", expiresMs=LONG_MS, durability=1)
        assert reply.json()["type"] == 103  # InvalidOwner


def test_commands_that_want_a_lock_report_the_pause(tmp_path):
    """Symptom: a wait was silent, and with --quiet a nightly job ran on no machine, without a mail.

    Later, the exit code 75 still told a scheduler that another machine ran the job.
    """
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1")
        cluster.heal()
        node.holder("a")
        pause = "no locks are granted for another"
        for name, reason in ("a", "the cluster pauses, and it is held by x"), ("free", "the cluster pauses;"):
            lock = [name, "--endpoints", node.address]
            said = kapu("lock", *lock, "--wait=1s", "--", "true", code=69)
            assert said.count(pause) == 1 and f"within 1s: {reason}" in said
            assert pause in kapu("lock", *lock, "--quiet", "--at-least=1m", "--", "true", code=69)
            assert kapu("try-lock", *lock, "--wait=1s", code=1).count(pause) == 1


def test_a_backup_waits_for_its_only_endpoint(tmp_path, threads):
    """Symptom: it gave up after one attempt, or after 2 s, also with a long --timeout."""
    with Cluster(tmp_path, []) as cluster:
        [node], file = cluster.nodes, tmp_path / "backup"
        node.kill()
        assert node.address in kapu("backup", file, "--timeout=1s", "--endpoints", node.address, code=69)
        host, port = node.address.split(":")
        with socket.create_server((host, int(port))) as server:
            server.settimeout(TIMEOUT)
            backup = threads.submit(kapu, "backup", file, f"--timeout={TIMEOUT}s", "--endpoints", node.address)
            server.accept()[0].close()
        cluster.heal()
        assert "is complete" in backup.result()


def test_the_command_watch_tells_a_script_of_the_gap(tmp_path, threads):
    """Symptom: only stderr said that events were missing."""
    with Cluster(tmp_path, []) as cluster:
        with running("watch", "b", "--output=json", "--endpoints", cluster.nodes[0].address) as watcher:
            assert b"watching" in threads.submit(watcher.stderr.readline).result(TIMEOUT)
            node, file = back_up_and_lose_the_disk(cluster)
            kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1")
            cluster.heal()
            gap = json.loads(threads.submit(watcher.stdout.readline).result(TIMEOUT))
        assert gap["event"] == "compacted" and gap["position"].startswith(node.status()["cluster_id"])


def assert_ends_unseen(node):
    """Symptom: the node listened before it looked for rivals. Sometimes its rival found it first, and ended instead."""
    earlier = node.log.read_text() if node.log.exists() else ""
    node.start()
    assert node.process.wait(TIMEOUT) == 78
    log = node.log.read_text().removeprefix(earlier)
    assert "both may grant the same locks" in log and "listening on" not in log, log


def test_a_second_restored_node_ends_and_the_first_shows_its_pause(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        for machine in tmp_path, tmp_path / "other":
            kapu("restore", file, "--pause=1h", "--data-dir", machine / "1")
        cluster.heal()
        assert "no locks are granted" in kapu("status", "--check", "--endpoints", node.address, code=1)
        second = Node(tmp_path / "other", 1, [])
        assert_ends_unseen(second)
        node.kill()
        second.kill()
        second.start()
        second.logs(f"has found a node of a second cluster at {node.address}")
        second.kill()


def test_a_rival_is_found_at_the_ip_address_that_its_name_had_before(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        rival, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "other/1")
        moved = free_address()
        (tmp_path / "other/1/old-nodes").write_text(f"{moved} {rival.address} found\n")
        cluster.heal()
        with Cluster(tmp_path / "other", []) as restored:
            node = restored.nodes[0]
            warning = f"runs at {rival.address}, the former address of {moved}"
            poll(lambda: warning in kapu("status", "--check", "--endpoints", node.address, code=1))
            rival.kill()
            node.logs(f"no second cluster is found at {moved} any more")


def test_a_node_does_not_start_if_it_cannot_read_the_old_addresses(tmp_path):
    """Symptom: it did not look for the old cluster, and both granted the same lock."""
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1")
        with (tmp_path / "1/old-nodes").open("ab") as addresses:
            addresses.write(b"\xff")
        node.start()
        assert node.process.wait(TIMEOUT) == 78
        assert "cannot look for a second cluster" in node.log.read_text()


def test_a_restored_node_ends_beside_a_node_with_other_certificates(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        for machine in tmp_path, tmp_path / "other":
            kapu("restore", file, "--pause=1h", "--data-dir", machine / "1")
        cluster.heal()
        kapu("certs", "init", tmp_path / "certs", "--nodes", "127.0.0.1")
        second = Node(tmp_path / "other", 1, ["--tls-dir", tmp_path / "certs/node-1"])
        assert_ends_unseen(second)


def test_of_two_recovered_nodes_the_second_ends(tmp_path):
    """Symptom: an operator recovered each machine while none ran. Both clusters granted the same locks."""
    with Cluster(tmp_path, [], [], []) as cluster:
        first, second, old = cluster.nodes
        poll(lambda: all("\nkapu_feature_level 2" in node.get("/metrics").text for node in cluster.nodes))
        # A clean stop saves the old map, with which the recovered nodes then start.
        for node in cluster.nodes:
            node.process.terminate()
            node.process.wait(TIMEOUT)
            node.kill()
        for node in [first, second] * 2:
            kapu("recover", "--yes", "--pause=1h", "--data-dir", tmp_path / str(node.number))
        old.start()
        old.logs("listening on")
        first.start()
        first.logs("a node of another cluster with its name")
        poll(first.is_ready)
        assert "may grant the same locks" in kapu("status", "--check", "--endpoints", first.address, code=1)
        assert_ends_unseen(second)
        # The search goes on after a node has joined, also if the old node is down for a while.
        cluster.start_newcomer(join=first.address).logs("is a full member")
        old.kill()
        poll(lambda: 'kapu_node_warning{topic="second_cluster"} 0' in first.get("/metrics").text)
        old.start()
        poll(lambda: 'kapu_node_warning{topic="second_cluster"} 1' in first.get("/metrics").text)


def test_a_restored_node_ends_if_a_rival_starts_during_its_pause(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        old, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "other/1")
        with Cluster(tmp_path / "other", []) as restored:
            old.start()
            assert restored.nodes[0].process.wait(TIMEOUT) == 78


def test_a_recovered_node_ends_if_nodes_run_that_it_never_knew(tmp_path):
    """Symptom: the disk of a founder that had died long ago was recovered beside the cluster. Both granted the same lock."""
    flags = ["--replace-after", "5s"]
    with Cluster(tmp_path, flags, flags, flags) as cluster:
        first, second, outdated = cluster.nodes
        poll(lambda: all("\nkapu_feature_level 2" in node.get("/metrics").text for node in cluster.nodes))
        outdated.process.terminate()
        outdated.process.wait(TIMEOUT)
        outdated.kill()
        newcomers = [cluster.start_newcomer(*flags, join=first.address) for _ in range(3)]
        poll(lambda: all(node.is_ready() for node in newcomers))
        listing = ["node", "list", "--endpoints", first.address]
        poll(lambda: re.search(r"^3 +\S+ +- +\d+ +0 +0 ", kapu(*listing), re.MULTILINE))  # no replicas, no moves
        poll(lambda: "\nkapu_degraded_partitions 0" in first.get("/metrics").text)
        poll(lambda: "\nkapu_moving_partitions 0" in first.get("/metrics").text)
        first.kill()
        second.kill()
        kapu("recover", "--yes", "--pause=1h", "--data-dir", tmp_path / str(outdated.number))
        outdated.start()
        assert outdated.process.wait(TIMEOUT) == 78


def test_a_recovered_node_that_knows_no_other_node_still_ends(tmp_path):
    """Symptom: a copy from the time when the cluster had one node was recovered, and never looked for a second cluster."""
    with Cluster(tmp_path, ["--peer-listen", free_address()]) as cluster:
        [first] = cluster.nodes
        poll(lambda: "\nkapu_feature_level 2" in first.get("/metrics").text)
        first.kill()
        shutil.copytree(tmp_path / "1", tmp_path / "copy")
        first.start()
        for _ in range(2):
            cluster.start_newcomer(join=first.address).logs("is a full member")
        poll(lambda: "\nkapu_degraded_partitions 0" in first.get("/metrics").text)
        poll(lambda: "\nkapu_moving_partitions 0" in first.get("/metrics").text)
        first.kill()
        shutil.rmtree(tmp_path / "1")
        (tmp_path / "copy").rename(tmp_path / "1")
        kapu("recover", "--yes", "--pause=1h", "--data-dir", tmp_path / "1")
        first.start()
        assert first.process.wait(TIMEOUT) == 78


def test_an_old_cluster_that_returns_after_the_search_is_reported(tmp_path):
    """Symptom: the old machines booted after the recovered cluster had grown, and `kapu status --check` passed."""
    with Cluster(tmp_path, [], [], []) as cluster:
        first, *old = cluster.nodes
        poll(lambda: all("\nkapu_feature_level 2" in node.get("/metrics").text for node in cluster.nodes))
        cluster.kill()
        kapu("recover", "--yes", "--pause=1ms", "--data-dir", tmp_path / "1")
        first.start()
        cluster.start_newcomer(join=first.address).logs("is a full member")
        poll(lambda: not (tmp_path / "1/old-nodes").exists())
        for node in old:
            node.start()
        poll(lambda: 'kapu_node_warning{topic="second_cluster"} 1' in first.get("/metrics").text)


def test_a_rehearsal_has_another_name(tmp_path):
    """Symptom: a new node that searched for its cluster by name joined the rehearsal."""
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        assert "load balancer" not in kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1", "--rehearsal")
        cluster.heal()
        assert node.status()["cluster"] == "rehearsal"


def test_a_restored_node_can_keep_its_log_engine(tmp_path):
    """Symptom: a restore ignored the engine, and the node then refused to start with its old settings."""
    with Cluster(tmp_path, ["--log-engine", "redb"]) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "1", KAPU_LOG_ENGINE="redb")
        cluster.heal()
        assert node.holder("a")["owner"] == "x"


def test_a_copied_client_address_does_not_hide_the_nodes_that_run(tmp_path):
    """Symptom: a recovery checked only its own address, and two clusters granted the same lock."""
    copied = ["--advertise", free_address()]
    with Cluster(tmp_path, copied, copied, copied, partitions=1) as cluster:
        first, file = cluster.nodes[0], tmp_path / "backup"
        poll(lambda: "kapu_feature_level 2" in first.get("/metrics").text)
        poll(lambda: all(node["address"] for node in first.status()["nodes"]))
        status = kapu("status", "--check", "--endpoints", ",".join(cluster.addresses), code=1)
        assert f"nodes 1, 2, 3 have the same client address, {copied[1]}" in status
        kapu("backup", file, "--endpoints", first.address)
        first.process.terminate()
        first.process.wait()
        assert "a node runs at" in kapu("recover", "--yes", "--pause=30s", "--data-dir", tmp_path / "1", code=1)
        assert "a node runs at" in kapu("restore", file, "--pause=1h", "--data-dir", tmp_path / "new", code=1)
        cluster.kill()
        kapu("recover", "--yes", "--pause=30s", "--data-dir", tmp_path / "1")
        remembered = (tmp_path / "1/old-nodes").read_text()
        assert all(node.peer_address in remembered for node in cluster.nodes[1:]), "they may come back"


def test_a_recovery_finds_a_node_whose_client_address_is_wrong(tmp_path):
    with Cluster(tmp_path, [], ["--advertise", free_address()], partitions=1) as cluster:
        first, second = cluster.nodes
        poll(lambda: "kapu_feature_level 2" in first.get("/metrics").text)
        poll(lambda: all(node["address"] for node in first.status()["nodes"]))
        first.kill()
        assert f"a node runs at {second.peer_address}" in kapu("recover", "--yes", "--pause=30s", "--data-dir", tmp_path / "1", code=1)


def test_another_cluster_at_a_wrong_client_address_does_not_hide_a_node(tmp_path, tmp_path_factory):
    """Symptom: after any reply at the client address, a recovery did not check the peer address."""
    other = Cluster(tmp_path_factory.mktemp("other"), ["--cluster", "other"], partitions=1)
    with Cluster(tmp_path, [], ["--advertise", other.addresses[0]], partitions=1) as cluster, other:
        first, second = cluster.nodes
        poll(lambda: "kapu_feature_level 2" in first.get("/metrics").text)
        poll(lambda: all(node["address"] for node in first.status()["nodes"]))
        first.kill()
        assert f"a node runs at {second.peer_address}" in kapu("recover", "--yes", "--pause=30s", "--data-dir", tmp_path / "1", code=1)
        # The other cluster takes over both addresses.
        second.kill()
        other.kill()
        other.nodes[0].flags += ["--peer-listen", second.peer_address]
        other.heal()
        poll(lambda: second.peer_address in kapu("node", "list", "--endpoints", other.addresses[0], code=None))
        assert "WARNING: a process listens at" in kapu("recover", "--yes", "--pause=30s", "--data-dir", tmp_path / "1")


def test_a_node_that_waits_to_join_does_not_start_on_data_that_appears(tmp_path):
    """Symptom: it reported that it had joined, but ran the restored cluster. Both clusters granted the same lock."""
    with Cluster(tmp_path, []) as cluster:
        node, file = back_up_and_lose_the_disk(cluster)
        # A restored node has the id 1.
        (tmp_path / "new").mkdir()
        joiner = Node(tmp_path / "new", 1, ["--join", node.address, "--peer-listen", free_address()])
        cluster.nodes.append(joiner)
        joiner.start()
        joiner.logs("waiting for the cluster to join")
        kapu("restore", file, "--rehearsal", "--pause=1s", "--data-dir", tmp_path / "new" / "1")
        # With a peer address, the node replies before it has a cluster id that the joiner could compare.
        node.flags += ["--peer-listen", node.peer_address]
        node.start()
        assert joiner.process.wait(TIMEOUT) == 78
        assert "while this node waited to join" in joiner.log.read_text()


def test_a_backup_is_not_mixed_with_messages(follower):
    """Symptom: `kapu backup - >file 2>&1` succeeded, but no such file could be restored."""
    command = [os.environ["KAPU_BINARY"], "backup", "-", "--endpoints", follower.address]
    options = {"stderr": subprocess.STDOUT, "env": environment(), "timeout": TIMEOUT}
    ended = subprocess.run(command, stdout=subprocess.PIPE, **options)
    assert ended.returncode == 2 and b"remove `2>&1`" in ended.stdout
    assert subprocess.run(command, stdout=subprocess.DEVNULL, **options).returncode == 0
