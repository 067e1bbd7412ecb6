"""A small client for kapu, written from PROTOCOL.md alone.

    with Client(["10.0.0.1:2070", "10.0.0.2:2070", "10.0.0.3:2070"]) as client:
        with client.lock("orders/42", ttl=30, timeout=60) as hold:
            for item in items:
                if hold.is_held():
                    storage.write(item, fencing_token=hold.token)

`lock` raises Busy if the lock stays held, and Full if the cluster stays at one of its limits.
The end of the block raises Lost if the lock was lost.
All times are in seconds. Threads may share a client. It needs grpcio, xxhash, and the code that grpcio-tools generates
from lock.proto, cluster.proto and map.proto. For TLS, give it `credentials=grpc.ssl_channel_credentials(ca, key, crt)`.

Left out: pipelines, watches, sessions and shared locks. Each hold has a thread that sends `Extend`; a program with
thousands of holds needs `KeepAlive` instead.
"""

import contextlib
import itertools
import math
import os
import random
import secrets
import socket
import threading
import time

import grpc
import xxhash
from kapu.v1 import cluster_pb2, cluster_pb2_grpc, lock_pb2, lock_pb2_grpc

ATTEMPT_MIN, ATTEMPT_MAX = 0.25, 2
PAUSE_MIN, PAUSE_MAX = 0.005, 0.25
FULL_PAUSE_MAX = 1
IGNORE_TIME = 3
TTL_MIN, TTL_MAX = 0.1, 24 * 3600
# A waiter that hangs blocks the others for at most this time.
WAITING_TTL_MAX = 30
CHANNEL_OPTIONS = [
    # By default, gRPC waits up to two minutes before it connects to a restarted node.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # The timeout for a new connection. After it, calls to an address behind a firewall fail at once.
    ("grpc.min_reconnect_backoff_ms", 2000),
]


class Refused(Exception):
    """The request is invalid or not permitted, or a limit is reached."""


class Full(Refused):
    """A limit of the cluster is reached. A later request may succeed."""


class Busy(TimeoutError):
    """The lock was not free in time. The cluster has replied during the last two seconds of the wait."""


class Lost(Exception):
    """The lock was lost before the end of its `with` block, so another process may have worked at the same time."""


def now():
    """Reads a clock that goes on while the machine sleeps. On macOS, CLOCK_MONOTONIC does that."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def partition_of(name, partitions):
    return xxhash.xxh3_64_intdigest(name.encode()) % partitions


def certain_until(sent, reply):
    return sent + 0.99 * reply.expires_in_ms / 1000 - 0.001


def why_not_free(name, reply):
    if reply.outcome == lock_pb2.OUTCOME_PAUSED:
        return f"the cluster was recovered or restored, and grants no locks for {reply.expires_in_ms} ms"
    return f"{name!r} is held by {reply.owner.decode(errors='replace')} ({reply.info})"


def has_id(status, wanted):
    return wanted.lower() in (f"{id:016x}" for id in [status.cluster_id, *status.predecessors])


def choose_status(statuses, addresses, wanted):
    """The newest status of the cluster to use, or None. PROTOCOL.md has the rules, under "Choose the cluster"."""

    def votes(status):
        return sum(other.cluster_id in [status.cluster_id, *status.predecessors] for other in statuses)

    replaced = {id for status in statuses for id in status.predecessors}
    current = [status for status in statuses if status.cluster_id not in replaced]
    with_id = [status for status in current if has_id(status, wanted)]
    candidates = with_id or [status for status in current if votes(status) > len(addresses) / 2]
    best = max(candidates, key=lambda status: (votes(status), status.map_revision), default=None)
    is_tie = any(other.cluster_id != best.cluster_id and votes(other) == votes(best) for other in candidates)
    return None if is_tie else best


class Client:
    """The connections to the cluster that more than half of `addresses` belong to.

    `cluster` is the expected name or id. The default is the variable KAPU_CLUSTER. With the id, no majority is needed:
    one node that reports it is enough.
    """

    def __init__(self, addresses, timeout=10, status_interval=10, credentials=None, cluster=None):
        addresses = addresses.split(",") if isinstance(addresses, str) else addresses
        addresses = [address.strip().removeprefix("http://").rstrip("/") for address in addresses]
        self._credentials = credentials
        self.owner = secrets.token_hex(16).encode()
        self.leaders = {}
        self._configured = list(dict.fromkeys(filter(None, addresses)))
        self._timeout = timeout
        self._channels = {}
        self._ignored_until = {}
        # The configured addresses, and those that have replied. A firewall may block all others.
        self._reachable = set(self._configured)
        self._preferred = None
        self._turn = itertools.count()
        self._closed = threading.Event()
        self.status = self._find_cluster(cluster or os.environ.get("KAPU_CLUSTER", ""))
        threading.Thread(target=self._learn_members, args=[status_interval], daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Stops all retries and renewals. Locks that are still held end with their leases."""
        self._closed.set()

    def lock(self, name, ttl, timeout, info=None):
        """Waits in line, and returns the hold. Raises Busy, Full or Refused; TimeoutError if no node replies.

        With timeout=None, it waits forever; with timeout=0, not at all. Any other wait takes up to `timeout` or 0.25
        seconds, whichever is longer. Others see `info` beside the holder; by default, it names the host and the
        process. After an error, a request without a reply may still get the lock.
        The client unlocks it in the background. If the client is closed first, the lock is blocked for up to `ttl`.
        """
        # While this call waits, the node sees only a shorter lease.
        if not TTL_MIN <= ttl <= TTL_MAX:
            raise Refused(f"the ttl is {ttl} seconds; give {TTL_MIN} to {TTL_MAX}")
        timeout = math.inf if timeout is None else timeout
        waits = timeout > 0
        method, first_ttl = ("Lock", min(ttl, WAITING_TTL_MAX)) if waits else ("TryLock", ttl)
        # A shorter wait could end before a healthy node has replied.
        deadline = now() + (max(timeout, ATTEMPT_MIN) if waits else self._timeout)
        acquisition = {"resource": name, "owner": self.owner, "acquisition": 1 + secrets.randbits(63)}
        info = f"{socket.gethostname()}, pid {os.getpid()}" if info is None else info
        request = lock_pb2.LockRequest(**acquisition, ttl_ms=round(first_ttl * 1000), info=info)
        refusal, refused_at = None, -math.inf
        try:
            while True:
                try:
                    sent, reply = self.call(method, request, deadline, attempt_max=min(ATTEMPT_MAX, ttl / 3))
                except Full as error:
                    if not waits:
                        raise
                    refusal, refused_at = error, now()
                    self._closed.wait(min(random.uniform(PAUSE_MAX, FULL_PAUSE_MAX), deadline - now()))
                    continue
                except TimeoutError as error:
                    # The last attempt often has too little time even for a healthy node.
                    if now() < refused_at + ATTEMPT_MAX:
                        raise refusal from error
                    raise TimeoutError(f"{error}. Owner {self.owner} may block the lock for {first_ttl} s") from None
                if reply.outcome == lock_pb2.OUTCOME_LOCKED and now() < certain_until(sent, reply):
                    return Hold(self, request, sent, reply, ttl)
                if reply.outcome != lock_pb2.OUTCOME_LOCKED:
                    refusal, refused_at = Busy(why_not_free(name, reply)), now()
                    if not waits:
                        raise refusal
                if reply.outcome != lock_pb2.OUTCOME_WAITING:
                    self._closed.wait(random.uniform(PAUSE_MIN, PAUSE_MAX))
        except BaseException:
            # The acquisition may have a place in line, or a grant whose reply was lost.
            self.unlock(lock_pb2.UnlockRequest(**acquisition), first_ttl)
            raise

    def unlock(self, request, ttl):
        """Sends the request until there is a reply, or the lease is over; after a timeout, in the background."""

        def send():
            with contextlib.suppress(TimeoutError, Refused):
                self.call("Unlock", request, deadline=now() + self._timeout + ttl)

        sender = threading.Thread(target=send, daemon=True)
        sender.start()
        sender.join(self._timeout)

    def call(self, method, request, deadline, attempt_max=ATTEMPT_MAX):
        """Repeats a request until it has an outcome. Returns the start of the successful attempt, and its reply."""
        partition, cause = partition_of(request.resource, len(self.status.partitions)), ""
        for timeout in self._attempts(deadline):
            address = self._choose_address(self.leaders.get(partition), self._preferred)
            send = getattr(lock_pb2_grpc.LockServiceStub(self._channel(address)), method)
            metadata = [("kapu-cluster", f"{self.status.cluster_id:016x}")]
            sent = now()
            try:
                reply, call = send.with_call(request, timeout=min(timeout, attempt_max), metadata=metadata)
            except grpc.RpcError as error:
                self._handle_failure(error, address, partition)
                cause = f"; {address}: {error.details()}"
            else:
                self._reachable.add(address)
                self._preferred, self._ignored_until[address] = address, 0
                self.leaders[partition] = dict(call.initial_metadata()).get("kapu-leader-address", address)
                return sent, reply
        raise TimeoutError(f"{method} of {request.resource!r} did not succeed in time{cause}")

    def _handle_failure(self, error, address, partition):
        failure = dict(error.trailing_metadata() or ()).get("kapu-failure")
        if failure == "full":
            raise Full(error.details()) from error
        if failure in ("invalid-input", "forbidden") or error.code() == grpc.StatusCode.OUT_OF_RANGE:
            raise Refused(error.details()) from error
        if failure not in ("overloaded", "expired"):
            self.leaders.pop(partition, None)
            if address == self._preferred:
                self._preferred = None
        # The id of the cluster is confirmed, so "other-cluster" means that this address is outdated.
        if failure in (None, "stopping", "other-cluster"):
            self._ignored_until[address] = now() + IGNORE_TIME
        # Trying all blocked addresses in a row could use up a lease.
        if failure is None and address not in self._reachable and not self._preferred:
            self._preferred = configured = random.choice(self._usable(self._configured) or self._configured)
            self._ignored_until[configured] = 0

    def _attempts(self, deadline):
        """Yields the timeout of each attempt, and pauses between the attempts."""
        pause = PAUSE_MIN
        while (left := deadline - now()) > 0 and not self._closed.is_set():
            yield min(max(left / 3, ATTEMPT_MIN), ATTEMPT_MAX, left)
            self._closed.wait(min(random.uniform(pause / 2, pause), deadline - now()))
            pause = min(2 * pause, PAUSE_MAX)

    def _usable(self, addresses):
        return [address for address in addresses if address and self._ignored_until.get(address, 0) < now()]

    def _choose_address(self, *preferred):
        members = [node.address for node in self.status.nodes]
        for group in (*([address] for address in preferred), members, self._configured):
            if usable := self._usable(group):
                return usable[next(self._turn) % len(usable)]
        return min(filter(None, members + self._configured), key=self._ignored_until.get)

    def _channel(self, address):
        if address not in self._channels and self._credentials:
            self._channels[address] = grpc.secure_channel(address, self._credentials, CHANNEL_OPTIONS)
        elif address not in self._channels:
            self._channels[address] = grpc.insecure_channel(address, CHANNEL_OPTIONS)
        return self._channels[address]

    def _statuses(self, addresses, timeout):
        """Returns the statuses of the nodes that have a cluster, and the errors. Both are by address."""
        stubs = {address: cluster_pb2_grpc.ClusterServiceStub(self._channel(address)) for address in addresses}
        request = cluster_pb2.StatusRequest()
        calls = {address: stub.Status.future(request, timeout=timeout) for address, stub in stubs.items()}
        errors = {address: call.details() for address, call in calls.items() if call.exception()}
        statuses = {address: call.result() for address, call in calls.items() if address not in errors}
        return {address: one for address, one in statuses.items() if one.cluster_id and one.partitions}, errors

    def _find_cluster(self, wanted):
        errors = {}
        for timeout in self._attempts(now() + self._timeout):
            statuses, errors = self._statuses(self._configured, timeout)
            if status := choose_status(statuses.values(), self._configured, wanted):
                if wanted not in ("", status.cluster) and not has_id(status, wanted):
                    found = f"{status.cluster} ({status.cluster_id:016x})"
                    raise Refused(f"{self._configured} belong to the cluster {found}, and not to {wanted}")
                self._preferred = next(address for address, one in statuses.items() if one is status)
                return status
        if len(errors) == len(self._configured):
            raise TimeoutError(f"each address has failed: {errors}")
        raise TimeoutError(
            f"no majority of {self._configured} names the same cluster; check these addresses, or give the current id "
            f"of the cluster. The errors: {errors}"
        )

    def _learn_members(self, interval):
        while not self._closed.wait(interval):
            statuses, _ = self._statuses({self._choose_address(), random.choice(self._configured)}, ATTEMPT_MAX)
            for status in statuses.values():
                known = self.status
                is_current = status.cluster_id == known.cluster_id and status.map_revision >= known.map_revision
                if is_current or known.cluster_id in status.predecessors:
                    self.status = status


class Hold:
    """A granted lock that renews its lease. The event `ended` is set when the lock is lost or released.

    The end of a `with` block raises Lost if the hold knows of a loss. It learns of a forced release only when it renews
    the lease.
    """

    def __init__(self, client, request, sent, reply, ttl):
        self.token = reply.fencing_token
        self.ended = threading.Event()
        self._client, self._ttl = client, ttl
        self._identity = {"resource": request.resource, "owner": request.owner, "fencing_token": self.token}
        self._certain_until = certain_until(sent, reply)
        self._mutex = threading.RLock()
        self._is_released = False
        # After a wait with a shorter lease, the first renewal is due at once.
        due = sent if request.ttl_ms < round(ttl * 1000) else self._renewal_time(sent)
        threading.Thread(target=self._renew, args=[due], daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        is_lost = not self._is_released and not self.is_held()
        self.release()
        if is_lost and not error:
            raise Lost(f"{self._identity['resource']!r} with the token {self.token} was lost before the work ended")

    def is_held(self):
        """Returns whether the lock is certainly held now. After False, the result is never True again."""
        with self._mutex:
            if now() >= self._certain_until:
                self.ended.set()
            return not self.ended.is_set()

    def release(self):
        self._is_released = True
        self.ended.set()
        self._client.unlock(lock_pb2.UnlockRequest(**self._identity), self._ttl)

    def _renewal_time(self, sent):
        return sent + (self._certain_until - sent) / 3

    def _renew(self, due):
        request = lock_pb2.ExtendRequest(**self._identity, ttl_ms=round(self._ttl * 1000))
        with contextlib.suppress(TimeoutError, Refused):
            while not self.ended.wait(due - now()):
                sent, reply = self._client.call("Extend", request, self._certain_until)
                with self._mutex:
                    if reply.outcome != lock_pb2.OUTCOME_EXTENDED or not self.is_held():
                        break
                    self._certain_until = certain_until(sent, reply)
                due = self._renewal_time(sent)
        self.ended.set()
