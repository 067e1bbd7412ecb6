"""Health checks and reflection. test_no_majority.py checks a node that is not ready."""

import re

import grpc
import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from nodes import PARTITIONS, TIMEOUT, Cluster, free_address, kapu, poll
from secure import SecureCluster


def test_a_follower_is_live_and_ready(follower):
    assert follower.get("/livez").status_code == 200
    assert follower.get("/readyz").status_code == 200
    request, serving = health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse.SERVING
    with follower.channel() as channel:
        health = health_pb2_grpc.HealthStub(channel)
        poll(lambda: health.Check(request, timeout=TIMEOUT).status == serving)
        assert any(reply.status == serving for reply in health.Watch(request, timeout=TIMEOUT))


def test_the_health_of_an_unknown_service_is_not_found(follower):
    with follower.channel() as channel, pytest.raises(grpc.RpcError) as error:
        health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(service="unknown"), timeout=TIMEOUT)
    assert error.value.code() == grpc.StatusCode.NOT_FOUND


def test_reflection_describes_each_service(follower):
    with follower.channel() as channel:
        database = ProtoReflectionDescriptorDatabase(channel)
        services = set(database.get_services())
        assert services >= {"kapu.v1.LockService", "kapu.v1.ClusterService", "Locker", "grpc.health.v1.Health"}
        pool = DescriptorPool(database)
        for service in services:
            assert pool.FindServiceByName(service).methods


def test_reflection_can_be_disabled(tmp_path):
    with Cluster(tmp_path, ["--reflection", "false"]) as cluster, cluster.nodes[0].channel() as channel:
        with pytest.raises(grpc.RpcError) as error:
            ProtoReflectionDescriptorDatabase(channel).get_services()
    assert error.value.code() == grpc.StatusCode.UNIMPLEMENTED


def test_the_check_names_nodes_whose_addresses_are_not_known_yet(tmp_path):
    """Symptom: before the founding, it listed empty addresses."""
    cluster = Cluster(tmp_path, [], [], [])
    first = cluster.nodes[0]
    try:
        first.start()
        output = poll(lambda: kapu("status", "--check", "--endpoints", first.address, code=None), lambda text: "check failed" in text)
        assert f"{first.address}, node 2, node 3." in output
    finally:
        cluster.kill()


def test_the_status_finds_leaders_that_it_cannot_reach(tmp_path):
    """Symptom: behind a load balancer, it reported a lost majority, and named `kapu recover`."""
    unreachable = [["--advertise", free_address()] for _ in range(2)]
    with Cluster(tmp_path, ["--priority", 0], *unreachable) as cluster:
        status = ["status", "--endpoints", cluster.follower().address]
        output = poll(lambda: kapu(*status, code=None), lambda text: "4 of 4 partitions" in text)
        assert "reaches node 2, 3 only through another node" in output
        assert output.count("up, but not reachable from here") == 2
        kapu(*status, "--check", code=1)
        # Symptom: the replicas of these nodes were missing, so the table showed no leader.
        poll(lambda: kapu(*status, "--replicas", code=None), lambda text: text.count(" leader  ") == PARTITIONS + 1)


def test_the_status_finds_a_follower_that_it_cannot_reach(tmp_path):
    """Symptom: it looked like a dead node while all leaders replied."""
    with Cluster(tmp_path, [], ["--priority", 0, "--advertise", free_address()]) as cluster:
        status = ["status", "--endpoints", cluster.nodes[0].address]
        poll(lambda: kapu(*status, "--replicas", code=None), lambda text: text.count("  1     leader  ") == PARTITIONS + 1)
        assert "up, but not reachable from here" in kapu(*status)


def test_the_status_fails_if_the_address_of_a_leader_belongs_to_another_cluster(tmp_path):
    (tmp_path / "other").mkdir()
    other = Cluster(tmp_path / "other", [])
    # The other cluster starts last, because a new node checks its address.
    with Cluster(tmp_path, ["--priority", 0], ["--advertise", other.addresses[0]]) as cluster, other:
        assert "belongs to another cluster" in kapu("status", "--endpoints", cluster.follower().address, code=1)


def test_a_status_through_another_node_has_the_warnings_of_its_node(tmp_path):
    """Symptom: it had none, also on the web page, and the nodes seemed to differ in their files."""
    with SecureCluster(tmp_path, ["--priority", 0], ["--advertise", free_address()]) as cluster:
        first, hidden = cluster.follower(), cluster.nodes[1]
        (hidden.tls_dir / "ca.crl").write_text("damaged")
        output = poll(lambda: cluster.admin.run(first, "status", code=None), lambda text: "node 2: " in text)
        assert "differ in their" not in output


def test_the_check_fails_if_one_node_has_a_much_longer_election_timeout(tmp_path):
    """Symptom: all looked well, until another node failed, and its partitions had no leader for 46 s."""
    with Cluster(tmp_path, ["--election-timeout", "900ms"], []) as cluster:
        output = kapu("status", "--check", "--endpoints", cluster.addresses[0], code=1)
        assert "--election-timeout is 900ms at node 1, but 400ms at node 2" in output
        output = kapu("status", "--check", "--output=json", "--endpoints", cluster.addresses[0], code=1)
        assert re.search(r'"problems": ?\[[^]]*"--election-timeout is 900ms', output)
