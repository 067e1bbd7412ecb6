"""The limits that an operator can lower, with a real node."""

import pytest

from nodes import LONG_MS, Cluster, kapu


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    flags = ["--permits-max", 2, "--info-bytes-max", 5, "--session-locks-max", 2, "--owner-locks-max", 3]
    with Cluster(tmp_path_factory.mktemp("limits"), flags, partitions=1) as cluster:
        yield cluster.nodes[0]


def lock(node, resource, owner="x", **fields):
    return node.post("/v1/lock", resource=resource, owner=owner, ttl_ms=LONG_MS, **fields)


def test_permits(node):
    flags = ["--endpoints", node.address, "--info", "a"]
    assert "--permits-max" in kapu("lock", "a", *flags, "--permits", 3, "--wait", "forever", "--", "true", code=2)
    kapu("lock", "a", *flags, "--permits", 2, "--", "true")
    for _ in range(3):
        kapu("try-lock", "a", *flags, "--shared")


def test_information(node):
    assert "--info-bytes-max" in lock(node, "b", info="123456").text
    token = lock(node, "b", info="12345").json()["fencing_token"]
    assert node.post("/v1/set-info", resource="b", owner="x", fencing_token=token, info="123456").status_code == 400


def test_sessions_of_an_owner_and_locks_of_a_session(node):
    assert [lock(node, f".session/0/{number}", "y").status_code for number in range(4)] == [200, 200, 200, 429]
    assert [lock(node, name, ".session/0/0").status_code for name in "cde"] == [200, 200, 429]


@pytest.mark.parametrize("flag", ["--permits-max", "--info-bytes-max", "--session-locks-max"])
def test_a_setting_cannot_raise_a_fixed_limit(tmp_path, flag):
    for value in 0, 4097:
        assert f"{flag} is {value}; give 1 to" in kapu("serve", "--data-dir", tmp_path, flag, value, code=2)


def test_a_session_gets_a_lock_from_the_line_with_its_own_lease(node):
    """Symptom: `try-lock` tried to extend the hold, and reported the refusal although the session had the lock."""
    node.post("/v1/lock", resource=".session/0/short", owner="z", ttl_ms=LONG_MS)
    node.post("/v1/lock", resource="f", owner="z", ttl_ms=500)
    flags = ["--endpoints", node.address, "--info", "a", "--ttl", "1h", "--wait", "1m"]
    kapu("try-lock", "f", "--owner", ".session/0/short", *flags)
