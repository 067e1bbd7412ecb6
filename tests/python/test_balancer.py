"""Three nodes behind HAProxy, with the configuration from OPERATIONS.md."""

import contextlib
import http.client
import json
import re
import shutil
import subprocess

import pytest
import requests

from nodes import LONG_MS, ROOT, TIMEOUT, free_address, poll

pytestmark = pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")


def configuration(cluster, address):
    documented = re.search(r"^listen kapu\n[^`]*", (ROOT / "OPERATIONS.md").read_text(), re.MULTILINE)[0]
    text = documented.replace("127.0.0.1:2080", address)
    text = text.replace("6e958e6be07b5f0d", cluster.nodes[0].status()["cluster_id"])
    *settings, server = text.splitlines()
    servers = [server.replace("node-1 127.0.0.1:2070", f"{node.number} {node.address}") for node in cluster.nodes]
    return "\n".join([*settings, *servers, ""])


def is_listening(url):
    with contextlib.suppress(requests.ConnectionError):
        return requests.get(f"{url}/livez", timeout=TIMEOUT).ok


@pytest.fixture
def url(cluster, tmp_path):
    address, file = free_address(), tmp_path / "haproxy.cfg"
    file.write_text(configuration(cluster, address))
    with subprocess.Popen(["haproxy", "-db", "-f", file]) as process:
        try:
            poll(lambda: is_listening(f"http://{address}"))
            yield f"http://{address}"
        finally:
            process.kill()


def test_a_waiter_that_disconnects_leaves_the_line(follower, url, name):
    """Symptom: HAProxy kept the call. A cancelled run of Terraform got its lock for 24 hours."""
    follower.post("/v1/lock", resource=name, owner="a", ttl_ms=LONG_MS)
    waiter = {"resource": name, "owner": "gone", "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
    host, port = url.removeprefix("http://").split(":")
    with contextlib.closing(http.client.HTTPConnection(host, port)) as connection:
        connection.request("POST", "/v1/lock", json.dumps(waiter))
        poll(lambda: follower.waiters(name))
    poll(lambda: not follower.waiters(name))


def test_a_stream_to_a_hung_node_ends(cluster, url, name):
    """Symptom: keep-alives of etcd stayed at the hung node, and their leases ended."""
    watch = {"params": {"resource": name}, "stream": True, "timeout": TIMEOUT}
    with requests.get(f"{url}/v1/watch", **watch) as stream:
        assert stream.ok
        for node in cluster.nodes:
            node.hang()
        with pytest.raises(requests.exceptions.ChunkedEncodingError):
            list(stream.iter_lines())


def test_calls_avoid_a_dead_node_before_its_health_check_fails(follower, url):
    """Symptom: each stop of a node failed a third of the calls for 5 s."""
    follower.kill()
    assert [requests.get(f"{url}/livez", timeout=TIMEOUT).status_code for _ in range(6)] == [200] * 6
