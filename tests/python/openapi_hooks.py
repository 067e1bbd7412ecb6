"""Hooks that schemathesis loads for test_openapi.py."""

import os
import re

import schemathesis

BYTES_MAX = {"owner": 256, "resource": 1024, "prefix": 1024, "info": 4096}


def with_plain_integers(value):
    """Replaces 5.0 with 5. JSON Schema counts both as integers, but kapu accepts the first form only for times."""
    if isinstance(value, dict):
        return {key: item if key.endswith("_ms") else with_plain_integers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_plain_integers(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def make_long_texts_ascii(fields):
    """JSON Schema limits characters, but kapu limits bytes. In ASCII, a text is too long for both or for neither."""
    for key, value in list(fields.items()):
        if key in BYTES_MAX and isinstance(value, str) and len(value.encode(errors="replace")) > BYTES_MAX[key]:
            fields[key] = value.encode("ascii", "replace").decode()
        for item in value if isinstance(value, list) else []:
            if isinstance(item, dict):
                make_long_texts_ascii(item)


@schemathesis.hook
def filter_case(context, case):
    """HTTP servers ignore headers that they do not know."""
    return all(name.startswith("kapu-") or name.lower() == "content-type" for name in case.headers or {})


@schemathesis.hook
def before_call(context, case, kwargs):
    # With the id of another cluster, a call would be refused before its other parts are read.
    if re.fullmatch("(?!0+$)[0-9a-fA-F]{16}", str((case.headers or {}).get("kapu-cluster"))):
        case.headers["kapu-cluster"] = os.environ["CLUSTER_ID"]
    make_long_texts_ascii(case.query or {})
    if not isinstance(case.body, dict):
        return
    body = with_plain_integers(case.body)
    make_long_texts_ascii(body)
    # A call for a busy lock could wait for years.
    if isinstance(body.get("wait_ms"), int | float) and 10 < body["wait_ms"] < 2**63:
        body["wait_ms"] = 10
    case.body.update(body)
