"""The calls and errors of REST.md, through a follower. test_no_majority.py checks the errors 503 and 504."""

import contextlib
import http.client
import itertools
import json
import re
import shutil
import socket
import subprocess
import time
import types

import pytest
import requests
from kapu.v1 import lock_pb2, lock_pb2_grpc

from kapu_client import partition_of
from nodes import LONG_MS, PARTITIONS, ROOT, TIMEOUT, Cluster, free_address, kapu, poll, running


def success(reply):
    assert reply.status_code == 200, reply.text
    return reply.json()


def problem(reply):
    """Checks the format of RFC 9457, and returns the status and the name of the error."""
    assert reply.headers["content-type"] == "application/problem+json", reply.text
    body = reply.json()
    assert body["status"] == reply.status_code and body["title"] and body["detail"]
    assert body["type"].startswith("urn:kapu:")
    return reply.status_code, body["type"].removeprefix("urn:kapu:")


def lock(node, name, owner, ttl_ms=LONG_MS, **fields):
    return node.post("/v1/lock", resource=name, owner=owner, ttl_ms=ttl_ms, **fields)


def unlock(node, name, owner, **fields):
    return node.post("/v1/unlock", resource=name, owner=owner, **fields)


@contextlib.contextmanager
def watch(node, headers=None, hidden="progress", **query):
    with node.send("GET", "/v1/watch", params=query, headers=headers, stream=True) as reply:
        assert reply.headers["content-type"] == "text/event-stream; charset=utf-8"
        yield (event for event in parse_events(reply.iter_lines(chunk_size=None)) if event["event"] != hidden)


def parse_events(lines):
    fields = {}
    deadline = time.monotonic() + TIMEOUT
    for line in lines:
        assert time.monotonic() < deadline, "the expected event has not arrived"
        key, _, value = line.decode().partition(":")
        fields[key] = value.removeprefix(" ")
        if not line and "data" in fields:
            yield {"event": fields.get("event"), "id": fields.get("id"), **json.loads(fields["data"])}
            fields = {}


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_shell_example_works(follower):
    example = re.search(r"```sh\n(.*?)```", (ROOT / "REST.md").read_text(), re.DOTALL)[1]
    assert "http://127.0.0.1:2070" in example
    script = example.replace("http://127.0.0.1:2070", follower.url)
    assert b'"holder"' in subprocess.check_output(["sh", "-ec", script], timeout=TIMEOUT)
    assert follower.holder("deploy") is None


def run_python_examples(node):
    """Returns what the examples define."""
    defined = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KAPU_CLUSTER", node.status()["cluster_id"])
        for example in re.findall(r"```python\n(.*?)```", (ROOT / "REST.md").read_text(), re.DOTALL):
            exec(example.replace("http://127.0.0.1:2070", node.url), defined)
    return defined


def test_the_python_examples_of_the_documentation_work(follower, capsys):
    run_python_examples(follower)
    printed = capsys.readouterr().out
    assert "switch with the token" in printed and "write with the token" in printed
    assert follower.holder("deploy") is None


def test_the_example_with_a_thread_renews_its_lease(follower, name):
    with run_python_examples(follower)["lock"](name, ttl_ms=10_000) as (_, is_held):
        poll(lambda: follower.holder(name), lambda holder: holder["held_for_ms"] + holder["expires_in_ms"] > 12_000)
        assert is_held()
    assert not is_held() and follower.holder(name) is None


def test_the_examples_use_the_next_node_and_need_none_to_end(follower, name):
    example = run_python_examples(follower)
    nodes, call, clock = example["NODES"], example["call"], [0]

    def slow_call(path, **body):
        clock[0] += 100 * (path == "lock")
        return call(path, **body)

    example.update(call=slow_call, now=lambda: clock[0])
    nodes.insert(0, f"http://{free_address()}")
    with example["lock"](name) as (token, is_held):
        assert is_held(), "the time for a failed node does not count"
        assert nodes.pop(0) == follower.url
    assert follower.holder(name)["fencing_token"] == token


def test_the_examples_wait_out_a_pause_at_one_node(follower, name):
    example, urls = run_python_examples(follower), []

    def post(url, **options):
        urls.append(url)
        if len(urls) > 2:
            del options["timeout"]  # `send` has its own, for a busy machine.
            return follower.send("POST", url.removeprefix(follower.url), **options)
        return types.SimpleNamespace(status_code=503, text='{"type":"urn:kapu:paused"}')

    example["requests"] = types.SimpleNamespace(post=post, RequestException=requests.RequestException)
    example["NODES"].append(f"http://{free_address()}")
    assert example["take"]({"resource": name, "owner": "a"}, LONG_MS) == follower.holder(name)["fencing_token"]
    assert urls == [f"{follower.url}/v1/lock"] * 3


def test_the_examples_do_not_wait_in_line_at_a_node_that_hangs(follower, name):
    """Symptom: if the first node hung, a free lock took 65 s."""
    example = run_python_examples(follower)
    hung, timeouts = f"http://{free_address()}", []

    def post(url, timeout, **options):
        if url.startswith(hung):
            timeouts.append(timeout)
            raise requests.Timeout
        return requests.post(url, timeout=timeout, **options)

    example["requests"] = types.SimpleNamespace(post=post, RequestException=requests.RequestException)
    example["NODES"].insert(0, hung)
    with example["lock"](name) as (_, is_held):
        assert is_held() and timeouts[0] == 5


def test_the_examples_skip_a_node_of_another_cluster(follower, tmp_path, name):
    """Symptom: the other cluster granted the lock, so two programs could hold it."""
    example = run_python_examples(follower)
    with Cluster(tmp_path, []) as other:
        example["NODES"].insert(0, other.nodes[0].url)
        with example["lock"](name):
            assert other.nodes[0].holder(name) is None and follower.holder(name)


def test_the_examples_wait_while_no_node_can_serve(follower, name):
    example = run_python_examples(follower)
    call, hold = example["call"], {"resource": name, "owner": "a"}
    example["call"] = lambda path, **body: call(path, **body) if "wait_ms" in body else None
    assert example["take"](hold, LONG_MS) == follower.holder(name)["fencing_token"]


def test_the_examples_wait_while_the_only_node_restarts(tmp_path, name, threads, caplog):
    """Symptom: a waiter with 60 s of time gave up at once."""
    with Cluster(tmp_path, []) as cluster:
        [node] = cluster.nodes
        success(lock(node, name, "a"))
        taken = threads.submit(run_python_examples(node)["take"], {"resource": name, "owner": "b"}, LONG_MS)
        poll(lambda: node.waiters(name))
        node.kill()
        poll(lambda: taken.done() or "no node can serve" in caplog.text)
        cluster.heal()
        unlock(node, name, "a")
        assert taken.result(TIMEOUT) == node.holder(name)["fencing_token"]


def test_the_examples_give_up_after_their_time(follower, name):
    success(lock(follower, name, "a"))
    example = run_python_examples(follower)
    for node, error in (follower.url, "busy"), (f"http://{free_address()}", "no node"):
        example["NODES"][:] = [node]
        with pytest.raises(RuntimeError, match=error):
            example["take"]({"resource": name, "owner": "b"}, LONG_MS, wait_ms=200)


def test_the_examples_log_why_no_node_can_serve(follower, name, caplog):
    """Symptom: they blamed the settings, also in an outage."""
    example = run_python_examples(follower)
    example["HEADERS"]["kapu-cluster"] = "0123456789abcdef"
    assert example["call"]("lock", resource=name, owner="a", ttl_ms=LONG_MS) is None
    assert "urn:kapu:other-cluster" in caplog.text


def test_the_examples_repeat_a_wait_with_the_rest_of_its_time(follower):
    example, waits = run_python_examples(follower), []

    def fail_after_40_s(_url, json, **_):
        waits.append(json["wait_ms"])
        raise requests.ConnectionError

    example["time"] = types.SimpleNamespace(monotonic=lambda: 40 * len(waits))
    example["requests"] = types.SimpleNamespace(post=fail_after_40_s, RequestException=requests.RequestException)
    assert example["call"]("lock", wait_ms=60_000) is None and waits == [60_000, 20_000, 0]


def test_the_examples_wait_for_a_busy_lock(follower, name, threads):
    success(lock(follower, name, "a"))
    example = run_python_examples(follower)["lock"](name)
    taken = threads.submit(example.__enter__)
    poll(lambda: follower.waiters(name))
    unlock(follower, name, "a")
    token, _ = taken.result(TIMEOUT)
    assert follower.holder(name)["fencing_token"] == token
    example.__exit__(None, None, None)


def test_the_example_with_a_thread_notices_a_forced_release_and_the_end_of_its_lease(follower, name):
    example = run_python_examples(follower)
    example["now"] = lambda: 0
    with example["lock"](name, ttl_ms=4000) as (token, is_held):
        follower.post("/v1/force-release", resource=name, fencing_token=token)
        poll(lambda: not is_held())
    with example["lock"](name, ttl_ms=LONG_MS) as (_, is_held):
        assert is_held()
        example["now"] = lambda: LONG_MS / 1000 + TIMEOUT
        assert not is_held()


def test_a_lock_is_taken_extended_described_and_freed(follower, name):
    token = success(lock(follower, name, "a", info="first"))["fencing_token"]
    hold = {"resource": name, "owner": "a", "fencing_token": token}
    assert follower.holder(name)["info"] == "first"
    assert success(follower.post("/v1/extend", **hold, ttl_ms=2 * LONG_MS))["fencing_token"] == token
    success(follower.post("/v1/set-info", **hold, info="später"))
    holder = follower.holder(name)
    assert (holder["owner"], holder["info"], holder["fencing_token"]) == ("a", "später", token)
    assert holder["expires_in_ms"] > LONG_MS
    success(follower.post("/v1/unlock", **hold))
    assert follower.holder(name) is None


def test_a_busy_lock_names_its_holder(follower, name):
    lock(follower, name, "a")
    reply = lock(follower, name, "b")
    assert problem(reply) == (423, "busy")
    assert reply.json()["holder"]["owner"] == "a"


def test_a_lock_that_is_closed_by_its_delay_is_not_called_held(follower, name):
    token = success(lock(follower, name, "a", lock_delay_ms=LONG_MS))["fencing_token"]
    success(follower.post("/v1/extend", resource=name, owner="a", ttl_ms=LONG_MS))
    follower.post("/v1/force-release", resource=name, fencing_token=token)
    assert lock(follower, name, "b").json()["detail"].startswith("a has lost the lock")
    assert follower.holder(name)["is_lost"]


def test_only_the_holder_extends_or_frees_a_lock(follower, name):
    def errors(owner, **fields):
        extend = follower.post("/v1/extend", resource=name, owner=owner, ttl_ms=LONG_MS, **fields)
        return {problem(extend), problem(unlock(follower, name, owner, **fields))}

    assert errors("a") == {problem(follower.get("/v1/lock", resource=name))} == {(404, "not-held")}
    token = success(lock(follower, name, "a"))["fencing_token"]
    assert errors("b") == errors("a", fencing_token=token + 1) == {(409, "other-holder")}


def test_permits_limit_the_number_of_holders(follower, name):
    assert [success(lock(follower, name, owner, permits=2))["slot"] for owner in "ab"] == [0, 1]
    assert problem(lock(follower, name, "c", permits=2)) == (423, "busy")


def test_keep_alive_prolongs_holds_and_reports_a_forced_release(follower, name):
    names = [f"{name}/{number}" for number in range(12)]
    holds = [{"resource": key, "fencing_token": success(lock(follower, key, "a"))["fencing_token"]} for key in names]
    success(follower.post("/v1/force-release", **holds[-1]))
    kept = poll(
        lambda: success(follower.post("/v1/keep-alive", holds=holds, ttl_ms=2 * LONG_MS)),
        lambda kept: not kept["failed"],
    )
    assert kept == {"lost": [11], "failed": [], "wanted": []}
    assert all(follower.holder(key)["expires_in_ms"] > LONG_MS for key in names[:-1])


def test_the_status_shows_nodes_and_leaders(cluster, follower):
    status = follower.status()
    assert (status["node"], len(status["leaders"])) == (follower.number, PARTITIONS)
    poll(lambda: [node["address"] for node in follower.status()["nodes"]] == cluster.addresses)


def test_a_forwarded_reply_names_the_leader(cluster, follower, name, partition):
    poll(lambda: lock(follower, name, "a").headers.get("kapu-leader-address") == cluster.leader(partition).address)


@pytest.mark.parametrize("wrong", [{"resource": ""}, {"resource": "ä" * 513}, {"ttl_ms": 0}, {"wait": 1}])
def test_a_wrong_field_is_invalid_input(follower, name, wrong):
    body = {"resource": name, "owner": "a", "ttl_ms": LONG_MS} | wrong
    assert problem(follower.post("/v1/lock", **body)) == (400, "invalid-input")


def test_a_call_with_a_body_refuses_a_query_string(follower, name):
    """Symptom: an unlock ignored the wrong fencing token in its query string, and freed the lock."""
    token = success(lock(follower, name, "a"))["fencing_token"]
    reply = follower.post(f"/v1/unlock?fencing_token={token + 1}", resource=name, owner="a")
    assert reply.status_code == 400 and "JSON body" in reply.json()["detail"]
    assert follower.holder(name)["fencing_token"] == token


def test_a_time_may_be_written_with_a_point_but_must_be_whole(follower, name):
    assert success(lock(follower, name, "a", 60.0 * 1000, wait_ms=0.0, lock_delay_ms=1e3))["expires_in_ms"] == 60_000
    for wrong in 1500.5, -1.0, 1e30:
        detail = lock(follower, name, "a", wrong).json()["detail"]
        assert detail.startswith("the body is invalid: ttl_ms: ") and "a whole number of milliseconds" in detail


def test_a_wrong_body_path_or_method_is_a_problem(follower):
    assert problem(follower.send("POST", "/v1/lock", data="{")) == (400, "invalid-input")
    detail = follower.post("/v1/lock", resource="a", owner="a", ttl_ms="long").json()["detail"]
    assert detail.startswith("the body is invalid: ttl_ms: ")
    assert follower.get("/v1/lock").json()["detail"] == "the query string is invalid: missing field `resource`"
    assert follower.get("/v1/lock?resource=c++").json()["detail"] == 'nobody holds "c  "'
    assert problem(follower.get("/v1/nothing")) == (404, "wrong-path")
    assert "only with gRPC" in follower.get("/version").json()["detail"], "the first call of etcd3gw"
    assert "as `resource`" in follower.get("/v1/lock/a").json()["detail"]
    assert problem(follower.get("/v1/unlock")) == (405, "wrong-method")


def test_calls_for_another_cluster_or_from_a_web_page_change_nothing(follower, name):
    def send(headers):
        body = {"resource": name, "owner": "a", "ttl_ms": LONG_MS}
        return follower.send("POST", "/v1/lock", json=body, headers=headers)

    assert problem(send({"kapu-cluster": "0123456789abcdef"})) == (421, "other-cluster")
    assert problem(send({"Origin": "https://example.com"})) == (403, "forbidden")
    assert follower.holder(name) is None
    success(send({"kapu-cluster": follower.status()["cluster_id"]}))


def test_a_watch_tells_a_proxy_not_to_buffer_its_events(follower, name):
    """Symptom: a watch through nginx showed nothing."""
    with follower.send("GET", "/v1/watch", params={"resource": name}, stream=True) as reply:
        assert reply.headers["x-accel-buffering"] == "no"


def test_a_full_line_refuses_the_next_waiter(tmp_path, threads, name):
    limit = ["--lock-waiters-max", 1]
    with Cluster(tmp_path, ["--priority", 0, *limit], limit, limit) as cluster:
        follower = cluster.follower()
        lock(follower, name, "a")
        waiter = threads.submit(lock, follower, name, "b", wait_ms=LONG_MS)
        poll(lambda: follower.waiters(name))
        assert problem(lock(follower, name, "c", wait_ms=LONG_MS)) == (429, "full")
        unlock(follower, name, "a")
        success(waiter.result())


def test_a_body_may_have_96_kib(follower, name):
    body = json.dumps({"resource": name, "owner": "a", "ttl_ms": LONG_MS}).ljust(96 * 1024)
    assert problem(follower.send("POST", "/v1/lock", data=body + " ")) == (400, "invalid-input")
    success(follower.send("POST", "/v1/lock", data=body))


@pytest.mark.parametrize("kills_leader", [False, True], ids=["no fault", "killed leader"])
def test_waiters_get_the_lock_in_order(cluster, follower, threads, name, partition, kills_leader):
    tokens = [success(lock(follower, name, "a"))["fencing_token"]]
    calls = {}
    for owner in "dbc":
        body = {"resource": name, "owner": owner, "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
        calls[owner] = threads.submit(follower.send_once, "POST", "/v1/lock", json=body)
        poll(lambda: follower.waiters(name) == list(calls))
    if kills_leader:
        cluster.leader(partition).kill()
    for holder, waiter in zip("adb", calls):
        assert not calls[waiter].done()
        unlock(follower, name, holder)
        tokens.append(success(calls[waiter].result())["fencing_token"])
    assert tokens == sorted(set(tokens))


def test_a_node_that_stops_keeps_the_places_of_its_waiters_and_tells_its_watchers(cluster, follower, threads, name):
    """Symptom: a rolling restart sent waiters to the end of the line, and ended watches as if they were complete."""
    other, body = cluster.nodes[1], {"resource": name, "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
    lock(other, name, "a")
    call = threads.submit(follower.send_once, "POST", "/v1/lock", json=body | {"owner": "b"})
    poll(lambda: other.waiters(name))
    with watch(follower, resource=name) as events:
        next(events)  # The watch has started.
        follower.process.terminate()
        last = next(events)
    assert last["event"] == "failed" and last["id"] and "is stopping" in last["detail"], last
    assert problem(call.result()) == (504, "unknown")
    assert follower.process.wait(TIMEOUT) == 0
    follower.kill()
    assert other.waiters(name) == ["b"]


def test_a_waiter_leaves_the_line_after_its_timeout(follower, name):
    lock(follower, name, "a")
    assert problem(lock(follower, name, "b", wait_ms=200)) == (423, "busy")
    assert follower.waiters(name) == []


@pytest.mark.parametrize("rest", ["", "\r\n", "GET /livez HTTP/1.1\r\n\r\n"], ids=["nothing", "line break", "next call"])
def test_a_waiter_that_disconnects_leaves_the_line(follower, name, rest):
    """Symptom: after any byte behind the body, the waiter stayed, and its lock blocked the others for a whole lease."""
    lock(follower, name, "a")
    body = json.dumps({"resource": name, "owner": "b", "ttl_ms": LONG_MS, "wait_ms": LONG_MS})
    with contextlib.closing(http.client.HTTPConnection(follower.address)) as connection:
        connection.request("POST", "/v1/lock", body + rest, {"Content-Length": len(body)})
        poll(lambda: follower.waiters(name))
    poll(lambda: not follower.waiters(name))
    unlock(follower, name, "a")
    assert follower.holder(name) is None


def test_pages_list_more_than_1000_locks_in_order(follower, name):
    names = [f"{name}/{number:04}" for number in range(1100)]
    missing = dict(enumerate(names, 1))

    def take_missing_locks():
        hold = {"owner": b"a", "ttl_ms": LONG_MS}
        requests = [
            lock_pb2.PipelineRequest(id=number, forward=True, try_lock={"resource": resource, **hold})
            for number, resource in missing.items()
        ]
        for reply in lock_pb2_grpc.LockServiceStub(channel).Pipeline(iter(requests), timeout=TIMEOUT):
            if reply.reply.outcome == lock_pb2.OUTCOME_LOCKED:
                del missing[reply.id]
        return not missing

    with follower.channel() as channel:
        poll(take_missing_locks)
    pages = [success(follower.get("/v1/locks", prefix=name))]
    while after := pages[-1].get("next"):
        pages.append(success(follower.get("/v1/locks", prefix=name, after=after)))
    assert all(len(page["items"]) <= 1000 for page in pages)
    assert [item["resource"] for page in pages for item in page["items"]] == names


def test_the_size_of_a_page_counts_the_escapes_of_json(follower, name):
    """Symptom: a page with control characters exceeded its limit."""
    for number in range(30):
        success(lock(follower, f"{name}/{number}", "a", info="\x01" * 4096))
    first = follower.get("/v1/locks", prefix=name)
    assert 512 * 1024 <= len(first.content) < (512 + 32) * 1024
    second = success(follower.get("/v1/locks", prefix=name, after=first.json()["next"]))
    assert len(first.json()["items"] + second["items"]) == 30


def test_a_limit_makes_pages_shorter(follower, name):
    names = [f"{name}/{number}" for number in range(3)]
    for resource in names:
        lock(follower, resource, "a")
    first = success(follower.get("/v1/locks", prefix=name, limit=2, after=""))
    second = success(follower.get("/v1/locks", prefix=name, limit=1000, after=first["next"]))
    assert [[item["resource"] for item in page["items"]] for page in (first, second)] == [names[:2], names[2:]]
    assert not second.get("next")
    for limit in (0, 1001, -1, "all"):
        assert problem(follower.get("/v1/locks", limit=limit)) == (400, "invalid-input")


def test_a_watch_reports_its_prefix_and_continues_at_other_nodes(cluster, follower, name):
    with watch(follower, prefix=name) as events:
        assert next(events)["event"] == "started"
        lock(follower, f"other/{name}", "a")
        lock(follower, name, "a")
        granted = next(events)
    assert (granted["event"], granted["kind"], granted["resource"]) == (None, "granted", name)
    unlock(follower, name, "a")
    lock(follower, name, "b")
    positions = [{"after": granted["id"]}, {"headers": {"Last-Event-ID": granted["id"]}}]
    for node, position in zip(cluster.nodes[1:], positions):
        with watch(node, prefix=name, **position) as events:
            changes = ((event["kind"], event["owner"]) for event in events if event["event"] != "started")
            assert [next(changes), next(changes)] == [("released", "a"), ("granted", "b")]


def test_a_quiet_watch_gets_an_id_after_the_events_of_other_locks(follower, name, partition):
    """Symptom: in a busy cluster, a quiet watch got `compacted` after each broken connection."""
    others = (f"other/{name}/{number}" for number in itertools.count())
    with watch(follower, resource=name, hidden="started") as events:
        lock(follower, next(other for other in others if partition_of(other, PARTITIONS) == partition), "a")
        progress = next(events)
    assert progress["event"] == "progress"
    lock(follower, name, "b")
    with watch(follower, resource=name, after=progress["id"]) as events:
        assert (next(events)["event"], next(events)["owner"]) == ("started", "b")


def test_a_watch_of_one_lock_skips_longer_names_and_continues_without_its_leader(cluster, follower, name, partition):
    longer = (f"{name}/{number}" for number in itertools.count())
    neighbour = next(other for other in longer if partition_of(other, PARTITIONS) == partition)
    with watch(follower, prefix=name) as of_prefix, watch(follower, resource=name) as events:
        ids = [next(of_prefix)["id"], next(events)["id"]]
        lock(follower, neighbour, "a")
        lock(follower, name, "b")
        assert next(events)["owner"] == "b"
    assert [after.count(":") for after in ids] == [PARTITIONS, 1]
    cluster.leader(partition).kill()
    for after in ids:
        with watch(follower, resource=name, after=after) as events:
            assert (next(events)["event"], next(events)["owner"]) == ("started", "b")


def test_the_id_of_one_lock_does_not_continue_a_watch_of_other_partitions(follower, name, partition):
    other = next(other for other in map(str, itertools.count()) if partition_of(other, PARTITIONS) != partition)
    with watch(follower, resource=name) as events:
        after = next(events)["id"]
    for query in {"resource": other}, {"prefix": name}:
        with follower.send("GET", "/v1/watch", params=query | {"after": after}, stream=True) as reply:
            assert reply.status_code == 410


@pytest.mark.parametrize("query", [{"resource": ""}, {"resource": "a", "prefix": "a"}])
def test_a_watch_needs_one_valid_selection(follower, query):
    with follower.send("GET", "/v1/watch", params=query, stream=True) as reply:
        assert reply.status_code == 400


def test_a_watch_continues_when_the_leader_is_killed(cluster, follower, name, partition):
    with watch(follower, prefix=name) as events:
        assert next(events)["event"] == "started"
        cluster.leader(partition).kill()
        lock(follower, name, "a")
        event = next(events)
        assert event.get("kind") == "granted", event


def test_a_watch_with_the_id_of_another_cluster_reports_missing_events(follower, tmp_path):
    with Cluster(tmp_path, []) as other, watch(other.nodes[0]) as events:
        after = next(events)["id"]
    with watch(follower, after=after) as events:
        assert [next(events)["event"], next(events)["event"]] == ["started", "compacted"]


def test_a_watch_id_with_another_number_of_partitions_is_refused(follower, tmp_path):
    with Cluster(tmp_path, [], partitions=1) as other, watch(other.nodes[0]) as events:
        after = next(events)["id"]
    with follower.send("GET", "/v1/watch", params={"after": after}, stream=True) as reply:
        assert reply.status_code == 410
        assert problem(reply) == (410, "compacted")


def test_terraform_locks_a_state_and_learns_the_holder(follower, name):
    path = f"/v1/terraform/{name}"
    assert '{"ID": ' in follower.send("LOCK", path).json()["detail"]
    first = {"ID": "id-1", "Operation": "OperationTypeApply", "Who": "ann@host", "Created": "2025-01-01T00:00:00Z"}
    second = first | {"ID": "id-2", "Who": "bob@host"}
    assert follower.send("LOCK", path, json={"ID": ".session/0/s"}).status_code == 400
    assert follower.send("LOCK", path, json=first).status_code == 200
    assert follower.holder(name)["expires_in_ms"] > 23 * 3_600_000
    busy = follower.send("LOCK", path, json=second)
    assert busy.status_code == 423 and busy.json().items() >= first.items()
    assert not follower.send("UNLOCK", path, json=second).ok
    assert follower.holder(name)["owner"] == "id-1"
    replies = [follower.send("UNLOCK", path, json=first) for _ in range(2)]
    assert [(reply.status_code, reply.json()["was_held"]) for reply in replies] == [(200, True), (200, False)]
    assert follower.send("LOCK", path, json=second, params={"ttl_ms": LONG_MS}).status_code == 200
    assert follower.holder(name)["expires_in_ms"] <= LONG_MS


@pytest.mark.parametrize("path", ["a//z", "/a", "a/./z", "a/..", "a/%2e%2e/z", "a/..z/"])
def test_terraform_gets_no_lock_whose_name_a_proxy_may_change(follower, path):
    """Symptom: `a//z` was the lock `a/z` through Traefik, so two runs had the same state."""
    # `requests` would remove the dots.
    with contextlib.closing(http.client.HTTPConnection(follower.address, timeout=TIMEOUT)) as connection:
        connection.request("LOCK", f"/v1/terraform/{path}", '{"ID": "a"}')
        assert connection.getresponse().status == (200 if path == "a/..z/" else 400)


def test_only_a_prefix_shows_sessions(tmp_path):
    """Symptom: 23 of 24 listed locks, and four of five events, were the sessions of etcd's leases."""
    with Cluster(tmp_path, [], partitions=1) as cluster, watch(cluster.nodes[0]) as events:
        node = cluster.nodes[0]
        for name in ".session/0/a", "b":
            success(lock(node, name, "x"))
        for prefix, expected in ("", "b"), (".session/", ".session/0/a"):
            assert [item["resource"] for item in success(node.get("/v1/locks", prefix=prefix))["items"]] == [expected]
            assert [row["resource"] for row in success(node.get("/page/locks", prefix=prefix))["held"]] == [expected]
        next(events)
        assert next(events)["resource"] == "b"


def test_a_list_skips_many_sessions_and_nothing_else(tmp_path):
    """Symptom: with 100,000 leases, the web page showed only sessions, and each list read all of them."""
    names = [".a", ".session", ".session0", "b"]
    with Cluster(tmp_path, [], partitions=2) as cluster:
        node = cluster.nodes[0]
        # They fill more parts of a list than the page reads.
        for name in [f".session/0/{number:01000}" for number in range(100)] + names:
            success(lock(node, name, "x"))
        for path, key in ("/v1/locks", "items"), ("/page/locks", "held"):
            assert [item["resource"] for item in success(node.get(path))[key]] == names


def test_the_command_watch_ends_without_a_reader_while_it_hides_events(follower, name):
    with running("watch", "--endpoints", follower.address) as watcher:
        watcher.stdout.close()
        poll(lambda: (lock(follower, f".session/0/{name}", "a", ttl_ms=1), watcher.poll())[1] is not None)
    assert watcher.returncode == 0


def test_the_command_list_waits_for_a_node_that_restarts(tmp_path, name, threads):
    """Symptom: lists and watches gave up after one attempt, and said that they had tried for 10 s."""
    with Cluster(tmp_path, []) as cluster:
        [node] = cluster.nodes
        success(lock(node, name, "a"))
        node.kill()
        host, port = node.address.split(":")
        with socket.create_server((host, int(port))) as server:
            server.settimeout(TIMEOUT)
            listed = threads.submit(kapu, "list", f"--timeout={TIMEOUT}s", "--endpoints", node.address)
            server.accept()[0].close()
        cluster.heal()
        assert name in listed.result()


def test_try_lock_explains_an_owner_that_names_no_open_session(follower, name, partition):
    session = f".session/{partition}/x"
    assert "no such session" in kapu("try-lock", name, "--owner", session, "--endpoints", follower.address, code=1)
    assert "no such session" in lock(follower, name, session).json()["detail"]


def test_a_session_of_another_partition_is_refused_with_the_right_partition(follower, name, partition):
    """Symptom: the reply said to open the session, which was open."""
    session, advice = f".session/{partition + 1}/{name}", f"begins with .session/{partition}/"
    success(lock(follower, session, "a"))
    reply = lock(follower, name, session)
    assert problem(reply) == (400, "invalid-input") and advice in reply.text
    assert advice in kapu("try-lock", name, "--owner", session, "--endpoints", follower.address, code=2)


def test_a_wait_without_a_place_in_line_is_reported_once(follower, name, partition):
    """A session does not wait in line for a lock that it shares."""
    session = f".session/{partition}/{name}"
    success(lock(follower, session, "a"))
    success(lock(follower, name, session, permits=2))
    said = kapu("try-lock", name, "--owner", session, "--wait=1s", "--endpoints", follower.address, code=1)
    assert said.count(f"without a place in line; it is held by {session}") == 1


def test_extend_explains_that_a_session_renews_its_locks(follower, name, partition):
    """Symptom: the reply was 409 and said that the lock was lost, while the session held it."""
    session = f".session/{partition}/{name}"
    success(lock(follower, session, "a"))
    success(lock(follower, name, session))
    reply = follower.post("/v1/extend", resource=name, owner=session, ttl_ms=LONG_MS)
    assert problem(reply) == (400, "invalid-input") and "extend the session itself" in reply.text
    flags = ["--owner", session, "--ttl=1m", "--endpoints", follower.address]
    assert "extend the session itself" in kapu("extend", name, *flags, code=2)


def test_a_forced_release_names_its_wrong_token(follower, name):
    wrong = success(lock(follower, name, "a"))["fencing_token"] + 1
    reply = follower.post("/v1/force-release", resource=name, fencing_token=wrong)
    assert reply.status_code == 409 and f"has the token {wrong};" in reply.json()["detail"]


def test_a_refusal_that_leaves_a_body_unread_announces_the_close(follower):
    for body, expected in (b"{}", "close"), (b"", None):
        reply = follower.send_once("POST", "/v1/lock", data=body, headers={"Host": "other.example"})
        assert (reply.status_code, reply.headers.get("Connection")) == (403, expected)


def test_the_refusal_of_an_unknown_client_is_not_lost_behind_its_body(follower):
    """Symptom: the node closed the connection with unread bytes, so the client got a reset in place of the reply."""
    request = b"POST /v1/lock HTTP/1.1\r\nHost: other.example\r\nContent-Length: 50000\r\n\r\n" + bytes(50_000)
    with socket.create_connection(follower.address.split(":"), TIMEOUT) as client, client.makefile("rb") as reply:
        client.sendall(request)
        assert reply.read().startswith(b"HTTP/1.1 403")


def test_the_timeout_of_grpc_does_not_apply(follower, name):
    """Symptom: at that timeout, a call got the status 200 without the lock."""
    assert follower.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).ok
    body = {"resource": name, "owner": "b", "ttl_ms": LONG_MS, "wait_ms": 300}
    reply = follower.send("POST", "/v1/lock", json=body, headers={"grpc-timeout": "1m"})
    assert not reply.ok and reply.json()["type"] == "urn:kapu:busy"


def test_a_watch_of_many_partitions_can_continue(tmp_path):
    """Symptom: the node refused its own id with 431. A browser sends it in both places when it connects again."""
    with Cluster(tmp_path, [], partitions=700) as cluster:
        with watch(cluster.nodes[0]) as events:
            position = next(events)["id"]
        with watch(cluster.nodes[0], {"Last-Event-ID": position}, after=position) as events:
            assert next(events)["event"] == "started"


def test_a_busy_reply_explains_why_a_holder_that_looks_compatible_is_not(follower, name):
    success(lock(follower, name, "a", permits=2))
    success(lock(follower, name, "b", permits=2))
    assert "the same owner" in lock(follower, name, "a").json()["detail"]
    assert "no further holder" in lock(follower, name, "c", permits=2).json()["detail"]
    assert lock(follower, name, "c").json()["detail"].endswith(" ms")


def test_numbers_have_the_range_of_the_description(follower, name):
    """Symptom: the description said int64, but greater numbers were accepted."""
    for call, field in (lock, "acquisition"), (lock, "wait_ms"), (unlock, "acquisition"), (unlock, "fencing_token"):
        assert problem(call(follower, name, "a", **{field: 2**63})) == (400, "invalid-input")
    success(lock(follower, name, "a", acquisition=2**63 - 1, wait_ms=2**63 - 1))


def test_the_length_of_a_text_is_in_bytes(follower, name):
    assert "258 bytes" in lock(follower, name, "\u00e4" * 129).json()["detail"]
    success(lock(follower, name, "\u00e4" * 128))


@pytest.mark.parametrize("token", ["1", -1, 1.5, 2**63, 2**127])
def test_the_error_for_a_wrong_token_names_the_range(follower, name, token):
    reply = follower.post("/v1/unlock", resource=name, owner="a", fencing_token=token)
    assert reply.status_code == 400 and "from 0 to 2^63 - 1, without quotes" in reply.json()["detail"]


def test_the_error_for_null_says_what_to_do(follower, name):
    for field in "permits", "wait_ms":
        assert "leave it out" in lock(follower, name, "a", **{field: None}).json()["detail"]
    assert "leave it out" not in lock(follower, name, "a", permits="two").json()["detail"]
