"""The calls of the web page, without a browser. page_in_browser.py tests the page itself."""

import base64
import hashlib
import re

from nodes import LONG_MS, PARTITIONS, poll


def test_the_policy_allows_only_the_script_of_the_page(follower):
    reply = follower.get("/")
    script = re.search('<script type="module">(.*?)</script>', reply.text, re.DOTALL)[1]
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    rules = {f"script-src 'sha256-{digest}'", "default-src 'none'", "frame-ancestors 'none'"}
    assert rules <= set(reply.headers["content-security-policy"].split("; "))


def test_only_the_page_of_the_node_may_make_changes(follower, name):
    calls = [
        ("/v1/force-release", {"resource": name, "fencing_token": 1}, 404),
        ("/page/transfer-leader", {"partition": 99, "to": 1}, 400),
    ]
    for path, body, status_if_allowed in calls:
        for host, origin, status in [
            (follower.address, follower.url, status_if_allowed),
            ("localhost:1", "http://localhost:1", status_if_allowed),
            ("[::1]:1", "http://[::1]:1", status_if_allowed),
            (follower.address, "http://127.0.0.1:1", 403),
            (follower.address, "null", 403),
            # DNS rebinding.
            ("example.com:1", "http://example.com:1", 403),
        ]:
            reply = follower.send("POST", path, json=body, headers={"Host": host, "Origin": origin})
            assert reply.status_code == status, (origin, reply.text)


def test_a_follower_shows_what_only_leaders_know(follower):
    def followers():
        return [len(partition["followers"]) for partition in follower.get("/page/cluster").json()["partitions"]]

    poll(followers, lambda counts: counts == [2] * (PARTITIONS + 1))


def test_a_blocked_lock_has_its_holder_and_its_waiters(follower, name, threads):
    for resource in name, f"{name}/other":
        assert follower.post("/v1/lock", resource=resource, owner="a", ttl_ms=LONG_MS).ok
    waiter = threads.submit(follower.post, "/v1/lock", resource=name, owner="b", ttl_ms=LONG_MS, wait_ms=LONG_MS)
    blocked = poll(lambda: follower.get("/page/locks", prefix=name).json()["blocked"])
    assert [(row["resource"], row["holder"]["owner"], row["waiters"]) for row in blocked] == [(name, "a", 1)]
    found = follower.get("/page/locks", prefix=name, text="OTHER").json()["held"]
    assert [row["resource"] for row in found] == [f"{name}/other"]
    lock = follower.get("/page/lock", resource=name).json()
    assert [[item["owner"] for item in lock[key]] for key in ("holders", "waiters")] == [["a"], ["b"]]
    follower.post("/v1/unlock", resource=name, owner="a")
    assert waiter.result().ok
