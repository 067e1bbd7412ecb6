"""The fuzzer schemathesis compares the replies of a follower with /openapi.json."""

import os
import re
import subprocess
import sys
from pathlib import Path

import schemathesis

from nodes import TIMEOUT, Cluster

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


def test_generated_clients_get_tokens_of_64_bits(follower):
    """Symptom: Go and Java used 32 bits for the format u-int64, and could not read a grant after a restore."""
    reply = follower.get("/openapi.json")
    assert set(re.findall(r'"format":"([^"]*)"', reply.text)) == {"int32", "int64"}
    schemas = [schema.get("properties", {}) for schema in reply.json()["components"]["schemas"].values()]
    assert {fields["fencing_token"]["format"] for fields in schemas if "fencing_token" in fields} == {"int64"}


def test_the_resource_comes_before_the_owner(follower):
    """Symptom: Go got `NewLock(owner, resource, ..)`. With swapped arguments, each worker got a lock of its own."""
    schemas = follower.get("/openapi.json").json()["components"]["schemas"]
    for body in "Lock", "Extend", "SetInfo", "Unlock":
        assert list(schemas[body]["properties"])[:2] == ["resource", "owner"]


def test_each_call_says_which_error_may_have_taken_effect(follower):
    """Symptom: 503 and 504 were both 5XX, so a generated client had one error for them."""
    description = follower.get("/openapi.json").json()
    for call in (call for path in description["paths"].values() for call in path.values()):
        for status in "4XX", "503", "504":
            name = call["responses"][status]["$ref"].rpartition("/")[2]
            text = description["components"]["responses"][name]["description"]
            assert "urn:kapu:" in text and ("may have taken effect" in text) == (status == "504")


def test_the_replies_match_the_openapi_description(tmp_path):
    folder = Path(__file__).parent
    # The fuzzer leaves locks with the names of the examples, so it must not use the shared cluster.
    with Cluster(tmp_path, ["--priority", 0], [], []) as cluster:
        follower = cluster.follower()
        command = [sys.executable, "-m", "schemathesis.cli", "--config-file", folder / "schemathesis.toml"]
        command += ["run", f"{follower.url}/openapi.json", *OPTIONS]
        environment = os.environ | {"PYTHONPATH": str(folder), "SCHEMATHESIS_HOOKS": "openapi_hooks"}
        environment["CLUSTER_ID"] = follower.status()["cluster_id"]
        assert subprocess.run(command, cwd=tmp_path, env=environment, timeout=5 * TIMEOUT).returncode == 0
