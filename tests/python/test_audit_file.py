"""Faults of the file of the audit log. test_security.py checks its content."""

import fcntl
import os
import signal

import pytest

from nodes import LONG_MS, Cluster, kapu, poll


def test_an_audit_log_that_loses_lines_fails_the_check(tmp_path):
    folder = tmp_path / "audit"
    folder.mkdir()
    with Cluster(tmp_path, ["--audit-log", folder / "log"]) as cluster:
        node = cluster.nodes[0]
        folder.rename(tmp_path / "gone")
        node.post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS)
        poll(lambda: 'kapu_node_warning{topic="audit_log"} 1' in node.get("/metrics").text)
        assert "audit log loses lines" in kapu("status", "--check", "--endpoints", node.address, code=1)


@pytest.mark.parametrize("path", ["new/1/audit.log", "new/1/../1/audit.log", "new/audit.log"])
def test_the_audit_log_may_be_in_or_beside_a_new_data_directory(tmp_path, path):
    """Symptom: the first start failed, because the directory did not exist yet."""
    log = tmp_path / path
    cluster = Cluster(tmp_path, ["--audit-log", log])
    flags = cluster.nodes[0].flags
    flags[flags.index("--data-dir") + 1] = tmp_path / "new/1"
    with cluster:
        cluster.nodes[0].post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS)
        poll(lambda: '"granted"' in log.read_text())


def test_an_audit_log_does_not_take_the_name_of_a_new_data_directory(tmp_path):
    """Symptom: the node created a file with that name, and all later starts failed."""
    (tmp_path / "link").symlink_to(".")
    (tmp_path / "dangling").symlink_to("new")
    for name in "new", "new/data", "link/new", "dangling", f"../{tmp_path.name}/new":
        output = kapu("serve", "--data-dir", tmp_path / "new/data", "--audit-log", tmp_path / name, code=2)
        assert "is the data directory" in output
    assert not (tmp_path / "new").exists()


def test_an_audit_log_is_never_a_data_file(tmp_path):
    """Symptom: the node appended lines to its database, and did not start again."""
    moved = tmp_path / "moved"
    moved.write_text("rows")
    for link, target in ("state.redb", moved), ("link", "state.redb"), ("dangling", "log.redb"):
        (tmp_path / link).symlink_to(target)
    (tmp_path / "hard").hardlink_to(moved)
    aliases = ["link", "dangling", "moved", "hard"]
    for name in *aliases, "state.redb", "log.blobs", "blobs.sqlite-shm", "unfinished-restore", "old-nodes":
        assert "is a data file" in kapu("serve", "--data-dir", tmp_path, "--audit-log", tmp_path / name, code=2)
    assert moved.read_text() == "rows"


def test_an_audit_log_that_hangs_is_reported(tmp_path):
    """Symptom: the start hung with an empty log. Later, the check passed, and the stop lost lines without a word."""
    pipe = tmp_path / "audit"
    os.mkfifo(pipe)
    cluster = Cluster(tmp_path, ["--audit-log", pipe])
    node = cluster.nodes[0]
    try:
        node.start()
        node.logs("waiting for a program that reads the audit log")
        with open(pipe):
            cluster.heal()
        # The node opens the file for each write.
        node.post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS)
        node.logs("audit log hangs")
        poll(lambda: "audit log hangs" in kapu("status", "--check", "--endpoints", node.address, code=None))
        node.process.terminate()
        node.logs("has lost its last lines")
    finally:
        cluster.kill()


def test_the_start_waits_for_a_file_lease(tmp_path):
    """Symptom: the node did not start while a file server had a lease on the audit log."""
    log = tmp_path / "audit"
    log.touch()
    cluster = Cluster(tmp_path, ["--audit-log", log])
    try:
        with log.open() as file:
            # The default signal would end this process. SIGURG is ignored.
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            cluster.nodes[0].start()
            cluster.nodes[0].logs("waiting for another program to release the audit log")
        cluster.heal()
        poll(log.read_text)
    finally:
        cluster.kill()
