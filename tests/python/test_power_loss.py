"""The syncs with which the results of commands survive a power failure."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from nodes import TIMEOUT, environment, needs_strace

pytestmark = needs_strace


def trace(folder, command):
    """Runs kapu in `folder`, and returns its syncs and renames."""
    strace = ["strace", "-fy", "-e", "trace=fsync,/^rename", "-o", "calls", os.environ["KAPU_BINARY"]]
    subprocess.run(strace + command.split(), cwd=folder, env=environment(), check=True, timeout=TIMEOUT)
    return (folder / "calls").read_text()


def synced(calls):
    return {Path(path) for path in re.findall(r"fsync\(\d+<(.+?)>", calls)}


@pytest.mark.parametrize("command", ["dev --nodes 1 --partitions 1 --data-dir a/b/c/d -- true", "token a/b/c/d"])
def test_all_new_parent_folders_are_durable(tmp_path, command):
    """Symptom: only the last two folders were synced, so a power failure could lose a whole data directory."""
    assert {tmp_path / folder for folder in Path("a/b/c/d").parents} <= synced(trace(tmp_path, command))


def test_new_certificates_and_revocations_are_durable(tmp_path):
    """Symptom: after a power failure, the folder of a node had the old revocation list again."""
    for command in "certs init ca --nodes a,b", "certs client ca bob", "certs revoke ca bob", "token secret":
        calls = trace(tmp_path, command)
        renames = list(re.finditer(r'rename.*"(.+)"', calls))
        assert renames
        for rename in renames:
            assert (tmp_path / rename[1]).parent in synced(calls[rename.end() :])
