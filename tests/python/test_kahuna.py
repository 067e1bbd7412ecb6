"""Kahuna's protocol through a follower. The same cases run over gRPC and over plain HTTP."""

import queue
import time

import grpc
import kahuna_pb2 as kahuna
import kahuna_pb2_grpc as kahuna_grpc
import pytest
from google.protobuf.unknown_fields import UnknownFieldSet

from kahuna_client import GrpcLocker, HttpLocker
from nodes import LONG_MS, TIMEOUT, poll


@pytest.fixture(params=[GrpcLocker, HttpLocker], ids=["grpc", "http"])
def locker(request, follower):
    return request.param(follower)


@pytest.mark.parametrize("durability", [kahuna.EPHEMERAL, kahuna.PERSISTENT], ids=["ephemeral", "persistent"])
def test_a_lock_is_taken_extended_and_freed(locker, name, durability):
    locked = locker.lock(name, b"a", LONG_MS, durability)
    assert locked.Type == kahuna.LOCKED and locked.FencingToken >= 1
    got = locker.get(name, durability)
    assert (got.Type, got.Owner, got.FencingToken) == (kahuna.GOT, b"a", locked.FencingToken)
    assert 0 < got.ExpiresPhysical - time.time() * 1000 < 2 * LONG_MS, "the end is not in Unix milliseconds"
    extended = locker.extend(name, b"a", 3 * LONG_MS, durability)
    assert (extended.Type, extended.FencingToken) == (kahuna.EXTENDED, locked.FencingToken)
    assert locker.get(name, durability).ExpiresPhysical > got.ExpiresPhysical + LONG_MS
    assert locker.unlock(name, b"a", durability).Type == kahuna.UNLOCKED
    assert locker.get(name, durability).Type == kahuna.LOCK_DOES_NOT_EXIST


def test_another_owner_cannot_take_extend_or_free_a_lock(locker, name):
    locker.lock(name, b"a")
    assert locker.lock(name, b"b").Type == kahuna.BUSY
    assert locker.extend(name, b"b").Type == kahuna.INVALID_OWNER
    assert locker.unlock(name, b"b").Type == kahuna.INVALID_OWNER
    assert locker.get(name).Owner == b"a"


def test_an_expired_lock_goes_to_the_next_owner_with_a_greater_token(locker, name):
    first = locker.lock(name, b"a", lease_ms=100)
    assert first.Type == kahuna.LOCKED
    poll(lambda: locker.get(name).Type == kahuna.LOCK_DOES_NOT_EXIST)
    assert locker.extend(name, b"a").Type == kahuna.LOCK_DOES_NOT_EXIST
    second = locker.lock(name, b"b")
    assert second.Type == kahuna.LOCKED and second.FencingToken > first.FencingToken


@pytest.mark.parametrize("durability", [kahuna.EPHEMERAL, kahuna.PERSISTENT], ids=["ephemeral", "persistent"])
def test_empty_names_and_owners_are_invalid(locker, name, durability):
    assert locker.get("", durability).Type == kahuna.INVALID_INPUT
    for call in (locker.lock, locker.extend, locker.unlock):
        assert call("", b"a", durability=durability).Type == kahuna.INVALID_INPUT
        assert call(name, b"", durability=durability).Type == kahuna.INVALID_INPUT


def test_the_error_for_an_ephemeral_name_has_its_own_length_and_limit(follower):
    def get(length):
        return follower.post("/v1/locks/get-info", resource="a" * length).json()

    assert get(1013)["type"] != kahuna.INVALID_INPUT
    for length in 0, 1014, 2000:
        assert f"{length} bytes" in get(length)["detail"] and "1 to 1013" in get(length)["detail"]


def test_leases_outside_the_limits_are_invalid(locker, name):
    for lease_ms in (-1, 0, 86_400_001):
        assert locker.lock(name, b"a", lease_ms).Type == kahuna.INVALID_INPUT


def test_a_binary_owner_is_kept_exactly(locker, name):
    owner = bytes(range(256))
    locker.lock(name, owner)
    assert locker.get(name).Owner == owner
    assert locker.unlock(name, owner[:-1] + b"\xfe").Type == kahuna.INVALID_OWNER
    assert locker.unlock(name, owner).Type == kahuna.UNLOCKED


def test_the_two_durabilities_are_separate_name_spaces(locker, follower, name):
    assert locker.lock(name, b"a").Type == kahuna.LOCKED
    assert locker.lock(name, b"b", durability=kahuna.EPHEMERAL).Type == kahuna.LOCKED
    assert (locker.get(name).Owner, locker.get(name, kahuna.EPHEMERAL).Owner) == (b"a", b"b")
    assert follower.holder(f".ephemeral/{name}")["owner"] == "b"
    assert locker.lock(f".ephemeral/{name}", b"b").Type == kahuna.INVALID_INPUT


def test_a_persistent_lock_is_the_lock_of_kapu_with_that_name(locker, follower, name):
    assert locker.lock(name, b"a").FencingToken == follower.holder(name)["fencing_token"]
    assert follower.post("/v1/lock", resource=name, owner="b", ttl_ms=LONG_MS).status_code == 423
    locker.unlock(name, b"a")
    assert follower.post("/v1/lock", resource=name, owner="b", ttl_ms=LONG_MS).ok
    assert locker.lock(name, b"a").Type == kahuna.BUSY


def test_the_authorization_header_is_ignored(locker, name):
    for headers in ({}, {"authorization": "Bearer xxx"}, {"authorization": "no scheme"}):
        locker.headers = headers
        assert locker.lock(name, b"a").Type == kahuna.LOCKED


def test_a_forwarded_reply_names_the_leader(locker, cluster, name, partition):
    poll(lambda: locker.lock(name, b"a").ServedFrom == cluster.leader(partition).url)


def test_each_request_in_a_batch_of_200_gets_its_own_answer(follower, name):
    names = {number: f"{name}/{number}" if number % 10 else "" for number in range(1, 201)}
    steps = [
        (kahuna.TRY_LOCK, "TryLock", {"Owner": b"a", "ExpiresMs": LONG_MS}, kahuna.LOCKED),
        (kahuna.EXTEND_LOCK, "ExtendLock", {"Owner": b"a", "ExpiresMs": LONG_MS}, kahuna.EXTENDED),
        (kahuna.GET_LOCK, "GetLock", {}, kahuna.GOT),
        (kahuna.UNLOCK, "Unlock", {"Owner": b"b"}, kahuna.INVALID_OWNER),
    ]

    def send(kind, payload, fields):
        replies = GrpcLocker(follower).batch(
            kahuna.BatchClientLockRequest(Type=kind, RequestId=number, **{payload: {"Resource": resource, **fields}})
            for number, resource in names.items()
        )
        assert [(reply.Type, reply.WhichOneof("Payload")) for reply in replies] == [(kind, payload)] * 200
        return {reply.RequestId: getattr(reply, payload).Type for reply in replies}

    for *step, expected in steps:
        types = poll(lambda: send(*step), lambda types: kahuna.MUST_RETRY not in types.values())
        assert types == {number: expected if resource else kahuna.INVALID_INPUT for number, resource in names.items()}


def test_a_batch_continues_after_a_request_without_a_payload(follower, name):
    empty = kahuna.BatchClientLockRequest(RequestId=1)
    valid = kahuna.BatchClientLockRequest(Type=kahuna.GET_LOCK, RequestId=2, GetLock={"Resource": name})
    assert sorted(reply.RequestId for reply in GrpcLocker(follower).batch([empty, valid])) == [1, 2]


def test_a_node_that_stops_answers_each_request_of_a_batch_that_takes_a_lock(cluster, follower, name):
    """Symptom: the stop cut the stream, and some locks were held although their clients had no reply."""
    requests, answered = queue.SimpleQueue(), set()

    def send(number):
        wanted = {"Resource": f"{name}/{number}", "Owner": b"a", "ExpiresMs": LONG_MS, "Durability": kahuna.PERSISTENT}
        requests.put(kahuna.BatchClientLockRequest(Type=kahuna.TRY_LOCK, RequestId=number, TryLock=wanted))

    for number in range(200):
        send(number)
    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
        for reply in kahuna_grpc.LockerStub(follower.channel()).BatchClientLockRequests(iter(requests.get, None)):
            send(200 + len(answered))
            answered.add(f"{name}/{reply.RequestId}")
            if len(answered) == 100:
                follower.process.terminate()
    requests.put(None)
    assert follower.process.wait(TIMEOUT) == 0
    follower.kill()
    sent = {f"{name}/{number}" for number in range(200 + len(answered))}
    assert [resource for resource in sent - answered if cluster.nodes[1].holder(resource)] == []


def test_a_lock_stays_held_when_its_leader_is_killed(locker, cluster, name, partition):
    token = locker.lock(name, b"a").FencingToken
    cluster.leader(partition).kill()
    assert locker.lock(name, b"b").Type == kahuna.BUSY
    assert locker.extend(name, b"a").FencingToken == token
    assert locker.unlock(name, b"a").Type == kahuna.UNLOCKED
    assert locker.lock(name, b"b").FencingToken > token


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        ({"owner": "me!"}, "base64"),
        ({"expiresMs": -1}, "expiresMs is -1"),
        ({"expiresMs": 0}, "expiresMs is missing or 0"),
        ({"durability": 7}, "is 7; give the number 0 for an ephemeral lock, or 1"),
        ({"Durability": 1, "durability": 0}, "twice"),
        ({"durability": "Persistent"}, 'durability is "Persistent"; give the number 0 for an ephemeral lock, or 1'),
        ({"durability": "x" * 1000}, 'x"; give the number 0'),
        ({"expiresMs": "x" * 1000}, "the field expiresMs"),
        ({"durability": None}, "durability is null; give the number 0"),
        ({"durabilty": 1}, '"durabilty" is unknown, and durability is missing'),
        ({"lockId": "eW91"}, "the field owner twice"),
        ({"lockName": "other"}, "the field resource twice"),
    ],
)
def test_invalid_input_over_rest_has_a_reason(follower, name, wrong, words):
    body = {"resource": name, "owner": "bWU=", "expiresMs": LONG_MS, **wrong}
    reply = follower.post("/v1/locks/try-lock", **body).json()
    assert reply["type"] == kahuna.INVALID_INPUT and words in reply["detail"] and len(reply["detail"]) <= 303


def test_a_call_for_keys_learns_that_only_locks_are_served(follower):
    assert "Kahuna users" in follower.post("/v1/kv/try-set").json()["detail"]
    assert "Consul users" in follower.send("PUT", "/v1/session/create").json()["detail"]
    with follower.channel() as channel, pytest.raises(grpc.RpcError, match="only Kahuna's locks"):
        channel.unary_unary("/KeyValuer/TrySetKeyValue")(b"", timeout=TIMEOUT)


def test_invalid_input_over_grpc_has_a_reason_in_a_field_that_kahuna_ignores(follower):
    locker = GrpcLocker(follower)
    replies = [call("", b"a") for call in (locker.lock, locker.extend, locker.unlock)] + [locker.get("")]
    replies.append(locker.batch([kahuna.BatchClientLockRequest(Type=kahuna.TRY_LOCK, TryLock={"ExpiresMs": 1})])[0].TryLock)
    for reply in replies:
        (detail,) = UnknownFieldSet(reply)
        assert (reply.Type, detail.field_number) == (kahuna.INVALID_INPUT, 1000) and b"resource" in detail.data


def test_a_request_of_a_batch_without_its_type_is_told_so(follower, name):
    """Symptom: the reason was "the resource name is empty"."""
    request = kahuna.BatchClientLockRequest(TryLock={"Resource": name, "Owner": b"a", "ExpiresMs": LONG_MS})
    reply = GrpcLocker(follower).batch([request])[0].TryLock
    assert reply.Type == kahuna.INVALID_INPUT and b"Type is missing" in UnknownFieldSet(reply)[0].data


def test_the_case_of_a_field_does_not_matter_over_rest(follower, name):
    """Symptom: `Durability` was ignored, so the caller took the ephemeral lock, and excluded nobody."""
    body = {"Resource": name, "Owner": "bWU=", "ExpiresMs": LONG_MS, "Durability": 1}
    poll(lambda: follower.post("/v1/locks/try-lock", **body).json()["type"] == kahuna.LOCKED)
    assert follower.holder(name)["owner"] == "me"


def test_the_stream_for_keys_is_unimplemented(follower):
    """Kahuna's client always opens it. After another result, it would close its stream for locks, too."""
    with follower.channel() as channel:
        keys = channel.stream_stream("/KeyValuer/BatchClientKeyValueRequests")(iter([]), timeout=TIMEOUT)
        assert keys.code() == grpc.StatusCode.UNIMPLEMENTED


def test_a_query_string_is_ignored(follower, name):
    body = {"resource": name, "owner": "bWU=", "expiresMs": LONG_MS}
    poll(lambda: follower.post("/v1/locks/try-lock?gateway=1", **body).json()["type"] == kahuna.LOCKED)


def test_an_unknown_field_beside_durability_is_ignored(follower, name):
    body = {"resource": name, "owner": "bWU=", "expiresMs": LONG_MS, "durability": 0, "ofANewerClient": 1}
    poll(lambda: follower.post("/v1/locks/try-lock", **body).json()["type"] == kahuna.LOCKED)


@pytest.mark.parametrize("query", ["durability=1", "a=b&lockDurability=1", "a=b;durability=1", "durability"])
def test_durability_in_the_query_string_is_refused(follower, name, query):
    reply = follower.post(f"/v1/locks/try-lock?{query}", resource=name, owner="bWU=", expiresMs=LONG_MS)
    assert reply.status_code == 400 and "put it in the body" in reply.text


def test_a_repeated_field_is_refused(follower, name):
    """Symptom: the last value counted. A gateway that checks the first one allowed a call for another lock."""
    body = f'{{"resource": "allowed", "resource": "{name}", "owner": "bWU=", "expiresMs": {LONG_MS}}}'
    reply = follower.send_once("POST", "/v1/locks/try-lock", data=body).json()
    assert reply["type"] == kahuna.INVALID_INPUT and "the field resource twice" in reply["detail"]
