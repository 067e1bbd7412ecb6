"""One request, followed through the client, a forwarding node, the leader and the followers."""

import os

import grpc
import pytest

from nodes import LONG_MS, Cluster, kapu, poll

pytestmark = pytest.mark.skipif("KAPU_MONITORING" not in os.environ, reason="ci/monitoring runs it")
CLIENT, SERVER = 3, 2


@pytest.fixture
def spans(threads, monkeypatch):
    """What a collector has received: the process and the span."""
    from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

    received = []

    class Collector:
        def Export(self, request, _):
            for batch in request.resource_spans:
                process = attributes(batch.resource).get("service.instance.id", "client")
                received.extend((process, span) for scope in batch.scope_spans for span in scope.spans)
            return trace_service_pb2.ExportTraceServiceResponse()

    server = grpc.server(threads)
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Collector(), server)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "50")
    server.start()
    yield received
    server.stop(None)


def attributes(message):
    return {item.key: item.value.string_value for item in message.attributes}


def follow(spans, cluster):
    """Waits until all nodes have applied one command. Returns the way from there back to the root."""
    applied = poll(lambda: [pair for pair in spans if pair[1].name == "apply"], lambda found: len(found) == 3)
    assert {process for process, _ in applied} == set(cluster.addresses)
    assert sorted(attributes(span)["kapu.role"] for _, span in applied) == ["follower", "follower", "leader"]
    (parent,), way = {span.parent_span_id for _, span in applied}, []
    while parent not in (b"", b"\x22" * 8):
        ((process, span),) = poll(lambda: [pair for pair in spans if pair[1].span_id == parent])
        assert span.trace_id == applied[0][1].trace_id
        way.append((process, span.name, span.kind))
        parent = span.parent_span_id
    spans.clear()
    return way


def test_a_request_can_be_followed(spans, tmp_path):
    with Cluster(tmp_path, ["--priority", 0], ["--priority", 2], [], partitions=1) as cluster:
        node, (follower, leader, _) = cluster.nodes[0], cluster.addresses
        poll(lambda: node.status()["leaders"] == [2] and "kapu_feature_level 2" in node.get("/metrics").text)
        node.post("/v1/lock", resource="not traced", owner="x", ttl_ms=LONG_MS)
        kapu("try-lock", "a", "--owner", "x", "--endpoints", leader)
        assert follow(spans, cluster) == [(leader, "try_lock", SERVER), ("client", "try_lock", CLIENT), ("client", "kapu", 1)]
        headers = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
        node.send("POST", "/v1/unlock", json={"resource": "a", "owner": "x"}, headers=headers)
        assert follow(spans, cluster) == [(leader, "unlock", SERVER), (follower, "unlock", CLIENT), (follower, "unlock", SERVER)]
