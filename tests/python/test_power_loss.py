"""The syncs with which the results of commands survive a power failure."""

import os
import re
import subprocess

import pytest

from nodes import TIMEOUT, environment


@pytest.mark.skipif(os.system("strace true 2>/dev/null") != 0, reason="needs strace")
def test_new_certificates_and_revocations_are_durable(tmp_path):
    """Symptom: after a power failure, the folder of a node had the old revocation list again."""
    strace = ["strace", "-fy", "-e", "trace=fsync,/^rename", "-o", "calls", os.environ["KAPU_BINARY"]]
    for command in "certs init ca --nodes a,b", "certs client ca bob", "certs revoke ca bob", "token secret":
        subprocess.run(strace + command.split(), cwd=tmp_path, env=environment(), check=True, timeout=TIMEOUT)
        calls = (tmp_path / "calls").read_text()
        renames = list(re.finditer(r'rename.*"(.+)"', calls))
        assert renames
        for rename in renames:
            assert str((tmp_path / rename[1]).parent) in re.findall(r"fsync\(\d+<(.+?)>", calls[rename.end() :])
