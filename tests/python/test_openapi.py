"""The fuzzer schemathesis compares the replies of a follower with /openapi.json."""

import os
import subprocess
import sys
from pathlib import Path

import schemathesis

from nodes import TIMEOUT

OPTIONS = [
    "--checks=all",
    "--generation-deterministic",
    "--max-examples=20",
    "--phases=examples,coverage,fuzzing",
    # The reply to a watch never ends. test_rest.py checks watches.
    "--exclude-path=/v1/watch",
    # This health check measures the speed of the machine.
    "--suppress-health-check=too_slow",
    f"--request-timeout={TIMEOUT}",
    "--output-sanitize=false",
    "--no-shrink",
    "--no-color",
]


def test_the_description_is_valid(follower):
    """Symptom: generators of clients refused it, because some responses had no description."""
    schemathesis.openapi.from_dict(follower.get("/openapi.json").json()).validate()


def test_the_replies_match_the_openapi_description(follower, tmp_path):
    folder = Path(__file__).parent
    command = [sys.executable, "-m", "schemathesis.cli", "--config-file", folder / "schemathesis.toml"]
    command += ["run", f"{follower.url}/openapi.json", *OPTIONS]
    environment = os.environ | {"PYTHONPATH": str(folder), "SCHEMATHESIS_HOOKS": "openapi_hooks"}
    environment["CLUSTER_ID"] = follower.status()["cluster_id"]
    assert subprocess.run(command, cwd=tmp_path, env=environment, timeout=5 * TIMEOUT).returncode == 0
