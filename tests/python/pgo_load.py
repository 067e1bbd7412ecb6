"""The load that ci/pgo records for the compiler. ci/test does not run it.

If this load does not run a function, the compiler makes that function small instead of fast.
"""

import contextlib

import kahuna_pb2 as kahuna
import pytest
import requests
from etcd import lease_pb2, lease_pb2_grpc, lock_pb2, lock_pb2_grpc

from kahuna_client import GrpcLocker, HttpLocker
from nodes import LONG_MS, TIMEOUT, Cluster, kapu
from secure import SecureCluster

BENCHMARKS = [
    ["--workers", 1],
    ["--workers", 64],
    ["--workers", 1024],
    ["--clients", 64],
    ["--contend", 4, "--ttl", "30s"],
]
# Cycles of lock and unlock per client thread.
CYCLES = 1000


@contextlib.contextmanager
def recording(cluster):
    """Runs a cluster, and then stops it with SIGTERM: a node that is killed writes no profile."""
    with cluster:
        yield cluster
        for node in cluster.nodes:
            node.process.terminate()
        for node in cluster.nodes:
            assert node.process.wait(TIMEOUT) == 0, node.log.read_text()


def run(cluster, *arguments):
    kapu("--endpoints", ",".join(cluster.addresses), *arguments)


@pytest.mark.parametrize("partitions", [1, 16, 256])
def test_pipelines(tmp_path, partitions):
    with recording(Cluster(tmp_path, [], [], [], partitions=partitions)) as cluster:
        for flags in BENCHMARKS:
            run(cluster, "bench", "--seconds", 2, *flags)


def test_pipelines_with_tls_and_an_audit_log(tmp_path):
    with recording(SecureCluster(tmp_path, [], [], [])) as cluster:
        for flags in BENCHMARKS:
            run(cluster, "bench", "--seconds", 2, "--tls-dir", cluster.admin.folder, *flags)


@pytest.mark.parametrize("flags", [["--peer-protocol", "rest"], ["--log-engine", "redb"]], ids=["rest", "redb"])
def test_other_settings(tmp_path, flags):
    with recording(Cluster(tmp_path, flags, flags, flags)) as cluster:
        run(cluster, "bench", "--seconds", 2)


def test_many_locks_and_a_restart(tmp_path):
    with recording(Cluster(tmp_path, [], [], [])) as cluster:
        run(cluster, "bench", "--keep", 10_000, "--ttl", "10s", "--seconds", 5)
        run(cluster, "bench", "--hold", 100_000, "--ttl", "1h")
    with recording(cluster):
        run(cluster, "list")
        run(cluster, "backup", tmp_path / "backup")


def use_rest(node, name):
    hold = {"resource": name, "owner": "a"}
    released = 0
    # node.post would open a connection for each call.
    with requests.Session() as session:
        for _ in range(CYCLES):
            session.post(f"{node.url}/v1/lock", json=hold | {"ttl_ms": LONG_MS}, timeout=TIMEOUT)
            released += session.post(f"{node.url}/v1/unlock", json=hold, timeout=TIMEOUT).ok
    # Some calls fail if a leader changes.
    assert released > CYCLES / 2


def use_etcd(node, name):
    with node.channel() as channel:
        leases, locks = lease_pb2_grpc.LeaseStub(channel), lock_pb2_grpc.LockStub(channel)
        lease = leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600), timeout=TIMEOUT).ID
        for _ in range(CYCLES):
            key = locks.Lock(lock_pb2.LockRequest(name=name.encode(), lease=lease), timeout=TIMEOUT).key
            locks.Unlock(lock_pb2.UnlockRequest(key=key), timeout=TIMEOUT)


def use_kahuna(node, name):
    hold = {"Resource": name, "Owner": b"a"}
    lock = kahuna.BatchClientLockRequest(Type=kahuna.TRY_LOCK, TryLock=hold | {"ExpiresMs": LONG_MS})
    unlock = kahuna.BatchClientLockRequest(Type=kahuna.UNLOCK, Unlock=hold)
    replies = GrpcLocker(node).batch([lock, unlock] * CYCLES)
    assert any(reply.Unlock.Type == kahuna.UNLOCKED for reply in replies)
    # These open a connection for each call.
    for locker in [GrpcLocker(node), HttpLocker(node)] * (CYCLES // 10):
        assert locker.lock(name, b"a").Type == kahuna.LOCKED
        locker.unlock(name, b"a")


@pytest.mark.parametrize("use", [use_rest, use_etcd, use_kahuna])
def test_other_protocols(tmp_path, threads, use):
    with recording(Cluster(tmp_path, [], [], [])) as cluster:
        clients = [threads.submit(use, node, f"lock-{number}") for number, node in enumerate(cluster.nodes * 2)]
        for client in clients:
            client.result()
