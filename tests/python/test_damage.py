"""A single node whose log has damaged sectors at its end."""

import pytest

from nodes import LONG_MS, TIMEOUT, Cluster, kapu, poll

SECTOR = 512


@pytest.fixture
def node(tmp_path):
    """It has granted the lock `first`, and then the lock `last`."""
    with Cluster(tmp_path, [], partitions=1) as cluster:
        node = cluster.nodes[0]
        for name in "first", "last":
            assert node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).ok
        yield node


def damage(directory, after_last):
    """Zeroes 4 KiB. They begin with the last sector that was written, or with one after it."""
    with open(directory / "1" / "log.blobs", "r+b") as file:
        content = file.read()
        first_unused = content.index(content[-SECTOR:])
        file.seek(first_unused + (after_last - 1) * SECTOR)
        file.write(bytes(4096))


def restart(node):
    node.kill()
    node.start()
    poll(node.is_ready)


def test_damage_behind_the_last_commit_is_repaired_after_a_clean_stop(node, tmp_path):
    """Symptom: the node ended, and said that all locks were lost."""
    node.process.terminate()
    assert node.process.wait(TIMEOUT) == 0
    damage(tmp_path, after_last=1)
    restart(node)
    restart(node)
    assert node.holder("last")["owner"] == "a"
    assert node.log.read_text().count("overwriting damaged sectors") == 1


@pytest.mark.parametrize("after_last", [0, 1])
def test_after_a_crash_only_a_recovery_accepts_damage_at_the_end(node, tmp_path, after_last):
    """Symptom: `kapu recover` refused the directory, too."""
    node.kill()
    damage(tmp_path, after_last)
    for _ in range(2):
        node.start()
        assert node.process.wait(TIMEOUT) == 78
        node.kill()
    assert "run `kapu recover" in node.log.read_text()
    assert "may lack the last granted locks" in kapu("recover", "--data-dir", tmp_path / "1", "--pause=1s", "--yes")
    restart(node)
    restart(node)
    assert node.holder("first")["owner"] == "a"


def test_a_directory_with_only_a_receipt_is_not_new(tmp_path):
    """Symptom: after `rm *.redb`, the node founded a new cluster, and its tokens began again."""
    with Cluster(tmp_path, ["--log-engine", "redb"], partitions=1) as cluster:
        node = cluster.nodes[0]
        node.kill()
        for file in (tmp_path / "1").glob("*.redb"):
            file.unlink()
        node.start()
        assert node.process.wait(TIMEOUT) == 78
        node.logs("blobs.last was written before")
