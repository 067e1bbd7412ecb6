"""A node with the log engine sqlite, whose database another program opens."""

import contextlib
import sqlite3

import pytest

from nodes import Cluster, kapu, poll

WARNING = "another program reads the database"
WAL_BYTES_WITH_WARNING = 128 << 20


def test_a_node_warns_while_a_reader_lets_its_log_grow(tmp_path):
    """Symptom: a forgotten transaction in sqlite3 filled the disk, and the log said nothing before."""
    # This start always fails, because the directory cannot be created.
    if "has no SQLite" in kapu("serve", "--log-engine=sqlite", "--data-dir=/dev/null/none", code=None):
        pytest.skip("it needs a kapu with the feature sqlite")
    with Cluster(tmp_path, ["--log-engine", "sqlite"], partitions=1) as cluster:
        node, wal = cluster.nodes[0], tmp_path / "1/blobs.sqlite-wal"

        def size_after_load():
            kapu("bench", "--workers=1", "--seconds=1", "--endpoints", node.address)
            return wal.stat().st_size

        with contextlib.closing(sqlite3.connect(tmp_path / "1/blobs.sqlite")) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT COUNT(*) FROM blobs").fetchall()
            # Only the growth has a deadline. A busy machine needs minutes for all these writes.
            while (before := wal.stat().st_size) < WAL_BYTES_WITH_WARNING and WARNING not in node.log.read_text():
                poll(size_after_load, lambda size: size > before)
            node.logs(WARNING)
