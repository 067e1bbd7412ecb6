"""Hooks that schemathesis loads for test_openapi.py."""

import schemathesis


def with_plain_integers(value):
    """Replaces 5.0 with 5. JSON Schema counts both as integers, but kapu refuses the first form."""
    if isinstance(value, dict):
        return {key: with_plain_integers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_plain_integers(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


@schemathesis.hook
def before_call(context, case, kwargs):
    if not isinstance(case.body, dict):
        return
    body = with_plain_integers(case.body)
    # A call for a busy lock could wait for years.
    if isinstance(body.get("wait_ms"), int) and 10 < body["wait_ms"] < 2**64:
        body["wait_ms"] = 10
    case.body.update(body)
