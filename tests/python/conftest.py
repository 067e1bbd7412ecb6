"""Generated gRPC code, and the cluster that most tests share. Run the tests with ci/python."""

import os
import sys
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from grpc_tools import protoc

from nodes import PARTITIONS, ROOT, Cluster
from secure import SecureCluster


def pytest_configure(config):
    if "KAPU_BINARY" not in os.environ:
        raise pytest.UsageError("KAPU_BINARY is not set; run the tests with ci/python")
    os.environ["no_proxy"] = "127.0.0.1"
    os.environ.pop("KAPU_CLUSTER", None)
    generated = tempfile.TemporaryDirectory()
    config.add_cleanup(generated.cleanup)
    inputs = [f"-I{ROOT}/proto", f"-I{ROOT}/tests/python", "kahuna.proto"]
    inputs += [f"kapu/v1/{name}.proto" for name in ("lock", "cluster", "map")]
    inputs += [f"etcd/{name}.proto" for name in ("election", "kv", "lease", "lock")]
    outputs = [f"--python_out={generated.name}", f"--grpc_python_out={generated.name}"]
    assert protoc.main(["protoc", *inputs, *outputs]) == 0
    sys.path.insert(0, generated.name)


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("shared"), ["--priority", 0], [], []) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    """Three ready nodes. A test may leave them killed or hung."""
    shared_cluster.heal()
    return shared_cluster


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """Three nodes with TLS, which use both protocols between them."""
    flags = [["--priority", 0], ["--peer-protocol", "rest"], []]
    with SecureCluster(tmp_path_factory.mktemp("secure"), *flags) as cluster:
        yield cluster


@pytest.fixture
def follower(cluster):
    return cluster.follower()


@pytest.fixture
def name():
    """The name of a lock that no other test uses."""
    return uuid.uuid4().hex


@pytest.fixture
def partition(name):
    # This import needs the generated code.
    from kapu_client import partition_of

    return partition_of(name, PARTITIONS)


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(8)
    yield pool
    pool.shutdown(wait=False, cancel_futures=True)
