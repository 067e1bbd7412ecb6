"""Host names with slow DNS, or with several addresses. The tests run in a network of their own, with a name server."""

import fcntl
import os
import socket
import struct
import subprocess
import sys
import threading
import time

import pytest

from nodes import Cluster, free_address, kapu
from relay import Relay
from secure import SecureCluster

IS_INSIDE = "KAPU_OWN_NAME_SERVER" in os.environ
OWN_NETWORK = ["unshare", "--map-root-user", "--net", "--mount"]
# From netdevice(7).
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


class NameServer:
    """Answers each query for an IPv4 address with `addresses`, after `delay` seconds. The next `lost` queries get no answer."""

    def __init__(self):
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        fcntl.ioctl(self.socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        self.socket.bind(("127.0.0.1", 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            query = self.socket.recvfrom(512)
            if self.lost:
                self.lost -= 1
            else:
                threading.Thread(target=self.answer, args=query, daemon=True).start()

    def answer(self, query, client):
        time.sleep(self.delay)
        question = query[12 : query.index(0, 12) + 5]
        addresses = self.addresses if question.endswith(b"\0\1\0\1") else []
        records = [struct.pack(">3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in addresses]
        header = query[:2] + struct.pack(">5H", 0x8180, 1, len(records), 0, 0)
        self.socket.sendto(header + question + b"".join(records), client)


class SlowRelay(Relay):
    def pass_requests(self, *arguments):
        time.sleep(3.5)
        super().pass_requests(*arguments)


@pytest.fixture(scope="module")
def name_server(tmp_path_factory):
    # The mounts are private, so the files of this machine do not change.
    for name, text in {"resolv.conf": "nameserver 127.0.0.1\n", "nsswitch.conf": "hosts: dns\n"}.items():
        (file := tmp_path_factory.mktemp("etc") / name).write_text(text)
        subprocess.run(["mount", "--bind", file, f"/etc/{name}"], check=True)
    return NameServer()


@pytest.fixture
def dns(name_server):
    name_server.delay, name_server.lost, name_server.addresses = 0, 0, ["127.0.0.1"]
    return name_server


def by_name(addresses):
    return addresses.replace("127.0.0.1", "kapu.test")


def use_names(cluster, old="", new=""):
    """Also replaces the peer address `old`."""
    for node in cluster.nodes:
        peers = node.flags.index("--peers") + 1
        node.flags[peers] = by_name(node.flags[peers].replace(old, new))
        node.flags += ["--advertise", by_name(node.address)]


class TestInside:
    __test__ = IS_INSIDE

    def test_nodes_and_clients_connect_although_dns_is_slow(self, tmp_path, dns):
        """Symptom: with lookups of more than 2 s, no node connected to another again, and all locks were lost."""
        cluster, dns.delay = Cluster(tmp_path, [], []), 2.5
        use_names(cluster)
        with cluster:
            assert "waits for a slow DNS lookup" in cluster.nodes[0].log.read_text()
            endpoints = ["--endpoints", by_name(",".join(cluster.addresses))]
            kapu("lock", "a", *endpoints, "--timeout", "30s", "--", "true")
            assert "the DNS lookup of its name" in kapu("get", "a", *endpoints, "--timeout", "1s", code=69)

    # The second list makes the node ask for the status at a name, as it does for the names in SRV records.
    @pytest.mark.parametrize("join, delay", [("dns:{}", 12.5), ("{},dns:127.0.0.1:1", 2.5)])
    def test_a_node_joins_although_dns_is_slow(self, tmp_path, dns, monkeypatch, join, delay):
        monkeypatch.setenv("RES_OPTIONS", "timeout:30")
        cluster, dns.delay = Cluster(tmp_path, [], []), delay
        for node in cluster.nodes:
            node.flags += ["--advertise", by_name(node.address)]
        with cluster:
            cluster.start_newcomer(join=join.format(by_name(cluster.addresses[0]))).logs("is a full member")

    def test_a_member_repeats_a_lost_query_and_starts_without_dns(self, tmp_path, dns):
        with Cluster(tmp_path, [], []) as cluster:
            node = cluster.start_newcomer(join=f"dns:{by_name(cluster.addresses[0])}")
            node.logs("is a full member")
            # A lookup has two queries: for IPv4 and for IPv6.
            for dns.lost, is_found in [(2, True), (1000, False)]:
                node.kill()
                node.log.write_text("")
                node.start()
                node.logs("listening on")
                assert ("starts with the addresses in its data directory" not in node.log.read_text()) == is_found

    @pytest.mark.parametrize("kind", [Cluster, SecureCluster])
    def test_a_client_gets_past_an_address_that_hangs(self, tmp_path, dns, kind):
        """Symptom: each attempt began with the same address, and ended there."""
        # The first address refuses connections, so two attempts end at the second one.
        dns.addresses, port = ["127.0.0.1", "127.0.0.2", "127.0.0.3"], int(free_address().split(":")[1])
        with kind(tmp_path, []) as cluster, socket.create_server(("127.0.0.2", port)):
            Relay(f"127.0.0.3:{port}", cluster.addresses[0])
            tls = ["--tls-dir", cluster.certs / "admin"] if kind is SecureCluster else []
            kapu("try-lock", "a", "--endpoints", f"kapu.test:{port}", *tls)

    def test_a_slow_handshake_is_not_given_up_for_the_next_address(self, tmp_path, dns):
        dns.addresses, port = ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"], free_address().split(":")[1]
        with SecureCluster(tmp_path, []) as cluster:
            for address in dns.addresses:
                SlowRelay(f"{address}:{port}", cluster.addresses[0])
            kapu("try-lock", "a", "--endpoints", f"kapu.test:{port}", "--tls-dir", cluster.certs / "admin")

    def test_a_node_gets_past_an_address_that_belongs_to_another_program(self, tmp_path, dns):
        dns.addresses, port = ["127.0.0.1", "127.0.0.2"], int(free_address().split(":")[1])
        cluster = Cluster(tmp_path, [], [])
        second = cluster.nodes[1].peer_address
        use_names(cluster, second, f"kapu.test:{port}")
        Relay(f"127.0.0.2:{port}", second)
        with socket.create_server(("127.0.0.1", port)), cluster:
            assert cluster.nodes[0].is_ready()

    def test_a_restore_warns_if_this_machine_has_no_route_to_the_old_cluster(self, tmp_path, dns):
        """Symptom: on a machine without IPv6, a restore succeeded without a warning beside the running cluster."""
        with Cluster(tmp_path, ["--advertise", "192.0.2.1:2070"]) as cluster:
            kapu("backup", tmp_path / "backup", "--endpoints", cluster.addresses[0])
            said = kapu("restore", tmp_path / "backup", "--pause=1s", "--data-dir", tmp_path / "new")
            assert "cannot send to 192.0.2.1:2070" in said


# pytest-xdist starts the files with the fewest tests last. As one test, this file would delay the end of the run.
@pytest.mark.parametrize("name", [name for name in vars(TestInside) if name.startswith("test_")])
def test_in_a_network_of_their_own(tmp_path, name):
    mounts = "for name in resolv.conf nsswitch.conf; do mount --bind /dev/null /etc/$name || exit; done"
    if os.system(f"{' '.join(OWN_NETWORK)} sh -c '{mounts}' 2>/dev/null") != 0:
        pytest.skip("cannot create a network with its own name server here")
    # Inside, the user is root, but may not use the temporary folder of the real root.
    test = f"{__file__}::TestInside::{name}"
    command = [*OWN_NETWORK, sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/inside", test]
    subprocess.run(command, env=os.environ | {"KAPU_OWN_NAME_SERVER": "1"}, check=True)
