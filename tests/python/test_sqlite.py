"""A node with the log engine sqlite, whose disk fails, or whose database another program opens."""

import contextlib
import itertools
import os
import sqlite3
import subprocess

import pytest

from nodes import LONG_MS, TIMEOUT, Cluster, environment, free_address, kapu, needs_strace, poll


@pytest.fixture(autouse=True)
def needs_sqlite():
    # This start always fails, because the directory cannot be created.
    if "has no SQLite" in kapu("serve", "--log-engine=sqlite", "--data-dir=/dev/null/none", code=None):
        pytest.skip("it needs a kapu with the feature sqlite")


@pytest.fixture
def node(tmp_path):
    with Cluster(tmp_path, ["--log-engine", "sqlite"], partitions=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def reader(node, tmp_path):
    """A transaction that an operator has left open."""
    with contextlib.closing(sqlite3.connect(tmp_path / "1/blobs.sqlite")) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT COUNT(*) FROM blobs").fetchall()
        yield reader


def test_a_node_does_not_start_while_a_reader_blocks_its_checkpoint(node, reader, name):
    """Symptom: the node appended to the old log, parts of which a failed sync may have left only in memory."""
    assert node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).ok
    node.kill()
    node.start()
    assert node.process.wait(TIMEOUT) != 0
    node.logs("end the other program that has opened it")
    node.kill()
    reader.rollback()
    node.start()
    poll(node.is_ready)
    assert node.holder(name)["owner"] == "a"


@pytest.mark.parametrize("link", ["blobs.sqlite", "blobs.sqlite-wal"])
def test_a_link_to_the_database_is_refused(node, tmp_path, name, link):
    """Symptom: SQLite kept its WAL beside the target, and kapu checked another file."""
    assert node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).ok
    node.kill()
    files = ["blobs.sqlite", "blobs.sqlite-wal"]
    for file in files:
        os.rename(tmp_path / "1" / file, tmp_path / file)
    (tmp_path / "1" / link).symlink_to(tmp_path / link)
    node.start()
    assert node.process.wait(TIMEOUT) == 78
    node.logs(f"{link} is a symbolic link")
    node.kill()
    assert [file for file in files if (tmp_path / "1" / file).exists()] == [link]
    for file in files:
        os.rename(tmp_path / file, tmp_path / "1" / file)
    node.start()
    poll(node.is_ready)
    assert node.holder(name)["owner"] == "a"


@needs_strace
@pytest.mark.parametrize("call", ["fsync", "pread64"])
def test_a_disk_error_ends_the_first_start_and_the_second_one_works(tmp_path, call):
    """Symptoms: a failed sync of the new database was ignored. A failed read was reported as a lost log.redb."""

    def start(data, *wrapper):
        """The node stops as soon as it has started, because its stdin is closed."""
        command = [*wrapper, os.environ["KAPU_BINARY"], "serve", "--log-engine=sqlite", "--partitions=1"]
        command += ["--data-dir", data, "--listen", free_address(), "--exit-with-parent"]
        return subprocess.run(command, env=environment(), input="", capture_output=True, text=True, timeout=TIMEOUT)

    for number in itertools.count(1):
        data, calls = tmp_path / str(number), tmp_path / f"{number}.calls"
        files = ["-P", data / "blobs.sqlite", "-P", data / "blobs.sqlite-journal"]
        first = start(data, "strace", "-o", calls, *files, "-e", f"inject={call}:error=EIO:when={number}")
        if "INJECTED" not in calls.read_text():
            break
        assert (first.returncode, "check whether the disk" in first.stderr) == (1, True), (number, first.stderr)
        assert start(data).returncode == 0
    assert number > 3, first.stderr
