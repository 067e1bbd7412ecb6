"""Hooks that schemathesis loads for test_openapi.py."""

import os
import re

import schemathesis


def with_plain_integers(value):
    """Replaces 5.0 with 5. JSON Schema counts both as integers, but kapu accepts the first form only for times."""
    if isinstance(value, dict):
        return {key: item if key.endswith("_ms") else with_plain_integers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_plain_integers(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


@schemathesis.hook
def filter_case(context, case):
    """HTTP servers ignore headers that they do not know."""
    return all(name.startswith("kapu-") or name.lower() == "content-type" for name in case.headers or {})


@schemathesis.hook
def before_call(context, case, kwargs):
    # With the id of another cluster, a call would be refused before its other parts are read.
    if re.fullmatch("(?!0+$)[0-9a-fA-F]{16}", str((case.headers or {}).get("kapu-cluster"))):
        case.headers["kapu-cluster"] = os.environ["CLUSTER_ID"]
    if not isinstance(case.body, dict):
        return
    body = with_plain_integers(case.body)
    # A call for a busy lock could wait for years.
    if isinstance(body.get("wait_ms"), int | float) and 10 < body["wait_ms"] < 2**64:
        body["wait_ms"] = 10
    case.body.update(body)
