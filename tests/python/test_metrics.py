"""The metrics of real nodes, and the dashboard and the alerts that use them."""

import json
import os
import re
import subprocess

import grpc
import pytest
import requests
from grpc_health.v1 import health_pb2, health_pb2_grpc
from kapu.v1 import lock_pb2, lock_pb2_grpc

from nodes import LONG_MS, TIMEOUT, Cluster, free_address, kapu, poll
from secure import SecureCluster

NAME = r"\b(?:kapu|process)_\w+"


def scrape(node):
    """The value of each series."""
    lines = [line.rsplit(" ", 1) for line in node.get("/metrics").text.splitlines() if not line.startswith("#")]
    return {series: float(value) for series, value in lines}


def total(cluster, series):
    return sum(scrape(node)[series] for node in cluster.nodes)


def dashboard_queries():
    return [target["expr"] for panel in json.loads(kapu("print", "grafana"))["panels"] for target in panel["targets"]]


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    """Node 2 leads, and no other test changes its counts."""
    flags = [["--priority", priority, "--election-timeout", "1s"] for priority in (0, 2, 0)]
    with SecureCluster(tmp_path_factory.mktemp("metrics"), *flags) as cluster:
        poll(lambda: set(cluster.nodes[0].status()["leaders"]) == {2})
        yield cluster


def test_each_event_counts_once_in_the_cluster(own, name, threads):
    node = own.nodes[0]
    token = node.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS).json()["fencing_token"]
    node.post("/v1/lock", resource=name, owner="b", ttl_ms=LONG_MS)
    for outcome in "ok", "busy":
        assert total(own, f'kapu_requests_total{{kind="try_lock",outcome="{outcome}"}}') == 1
    waiter = threads.submit(node.post, "/v1/lock", resource=name, owner="c", ttl_ms=LONG_MS, wait_ms=LONG_MS)
    poll(lambda: total(own, "kapu_waiters") == 1)
    node.post("/v1/force-release", resource=name, fencing_token=token)
    assert waiter.result(TIMEOUT).ok
    node.post("/v1/lock", resource="short", owner="d", ttl_ms=1)
    expected = {
        "kapu_grants_total": 3,
        "kapu_expiries_total": 1,
        "kapu_forced_releases_total": 1,
        "kapu_hand_over_duration_seconds_count": 1,
        "kapu_holds": 1,
        "kapu_waiters": 0,
        "kapu_queued_requests": 0,
        "kapu_queued_log_writes": 0,
        "kapu_degraded_partitions": 0,
        "kapu_lagging_partitions": 0,
        'kapu_request_duration_seconds_count{kind="force_release"}': 1,
    }
    poll(lambda: {series: total(own, series) for series in expected}, lambda found: found == expected)
    for series in "commit_duration_seconds_sum", "log_write_duration_seconds_sum", "leader_changes_total":
        assert total(own, f"kapu_{series}") > 0
    assert name not in own.nodes[1].get("/metrics").text


def test_a_stream_counts_until_it_is_cancelled_or_its_connection_ends(own):
    node = own.nodes[0]
    with own.with_certificate("watcher").channel(node.address) as channel:
        streams = [health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest()) for _ in range(3)]
        poll(lambda: scrape(node)["kapu_open_streams"] == 3)
        streams[0].cancel()
        poll(lambda: scrape(node)["kapu_open_streams"] == 2)
    poll(lambda: scrape(node)["kapu_open_streams"] == 0)


def test_streams_above_the_configured_limit_are_refused_counted_and_logged_once(tmp_path):
    with Cluster(tmp_path, ["--streams-max", "19"]) as cluster, cluster.nodes[0].channel() as channel:
        node, streams = cluster.nodes[0], []

        def open_stream():
            streams.append(health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest()))
            next(streams[-1])

        for _ in range(10):
            open_stream()
        for _ in range(2):
            with pytest.raises(grpc.RpcError, match="it has 10, .* room for 9 more.* --streams-max, which is 19"):
                open_stream()
        assert [scrape(node)[name] for name in ("kapu_max_streams", "kapu_refused_streams_total")] == [19, 2]
        log = poll(node.log.read_text, lambda log: "refusing a new stream" in log)
        assert log.count("127.0.0.1 has the most: 10.") == 2, "one for more than half, one for the refusals"


def test_the_dashboard_and_the_alerts_use_what_a_node_exports(own):
    exported, rules = scrape(own.nodes[0]), re.findall(r"expr: (.*)", kapu("print", "alerts"))
    assert rules
    for query in dashboard_queries() + rules:
        labels = 'job="" instance=""'
        for metric in re.findall(NAME, query):
            series = [series for series in exported if series.split("{")[0] == metric]
            assert series, query
            labels += "".join(series)
        for group in re.findall(r"(?:by|on) \((.*?)\)", query):
            assert all(f"{label}=" in labels for label in group.split(", ")), query
        for label, values in re.findall(r'(\w+)[=!]~?"([\w|]+)"', query):
            assert all(f'{label}="{value}"' in labels for value in values.split("|")), query


def test_metrics_can_be_disabled(tmp_path):
    with Cluster(tmp_path, ["--metrics", "false"]) as cluster:
        assert cluster.nodes[0].get("/metrics").status_code == 404


@pytest.mark.skipif("KAPU_MONITORING" not in os.environ, reason="ci/monitoring runs it")
def test_prometheus_answers_all_queries_and_raises_alerts(own, tmp_path, request):
    rules, config, address = tmp_path / "rules.yaml", tmp_path / "config.yaml", free_address()
    rules.write_text(kapu("print", "alerts"))
    subprocess.run(["promtool", "check", "rules", rules], check=True)
    user = own.with_certificate("prometheus").folder
    job = {"job_name": "locks", "scheme": "https", "static_configs": [{"targets": own.addresses}]}
    job["tls_config"] = {"ca_file": f"{user}/ca.crt", "cert_file": f"{user}/tls.crt", "key_file": f"{user}/tls.key"}
    intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config.write_text(json.dumps({"global": intervals, "rule_files": [str(rules)], "scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address={address}"]
    request.addfinalizer(subprocess.Popen(["prometheus", *flags]).kill)

    def ask(query):
        query = query.replace("$job", "locks").replace("$instance", ".*").replace("$__rate_interval", "1m")
        try:
            reply = requests.get(f"http://{address}/api/v1/query", {"query": query}, timeout=TIMEOUT)
        except requests.ConnectionError:
            return []
        return reply.json()["data"]["result"] if reply.ok else []

    def alerts():
        # These two depend on the machine, and on the start of the cluster.
        return {found["metric"]["alertname"][4:] for found in ask("ALERTS")} - {"SlowDisk", "LeadersChangeOften"}

    poll(lambda: [query for query in dashboard_queries() if not ask(query)], lambda unanswered: not unanswered)
    poll(alerts, lambda found: not found)
    one_down = {"NodeDown", "NodeNotScraped", "TooFewReplicas"}
    for node, expected in zip(own.nodes, [one_down, one_down | {"NoLeader"}, {"ClusterDown"}]):
        node.kill()
        poll(alerts, lambda found: found == expected)


def test_a_waiter_that_a_full_pipeline_refuses_is_counted(tmp_path):
    limit = 16 * 1024
    with Cluster(tmp_path, []) as cluster, cluster.nodes[0].channel() as channel:
        cluster.nodes[0].post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS)
        waits = (
            lock_pb2.PipelineRequest(id=number, lock={"resource": "a", "owner": b"%d" % number, "ttl_ms": LONG_MS})
            for number in range(limit + 1)
        )
        replies = lock_pb2_grpc.LockServiceStub(channel).Pipeline(waits, timeout=TIMEOUT)
        assert next(replies).id == limit
        assert total(cluster, 'kapu_requests_total{kind="lock",outcome="overloaded"}') == 1
