"""Each alert fires for the series of a fault, and none fires without the fault. `promtool` simulates the time."""

import json
import os
import re
import subprocess

import pytest

from nodes import kapu

GIB, DAY = 2**30, 86400
# For each alert: the minute at which it must fire, and its series. Each series is a pair (healthy values, faulty
# values). Values are a constant, or `start+step` with a step for each minute. `None` means that the series is missing.
CASES = {
    "ClusterDown": (2, {"up": (1, 0), "kapu_ready": (1, None)}),
    "NoLeader": (2, {"kapu_leaderless_partitions": (0, 1)}),
    "SeveralClusters": (1, {'kapu_node_info cluster_id="a"': (1, 1), 'kapu_node_info cluster_id="b"': (None, 1)}),
    "ClusterIdChanged": (1, {'kapu_node_info cluster_id="a"': (1, 1), 'kapu_node_info cluster_id="b"': (None, 1)}),
    "SecondClusterFound": (1, {'kapu_node_warning topic="second_cluster"': (0, 1)}),
    "DataDirectoryLost": (1, {'kapu_node_warning topic="data_directory"': (0, 1)}),
    "DiskHangs": (1, {"kapu_disk_hangs": (0, 1)}),
    "Paused": (2, {"kapu_pause_remaining_seconds": (0, 60)}),
    "NodeDown": (3, {'kapu_peer_up peer="2"': (0, 0), 'kapu_peer_draining peer="2"': (1, 0)}),
    "LinkDown": (6, {'kapu_peer_up peer="2"': (1, 0), 'kapu_peer_up peer="2" pod="other"': (1, 1)}),
    "NodeNotScraped": (11, {"up": (1, 0), "kapu_ready": (1, 1)}),
    "TooFewReplicas": (11, {"kapu_degraded_partitions": (0, 1)}),
    "NodeLags": (11, {'kapu_peer_lag_entries peer="2"': (9000, 11000), 'kapu_peer_up peer="2"': (1, 1)}),
    "NodeDoesNotCatchUp": (11, {"kapu_lagging_partitions": (0, 1)}),
    "LeadersChangeOften": (32, {"kapu_leader_changes_total": (9, "0+1")}),
    "RequestsFail": (
        7,
        {'kapu_requests_total outcome="ok"': ("0+1000", "0+1000"), 'kapu_requests_total outcome="unknown"': ("0+5", "0+20")},
    ),
    "LimitReached": (3, {'kapu_requests_total outcome="full"': (9, "0+1")}),
    "SlowDisk": (
        12,
        {
            'kapu_log_write_duration_seconds_bucket le="0.05"': ("0+100", "0+90"),
            'kapu_log_write_duration_seconds_bucket le="0.5"': ("0+100", "0+100"),
            'kapu_log_write_duration_seconds_bucket le="+Inf"': ("0+100", "0+100"),
        },
    ),
    "DiskAlmostFull": (2, {"kapu_disk_free_bytes": (2 * GIB, GIB // 2)}),
    "LockMemoryAlmostFull": (6, {"kapu_state_bytes": (70, 90), "kapu_state_max_bytes": (100, 100)}),
    "ManyConnections": (6, {"process_open_fds": (50000, 60000), "process_max_fds": (10**6, 10**6), "kapu_ready": (1, 1)}),
    "ManyStreams": (6, {"kapu_open_streams": (40, 60), "kapu_max_streams": (100, 100)}),
    "StreamsRefused": (3, {"kapu_refused_streams_total": (9, "0+1")}),
    "UnreadReplies": (3, {"kapu_unread_disconnects_total": (9, "0+1")}),
    "UnfinishedRequests": (3, {"kapu_unfinished_disconnects_total": (9, "0+1")}),
    "CertificateEndsSoon": (
        6,
        {"kapu_certificate_expiry_timestamp_seconds": (4 * DAY, 2 * DAY), 'kapu_node_warning topic="certificate_ends"': (1, 1)},
    ),
    "SecurityFiles": (11, {'kapu_node_warning topic="audit_log"': (0, 1)}),
    "ClocksDiffer": (16, {'kapu_peer_clock_ahead peer="2"': (0, 1)}),
    "UpgradeUnfinished": (1441, {"kapu_supported_feature_level": (2, 2), "kapu_feature_level": (2, 1)}),
}


def scenario(alert, is_faulty):
    minute, pairs = CASES[alert]
    series = []
    for name, pair in pairs.items():
        (metric, *labels), values = name.split(" "), pair[is_faulty]
        labels = ",".join(['job="kapu"', 'instance="a"', *labels])
        if values is not None:
            series.append({"series": f"{metric}{{{labels}}}", "values": f"{values}x{minute}"})
    only = f'alertname="Kapu{alert}",' if is_faulty else ""
    check = {"expr": f'count(ALERTS{{{only}alertstate="firing"}})', "eval_time": f"{minute}m"}
    check["exp_samples"] = [{"labels": "{}", "value": 1}] if is_faulty else []
    return {"name": alert, "interval": "1m", "input_series": series, "promql_expr_test": [check]}


def test_each_alert_has_a_case():
    assert re.findall(r"alert: Kapu(\w+)", kapu("print", "alerts")) == list(CASES)


@pytest.mark.skipif("KAPU_MONITORING" not in os.environ, reason="ci/monitoring runs it")
def test_each_alert_fires_only_with_its_fault(tmp_path):
    rules, tests = tmp_path / "rules.yaml", tmp_path / "tests.yaml"
    rules.write_text(kapu("print", "alerts"))
    scenarios = [scenario(alert, is_faulty) for alert in CASES for is_faulty in (False, True)]
    tests.write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": scenarios}))
    subprocess.run(["promtool", "test", "rules", tests], check=True)
