"""A data directory that does not survive a restart of the machine."""

import subprocess
import tempfile
from pathlib import Path

import pytest

from nodes import Cluster


@pytest.mark.parametrize("parent", ["/dev/shm", "/var/tmp"])
def test_only_a_data_directory_in_memory_has_a_warning(parent):
    """Symptom: a node on tmpfs said nothing. After a reboot, it would found a new cluster, and repeat its tokens."""
    kind = subprocess.run(["stat", "--file-system", "--format=%T", parent], capture_output=True, text=True)
    if kind.returncode:
        pytest.skip(f"it needs Linux and {parent}")
    with tempfile.TemporaryDirectory(dir=parent) as folder, Cluster(Path(folder), [], partitions=1) as cluster:
        node = cluster.nodes[0]
        # The log is written in order, and this line comes later.
        node.process.terminate()
        node.logs("this node is stopping")
        assert ("is in memory" in node.log.read_text()) == (kind.stdout.strip() in ("tmpfs", "ramfs"))
