"""A node at the limit of threads that its system has set."""

import contextlib
import os
import shutil
import subprocess

import pytest

from nodes import LONG_MS, TIMEOUT, Cluster, Node, environment, free_address, poll

# The limit does not apply to root. The other user keeps the access to the files of root.
NOBODY = ["setpriv", "--reuid=65534", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
AS_USER = NOBODY if os.geteuid() == 0 else []


@pytest.fixture(autouse=True)
def needs_limits():
    if not shutil.which("prlimit") or not shutil.which("setpriv"):
        pytest.skip("needs util-linux")
    if subprocess.run([*AS_USER, "true"]).returncode != 0:
        pytest.skip("root may not change its user here")


@contextlib.contextmanager
def no_new_threads(node):
    # Only a process with the same user ids may change the limits.
    limit = [*AS_USER, "prlimit", f"--pid={node.process.pid}"]
    before = subprocess.check_output([*limit, "--nproc", "--noheadings", "--output=SOFT"], text=True).strip()
    subprocess.run([*limit, "--nproc=1:"], check=True)
    yield
    subprocess.run([*limit, f"--nproc={before}:"], check=True)


def test_a_backup_waits_for_a_thread_and_the_node_continues(tmp_path):
    """Symptom: a backup, or a snapshot for a stopped node, ended one node after the other."""
    cluster = Cluster(tmp_path, [], partitions=1)
    node = cluster.nodes[0]
    node.start(*AS_USER)
    command = [os.environ["KAPU_BINARY"], "backup", tmp_path / "backup", "--endpoints", node.address]
    with cluster:
        with no_new_threads(node):
            backup = subprocess.Popen(command, env=environment())
            poll(lambda: node.is_ready() and "cannot start the thread kapu-backup" in node.log.read_text())
            assert node.post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS).ok
        assert backup.wait(TIMEOUT) == 0


def test_a_node_at_the_limit_reaches_a_new_peer_by_its_host_name(tmp_path):
    """Symptom: its first DNS lookup needed a thread, and ended the node. Later, it waited until the limit was raised."""
    peer_address = free_address()
    cluster = Cluster(tmp_path, ["--peer-listen", peer_address, "--peers", f"1={peer_address}"], partitions=1)
    node = cluster.nodes[0]
    node.start(*AS_USER)
    with cluster:
        address = free_address()
        flags = ["--join", node.address, "--peer-listen", address, "--peer-advertise", address.replace("127.0.0.1", "localhost")]
        cluster.nodes.append(newcomer := Node(tmp_path, 2, flags))
        with no_new_threads(node):
            newcomer.start()
            poll(lambda: node.is_ready() and newcomer.is_ready())


@pytest.mark.parametrize("limit", [1, 3, 6])
def test_a_node_with_too_few_threads_says_so_and_ends(tmp_path, limit):
    """Symptom: it hung without any output, or granted locks without the thread that saves them."""
    cluster = Cluster(tmp_path, ["--threads", 2])
    node = cluster.nodes[0]
    try:
        node.start(*AS_USER, "prlimit", f"--nproc={limit}")
        assert node.process.wait(TIMEOUT) == 1
        assert "Raise the limit of threads" in node.log.read_text()
    finally:
        cluster.kill()
