"""Each method of discovery, with real nodes. ci/discovery runs the tests that need a network of their own."""

import contextlib
import os
import shutil
import subprocess

import pytest
import requests

from nodes import Cluster, Node, free_address, kapu, poll, tls_options

own_network = pytest.mark.skipif("KAPU_OWN_NETWORK" not in os.environ, reason="ci/discovery runs this test")


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(list(map(str, command))) as process:
        try:
            yield process
        finally:
            process.kill()


def multicast(key):
    kapu("token", key)
    return f"multicast:239.255.20.70:{free_address().split(':')[1]}", ["--multicast-key-file", key]


def test_multicast_needs_the_key_and_the_name_and_never_founds(tmp_path):
    (group, key), (_, wrong_key) = multicast(tmp_path / "key"), multicast(tmp_path / "wrong")
    with Cluster(tmp_path, ["--announce", group, *key], []) as cluster:
        cases = [key, wrong_key, [*key, "--cluster", "other"]]
        member, *strangers = [cluster.start_newcomer(*flags, join=group) for flags in cases]
        member.logs("is a full member")
        for stranger in strangers:
            stranger.logs("another key or another cluster name")
        assert len(member.status()["nodes"]) == 3


def test_a_node_does_not_choose_between_two_clusters(tmp_path, cluster):
    with Cluster(tmp_path, [], []) as own:
        foreign = f"dns:localhost:{cluster.addresses[0].split(':')[1]}"
        node = own.start_newcomer(join=f"{foreign},{own.addresses[0]}")
        node.logs("several clusters are called kapu")
        cluster.nodes[0].kill()
        poll(node.is_ready)
        assert node.status()["cluster_id"] == own.nodes[0].status()["cluster_id"]


@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
def test_etcd_with_tls_is_a_registry(tmp_path):
    address, certs = free_address(), tmp_path / "certs"
    kapu("certs", "init", certs, "--nodes", "127.0.0.1")
    url, method, tls = f"https://{address}", f"etcd:{address}", ["--registry-tls-dir", certs / "admin"]
    etcd = ["etcd", "--data-dir", tmp_path / "etcd", "--listen-peer-urls", f"http://{free_address()}"]
    etcd += ["--listen-client-urls", url, "--advertise-client-urls", url, "--trusted-ca-file", certs / "ca.crt"]
    etcd += ["--cert-file", certs / "node-1/tls.crt", "--key-file", certs / "node-1/tls.key", "--client-cert-auth"]

    def keys():
        everything = {"key": "AA==", "range_end": "AA=="}
        return requests.post(f"{url}/v3/kv/range", json=everything, **tls_options(certs / "admin")).json()["kvs"]

    with Cluster(tmp_path, ["--announce", method, *tls], []) as cluster:
        node = cluster.start_newcomer(*tls, join=method)
        node.logs("Connection refused")
        with running(*etcd):
            node.logs("is a full member")
            both = poll(keys, lambda found: len(found) == 2)
            node.kill()
            # The other key is renewed, and never written again.
            assert poll(keys, lambda found: len(found) == 1)[0] in both
        # A member starts without the registry.
        cluster.heal()


@own_network
@pytest.mark.parametrize("kind", ["dns", "srv"])
def test_dns_is_asked_again_for_each_attempt(tmp_path, kind):
    with Cluster(tmp_path, [], []) as cluster:
        port = cluster.nodes[0].peer_address.split(":")[1]
        server = ["dnsmasq", "--no-daemon", "--no-resolv", "--conf-file=/dev/null", "--local=/example.org/"]
        server += ["--host-record=kapu.example.org,127.0.0.9", "--srv-host=_kapu._tcp.example.org,kapu.example.org,1"]
        with running(*server):
            method = {"dns": f"dns:kapu.example.org:{port}", "srv": "srv:_kapu._tcp.example.org"}[kind]
            node = cluster.start_newcomer(join=method)
            node.logs("Connection refused")
        records = ["--host-record=kapu.example.org,127.0.0.1", f"--srv-host=_kapu._tcp.example.org,kapu.example.org,{port}"]
        with running(*server, *records):
            node.logs("is a full member")


@own_network
def test_two_networks_found_no_cluster_until_they_are_one(tmp_path):
    def ip(line):
        subprocess.run(["ip", *line.split()], check=True)

    def status(side, host, code):
        command = ["ip", "netns", "exec", side, os.environ["KAPU_BINARY"], "status", "--endpoints", f"10.9.0.{host}:2070"]
        return poll(lambda: subprocess.run(command, capture_output=True, text=True), lambda ran: ran.returncode == code)

    (group, key), sides = multicast(tmp_path / "key"), {"east": [1, 2, 5], "west": [3, 4, 6]}
    peers = ",".join(f"{host}=10.9.0.{host}:2071" for host in range(1, 5))
    ip("link add switch up type bridge mcast_snooping 0")
    with contextlib.ExitStack() as stack:
        newcomers = []
        for side, hosts in sides.items():
            ip(f"netns add {side}")
            ip(f"link add {side} up type veth peer name wire netns {side}")
            ip(f"-n {side} link set lo up")
            ip(f"-n {side} link set wire up")
            for host in hosts:
                ip(f"-n {side} address add 10.9.0.{host}/24 dev wire")
                origin = ["--peers", peers, "--announce", group] if host < 5 else ["--join", group]
                node = Node(tmp_path, host, [*origin, *key, "--insecure", "--peer-listen", f"10.9.0.{host}:2071"])
                node.flags[node.flags.index(node.address)] = f"10.9.0.{host}:2070"
                node.start("ip", "netns", "exec", side)
                stack.callback(node.kill)
            newcomers.append(node)
        # Each half finds its own two founders.
        for node, (side, hosts) in zip(newcomers, sides.items()):
            node.logs("; ".join(f"10.9.0.{host}:2070: it belongs to no cluster yet" for host in hosts[:2]))
            status(side, hosts[0], code=1)
        for side in sides:
            ip(f"link set {side} master switch")
        for node in newcomers:
            node.logs("is a full member")
        for side, hosts in sides.items():
            page = status(side, hosts[2], code=0).stdout
            assert all(f"10.9.0.{host}:2070" in page for host in range(1, 7)), page
