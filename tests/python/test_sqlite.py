"""A node with the log engine sqlite, whose database another program opens."""

import contextlib
import sqlite3

import pytest

from nodes import Cluster, kapu, poll


def test_a_node_warns_while_a_reader_lets_its_log_grow(tmp_path):
    """Symptom: a forgotten transaction in sqlite3 filled the disk, and the log said nothing before."""
    # This start always fails, because the directory cannot be created.
    if "has no SQLite" in kapu("serve", "--log-engine=sqlite", "--data-dir=/dev/null/none", code=None):
        pytest.skip("it needs a kapu with the feature sqlite")
    with Cluster(tmp_path, ["--log-engine", "sqlite"], partitions=1) as cluster:
        node = cluster.nodes[0]

        def log_after_load():
            kapu("bench", "--workers=1", "--seconds=1", "--endpoints", node.address)
            return node.log.read_text()

        with contextlib.closing(sqlite3.connect(tmp_path / "1/blobs.sqlite")) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT COUNT(*) FROM blobs").fetchall()
            poll(log_after_load, lambda log: "another program reads the database" in log)
