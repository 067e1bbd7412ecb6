"""The client of kapu_client.py against real nodes, with faults. The option -s of pytest shows the figures."""

import contextlib
import http.client
import os
import re
import resource
import threading
import time
from unittest import mock

import grpc
import pytest
from kapu.v1 import cluster_pb2, lock_pb2, lock_pb2_grpc

from kapu_client import ATTEMPT_MAX, TTL_MAX, WAITING_TTL_MAX, Busy, Client, Full, Lost, Refused
from kapu_client import choose_status, now, partition_of
from nodes import LONG_MS, ROOT, TIMEOUT, Cluster, Node, free_address, poll

LONG = LONG_MS / 1000


@pytest.fixture
def client(cluster):
    with Client(cluster.addresses, TIMEOUT) as client:
        yield client


class Workers:
    """Four clients that contend for one lock. Each records its token at the start and at the end of its work."""

    def __init__(self, threads, addresses, name):
        self.tokens = []
        self.holds = [0] * 4
        self.lost = 0
        self._mutex = threading.Lock()
        self._stop = threading.Event()
        self._tasks = [threads.submit(self._work, worker, addresses, name) for worker in range(4)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stop.set()
        for task in self._tasks:
            task.result()

    def _work(self, worker, addresses, name):
        with Client(addresses, TIMEOUT) as client:
            while not self._stop.is_set():
                with contextlib.suppress(Lost), client.lock(name, ttl=4, timeout=TIMEOUT) as hold:
                    self._record(hold, "start")
                    time.sleep(0.005)  # The work, during which a second holder would record its token.
                    self._record(hold, "stop")
                self.holds[worker] += 1

    def _record(self, hold, step):
        with self._mutex:
            if hold.is_held():
                self.tokens.append((hold.token, step))
            elif step == "stop":
                self.lost += 1

    def await_progress(self):
        before = list(self.holds)
        poll(lambda: all(new >= old + 5 for new, old in zip(self.holds, before)))

    def check(self):
        assert self.tokens
        assert self.tokens == sorted(set(self.tokens)), "two holds overlap, or a token has not grown"
        print(f"\n{sum(self.holds)} holds, by worker {self.holds}; {self.lost} lost")


@pytest.mark.parametrize("resource, expected", [("a", 719), ("orders/42", 565), ("späti", 96)])
def test_the_hash_gives_the_documented_partitions(resource, expected):
    assert partition_of(resource, 1000) == expected


def test_the_client_learns_the_leader_from_a_forwarded_reply(cluster, follower, client, name, partition):
    def learned_leader():
        client.leaders[partition] = follower.address
        client.call("Get", lock_pb2.GetRequest(resource=name), deadline=float("inf"))
        return client.leaders[partition]

    poll(lambda: learned_leader() == cluster.leader(partition).address)


@pytest.mark.parametrize("length, ttl", [(0, LONG), (20_000, LONG), (1, TTL_MAX + 1), (1, -1)])
def test_an_invalid_request_is_refused(client, length, ttl):
    """Symptoms: the long name timed out. The long lease was granted, and lost at its first renewal."""
    with pytest.raises(Refused):
        client.lock("a" * length, ttl, TIMEOUT)


def test_a_hold_has_the_longest_lease_and_the_given_info(follower, client, name):
    with client.lock(name, TTL_MAX, TIMEOUT, info="job 7"):
        assert poll(lambda: follower.holder(name), lambda holder: holder["expires_in_ms"] > LONG_MS)["info"] == "job 7"


def test_a_waiter_has_a_short_lease_until_it_gets_the_lock(follower, client, threads, name):
    """Symptom: a waiter that hung blocked the lock for an hour, and nothing said where it ran."""
    with client.lock(name, LONG, TIMEOUT):
        waiting = threads.submit(client.lock, name, LONG, TIMEOUT)
        [waiter] = poll(lambda: follower.get("/v1/locks", prefix=name, waiting="true").json()["items"])
        assert waiter["expires_in_ms"] <= WAITING_TTL_MAX * 1000 and str(os.getpid()) in waiter["info"]
    with waiting.result():
        poll(lambda: follower.holder(name)["expires_in_ms"] > WAITING_TTL_MAX * 1000)


def test_without_waiting_a_free_lock_is_granted_and_a_held_one_is_busy(client, name):
    """Symptom: a free lock timed out, too, so a job never ran."""
    with client.lock(name, LONG, timeout=0), pytest.raises(Busy):
        client.lock(name, LONG, timeout=0)


def test_a_very_short_wait_joins_the_line_and_gets_a_free_lock(client, name):
    """Symptom: a healthy node could not reply within a tiny timeout, and a short wait never got a contended lock."""

    def lock():
        with contextlib.suppress(TimeoutError):
            return client.lock(name, LONG, timeout=0.000_001)

    with mock.patch.object(client, "call", wraps=client.call) as call, poll(lock):
        assert call.call_args_list[0].args[0] == "Lock"


def test_a_wait_for_a_held_lock_names_the_holder(client, name):
    """Symptom: the error blamed a healthy node, and was the same as in an outage."""

    def error():
        with pytest.raises(TimeoutError) as raised:
            client.lock(name, LONG, timeout=0.5)
        return raised.value

    with client.lock(name, LONG, timeout=None, info="job 7"):
        # On a busy machine, a wait may end without any reply.
        assert "job 7" in str(poll(error, lambda error: isinstance(error, Busy)))


def test_an_outage_during_a_wait_is_not_called_busy(cluster, client, name):
    # The client must hold nothing: its renewal would kill the cluster minutes later, during another test.
    assert cluster.nodes[0].post("/v1/lock", resource=name, owner="other", ttl_ms=LONG_MS).ok
    call, replies = client.call, []

    def kill_after_a_reply(method, request, deadline, **options):
        if replies:
            cluster.kill()
            deadline = now() + 1.5 * ATTEMPT_MAX
        replies.append(call(method, request, deadline, **options))
        return replies[-1]

    client.call, client.unlock = kill_after_a_reply, lambda *_: None
    with pytest.raises(TimeoutError, match="did not succeed in time"):
        client.lock(name, LONG, TIMEOUT)


def test_a_block_that_has_lost_its_lock_fails(follower, client, name):
    """Symptom: the program ended with the code 0, although another one had got the lock meanwhile."""
    with pytest.raises(Lost), client.lock(name, 1.5, TIMEOUT) as hold:
        follower.post("/v1/force-release", resource=name, fencing_token=hold.token)
        assert hold.ended.wait(TIMEOUT)
    with client.lock(name, LONG, TIMEOUT) as hold:
        hold.release()


def test_with_the_id_one_address_is_enough(cluster, tmp_path, name):
    """Symptom: a job with two addresses did not start while one node was down. The command `kapu` did."""
    cluster_id = cluster.nodes[0].status()["cluster_id"]
    with Cluster(tmp_path, []) as other:
        addresses = f"{other.addresses[0]}, {free_address()}, {cluster.nodes[0].url}/,"
        with Client(addresses, TIMEOUT, cluster=cluster_id) as client, client.lock(name, LONG, TIMEOUT):
            assert cluster.nodes[0].holder(name)


@pytest.mark.parametrize(
    "replies, wanted, expected",
    [
        ("aab", "", "b"),  # Symptom: the old nodes had the majority, and granted a lock that was held in b.
        ("ddb", "a", "d"),  # Symptom: the client chose b, because its map revision was greater.
        ("bbcdd", "a", "c"),
        ("ccde", "a", "c"),
        ("bd-", "a", None),
        ("abd", "", None),
        ("a--", "a", "a"),
        ("a--", "", None),
        ("---", "a", None),
        ("xxa", "a", "a"),
        ("xxa", "", "x"),
    ],
)
def test_the_choice_of_a_cluster(replies, wanted, expected):
    """Each letter is an address of that cluster; - does not reply. b, d and e were restored from a, and c from b."""
    predecessors = {"a": "", "b": "a", "c": "ab", "d": "a", "e": "a", "x": ""}

    def status(cluster):
        earlier, revision = map(ord, predecessors[cluster]), 9 if cluster == "b" else 1
        return cluster_pb2.StatusReply(cluster_id=ord(cluster), predecessors=earlier, map_revision=revision)

    statuses = [status(cluster) for cluster in replies.replace("-", "")]
    chosen = choose_status(statuses, replies, wanted and f"{ord(wanted):016x}")
    assert (chosen and chr(chosen.cluster_id)) == expected


def test_a_pause_is_not_reported_as_an_outage(client, name):
    client.call = lambda *_, **__: (now(), lock_pb2.LockReply(outcome=lock_pb2.OUTCOME_PAUSED, expires_in_ms=700))
    with pytest.raises(Busy, match="no locks for 700 ms"):
        client.lock(name, LONG, timeout=0)


def test_the_client_refuses_another_cluster_than_the_named_one(cluster, client, monkeypatch):
    for wanted in client.status.cluster, cluster.nodes[0].status()["cluster_id"].upper():
        Client(",".join(cluster.addresses), TIMEOUT, cluster=wanted).close()
    monkeypatch.setenv("KAPU_CLUSTER", "0123456789abcdef")
    with pytest.raises(Refused, match="not to 0123456789abcdef"):
        Client(cluster.addresses, TIMEOUT)


def test_a_missing_permission_is_no_timeout(secure):
    user = secure.with_certificate("python", 'use = ["billing/"]')
    files = [(user.folder / name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt")]
    with Client(secure.addresses, TIMEOUT, credentials=grpc.ssl_channel_credentials(*files)) as client:
        client.lock("billing/1", LONG, TIMEOUT).release()
        with pytest.raises(Refused, match="orders/1"):
            client.lock("orders/1", LONG, TIMEOUT)


def test_an_error_names_its_cause():
    with pytest.raises(TimeoutError, match="^each address has failed: .*(refused|Deadline)"):
        Client([free_address()], timeout=0.5)


def test_a_waiter_that_gives_up_leaves_the_line(follower, client, name):
    with client.lock(name, LONG, TIMEOUT):
        with pytest.raises(TimeoutError):
            client.lock(name, LONG, timeout=0.3)
        poll(lambda: not follower.waiters(name))
    assert follower.holder(name) is None


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="it needs Linux")
def test_a_follower_logs_why_it_cannot_forward(tmp_path):
    """Symptom: it said that the partition had no leader, while the status showed one and its log showed nothing."""
    with Cluster(tmp_path, ["--priority", 0], [], partitions=1) as cluster:
        follower = cluster.follower()
        with contextlib.closing(http.client.HTTPConnection(follower.address, timeout=TIMEOUT)) as connection:

            def status(path):
                connection.request("GET", path, headers={"kapu-timeout-ms": "500"})
                with connection.getresponse() as reply:
                    reply.read()
                    return reply.status

            status("/livez")  # The node accepts the connection while it has descriptors.
            resource.prlimit(follower.process.pid, resource.RLIMIT_NOFILE, (3, 3))
            poll(lambda: status("/v1/lock?resource=a") == 503 and "cannot forward" in follower.log.read_text())
        assert re.search("cannot forward requests to node 2 at .*Too many open files", follower.log.read_text())


def test_a_cancelled_lock_call_at_a_follower_leaves_the_line(follower, client, name):
    request = lock_pb2.LockRequest(resource=name, owner=b"waiter", ttl_ms=LONG_MS, acquisition=1)

    def wait_and_cancel():
        call = lock_pb2_grpc.LockServiceStub(channel).Lock.future(request, timeout=LONG)
        poll(lambda: follower.waiters(name) or call.done())
        return call.cancel()

    with client.lock(name, LONG, TIMEOUT), follower.channel() as channel:
        poll(wait_and_cancel)
        poll(lambda: not follower.waiters(name))
    assert follower.holder(name) is None


def test_locks_stay_exclusive_and_held_while_leaders_are_killed_and_hung(cluster, client, threads, name, partition):
    # The long hold is in the same partition, so that each fault hits its leader, too.
    names = (f"{name}/{number}" for number in range(1000))
    long_name = next(other for other in names if partition_of(other, len(client.status.partitions)) == partition)
    ttl = 12
    with client.lock(long_name, ttl, TIMEOUT) as hold, Workers(threads, cluster.addresses, name) as workers:
        faults = 0
        while faults < 4 or cluster.nodes[0].holder(long_name)["held_for_ms"] <= ttl * 1000:
            workers.await_progress()
            fault = (Node.kill, Node.hang)[faults % 2]
            fault(cluster.leader(partition))
            faults += 1
            workers.await_progress()
            cluster.heal()
            assert hold.is_held()
        assert cluster.nodes[0].holder(long_name)["fencing_token"] == hold.token
    workers.check()
    print(f"{faults} faults")


def test_holds_and_tokens_survive_a_restart_of_all_nodes(cluster, client, threads, name):
    with client.lock(f"{name}/long", LONG, TIMEOUT) as hold, Workers(threads, cluster.addresses, name) as workers:
        workers.await_progress()
        cluster.kill()
        cluster.heal()
        workers.await_progress()
        assert cluster.nodes[0].holder(f"{name}/long")["fencing_token"] == hold.token
    workers.check()


def test_the_loss_is_reported_when_all_nodes_are_gone(cluster, client, name):
    hold = client.lock(name, ttl=1.5, timeout=TIMEOUT)
    cluster.kill()
    assert hold.ended.wait(TIMEOUT)
    assert not hold.is_held()


def test_the_client_works_when_it_reaches_only_a_follower(tmp_path, threads, name):
    unreachable = [["--advertise", free_address()] for _ in range(2)]
    with Cluster(tmp_path, ["--priority", 0], *unreachable) as cluster:
        with Workers(threads, [cluster.follower().address], name) as workers:
            workers.await_progress()
    workers.check()


def failed_addresses(client, name):
    """Sends a request, and returns the addresses of its failed attempts. After six of them, it closes the client."""
    failed, handle_failure = [], client._handle_failure

    def record(error, address, partition):
        failed.append(address)
        if len(failed) == 6:
            client.close()
        handle_failure(error, address, partition)

    client._handle_failure = record
    with contextlib.suppress(TimeoutError):
        client.call("Get", lock_pb2.GetRequest(resource=name), deadline=float("inf"))
    return failed


def test_behind_a_load_balancer_the_client_keeps_using_its_address(tmp_path, name):
    """Symptoms: the status was never refreshed. After one failure, a lease ended while all blocked nodes were tried."""
    with Cluster(tmp_path, *[["--advertise", free_address()] for _ in range(3)]) as cluster:
        balancer = cluster.addresses[0]
        with Client([balancer], TIMEOUT, status_interval=0.05) as client:
            first = client.status
            poll(lambda: client.status is not first)
            cluster.kill()
            assert [address == balancer for address in failed_addresses(client, name)] == [True, False] * 3


def test_a_reply_makes_an_ignored_address_usable_again(cluster, name):
    """Symptom: a load balancer was both preferred and ignored. A lease ended while all blocked nodes were tried."""
    with Client(cluster.addresses[:1], TIMEOUT) as client:
        client._ignored_until = dict.fromkeys(cluster.addresses, float("inf"))
        client.call("Get", lock_pb2.GetRequest(resource=name), deadline=float("inf"))
        assert client._usable([client._preferred])


def test_the_client_changes_to_its_second_load_balancer(tmp_path, name):
    """Symptom: it returned to the hung one after each blocked node, until its lease was over."""
    blocked = [["--advertise", free_address()] for _ in range(3)]
    with Cluster(tmp_path, ["--priority", 0, *blocked[0]], *blocked[1:]) as cluster:
        hung = cluster.follower()
        with Client([hung.address, cluster.addresses[-1]], TIMEOUT) as client:
            client._preferred = hung.address
            hung.hang()
            assert failed_addresses(client, name).count(hung.address) == 1


def test_the_client_learns_a_new_member(tmp_path):
    with Cluster(tmp_path, [], []) as cluster, Client(cluster.addresses, TIMEOUT, status_interval=0.05) as client:
        added = cluster.add_node()
        poll(lambda: added.address in [node.address for node in client.status.nodes])


def test_a_node_of_another_cluster_grants_no_lock(cluster, tmp_path, name, partition):
    with Cluster(tmp_path, []) as other, Client(other.addresses + cluster.addresses, TIMEOUT) as client:
        client.leaders[partition] = other.addresses[0]
        with client.lock(name, LONG, TIMEOUT):
            assert other.nodes[0].holder(name) is None
            assert cluster.nodes[0].holder(name)["owner"] == client.owner.decode()


def run_example(monkeypatch, cluster_id, addresses):
    """Runs the program of CLIENTS.md, and returns what it defines."""
    monkeypatch.setenv("KAPU_CLUSTER", cluster_id)
    monkeypatch.setenv("KAPU_ENDPOINTS", ",".join(addresses))
    exec(re.search(r"```python\n(.*?)```", (ROOT / "CLIENTS.md").read_text(), re.DOTALL)[1], defined := {})
    return defined


def test_the_example_skips_a_node_of_another_cluster(cluster, tmp_path, name, monkeypatch):
    """Symptom: with one outdated address in its list, the program failed in a third of its runs."""
    cluster_id = cluster.nodes[0].status()["cluster_id"]
    with Cluster(tmp_path, []) as other:
        example = run_example(monkeypatch, cluster_id, cluster.addresses)
        example["ENDPOINTS"] += other.addresses
        example["answered"][0] = other.addresses[0]
        with example["lock"](name, wait=TIMEOUT) as (token, _):
            assert cluster.nodes[0].holder(name)["fencing_token"] == token
        example["ENDPOINTS"][:] = [free_address(), *other.addresses]
        example["answered"][0] = other.addresses[0]
        with pytest.raises(grpc.RpcError) as late:
            example["call"]("Get", lock_pb2.GetRequest(resource=name), seconds=0)
        assert example["failure"](late.value) is None, "the other node may return, so the error is not final"
        with pytest.raises(grpc.RpcError) as refused:
            run_example(monkeypatch, cluster_id, other.addresses)
        assert example["failure"](refused.value) == "other-cluster"


def test_a_wait_outlasts_a_limit(tmp_path, threads):
    """Symptom: at a limit, a wait ended at once, with the same error as for invalid input."""
    with Cluster(tmp_path, ["--owner-locks-max", 1], partitions=1) as cluster, Client(cluster.addresses) as client:
        with client.lock("a", LONG, TIMEOUT):
            waiter = threads.submit(client.lock, "b", LONG, TIMEOUT)
            cluster.nodes[0].logs("--owner-locks-max")
            for timeout in 0, 1:
                with pytest.raises(Full, match="--owner-locks-max"):
                    client.lock("c", LONG, timeout)
        assert waiter.result().is_held()


def test_the_example_does_not_repeat_a_single_attempt_at_a_limit(tmp_path, monkeypatch):
    """Symptom: at a limit, a wait of 3 s lasted 30 s."""
    with Cluster(tmp_path, ["--state-bytes-max", "4KB"], partitions=1) as cluster:
        example = run_example(monkeypatch, cluster.nodes[0].status()["cluster_id"], cluster.addresses)
        request = lock_pb2.LockRequest(resource="a", owner=b"a", ttl_ms=1000, info="x" * 4096)
        with mock.patch.object(grpc, "insecure_channel", wraps=grpc.insecure_channel) as connect:
            with pytest.raises(grpc.RpcError) as refused:
                example["call"]("TryLock", request)
        assert (example["failure"](refused.value), connect.call_count) == ("full", 1)


def test_the_example_reads_the_clock_before_a_write(cluster, name, monkeypatch):
    """Symptom: after a pause of its process, it wrote before its thread had noticed the end of the lease."""
    example = run_example(monkeypatch, cluster.nodes[0].status()["cluster_id"], cluster.addresses)
    now = example["now"]
    with example["lock"](name, wait=TIMEOUT) as (_, is_held):
        assert is_held()
        example["now"] = lambda: now() + 30
        assert not is_held()


def test_the_example_waits_with_a_short_lease(cluster, name, monkeypatch):
    """Symptom: a waiter that was killed blocked the lock for its whole lease."""
    example = run_example(monkeypatch, cluster.nodes[0].status()["cluster_id"], cluster.addresses)
    call, leases = example["call"], set()

    def recording_call(method, request, *seconds):
        if method == "Lock":
            leases.add(request.ttl_ms)
        return call(method, request, *seconds)

    example["call"] = recording_call
    with example["lock"](name, ttl=600, wait=TIMEOUT):
        assert leases == {30_000}
        poll(lambda: cluster.nodes[0].holder(name)["expires_in_ms"] > 30_000)


@pytest.mark.parametrize("timeout", [None, TIMEOUT])
def test_a_long_call_is_told_to_wait_before_its_place_ends(follower, name, timeout):
    """Symptom: the waiter lost its place during the call, and the reply was BUSY."""
    follower.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
    with follower.channel() as channel:
        lock = lock_pb2_grpc.LockServiceStub(channel).Lock
        request = lock_pb2.LockRequest(resource=name, owner=b"b", ttl_ms=5_000, acquisition=1)
        call = poll(lambda: lock.future(request, timeout=timeout), lambda call: call.code() == grpc.StatusCode.OK)
        assert call.result().outcome == lock_pb2.OUTCOME_WAITING


def test_a_channel_with_a_list_of_addresses_uses_the_next_node_after_a_failure(cluster, name):
    """Symptom: each call failed with RST_STREAM, because the header :authority has the whole list."""
    with grpc.insecure_channel("ipv4:///" + ",".join(cluster.addresses)) as channel:
        get = lock_pb2_grpc.LockServiceStub(channel).Get

        def code(**options):
            return get.future(lock_pb2.GetRequest(resource=name), timeout=TIMEOUT, **options).code()

        # These headers replace the compressed :authority, so the client sends it again.
        for number in range(20):
            assert code(metadata=[("filler", f"{number:0500}")]) != grpc.StatusCode.INTERNAL
        cluster.nodes[0].kill()
        poll(code, lambda result: result == grpc.StatusCode.OK)
