"""Real nodes on the loopback interface, and the faults that the tests apply to them."""

import contextlib
import itertools
import os
import random
import signal
import socket
import subprocess
import time
from pathlib import Path

import grpc
import pytest
import requests

ROOT = Path(__file__).resolve().parents[2]
PARTITIONS = 4
# In seconds. Only a failing test waits this long.
TIMEOUT = 60
# A lease or a wait that does not end during a test.
LONG_MS = 600_000
# Each process of pytest-xdist has its own ports. Their order is random, so that two runs on one machine rarely choose
# the same port.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
OWN_PORTS = range(12000 + WORKER, 20000, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1)))
PORTS = itertools.cycle(random.sample(OWN_PORTS, len(OWN_PORTS)))

needs_strace = pytest.mark.skipif(os.system("strace true 2>/dev/null") != 0, reason="needs strace")


def poll(read, accept=bool):
    """Calls `read` until its result is accepted, and returns that result."""
    deadline = time.monotonic() + TIMEOUT
    while not accept(result := read()):
        assert time.monotonic() < deadline, f"the result is still {result!r} after {TIMEOUT} s"
        time.sleep(0.02)
    return result


def free_address():
    for port in PORTS:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return f"127.0.0.1:{port}"


def environment(**variables):
    return {key: value for key, value in os.environ.items() if not key.startswith("KAPU_")} | variables


def kapu(*arguments, code=0, **variables):
    """Runs a command, checks its exit code unless `code` is None, and returns all its output."""
    command = [os.environ["KAPU_BINARY"], *map(str, arguments)]
    ended = subprocess.run(command, env=environment(**variables), capture_output=True, text=True, timeout=TIMEOUT)
    assert code in (None, ended.returncode), ended
    return ended.stdout + ended.stderr


@contextlib.contextmanager
def running(*arguments, **variables):
    """A command with three pipes. It is killed at the end, so that a failing test does not wait for it."""
    command = [os.environ["KAPU_BINARY"], *map(str, arguments)]
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen(command, env=environment(**variables), **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def tls_options(folder):
    """The options of `requests` for the files in a folder."""
    has_pair = (folder / "tls.crt").exists()
    return {"verify": f"{folder}/ca.crt", "cert": (f"{folder}/tls.crt", f"{folder}/tls.key") if has_pair else None}


class Node:
    def __init__(self, folder, number, flags):
        self.number = number
        self.address, self.peer_address = free_address(), free_address()
        self.url = f"http://{self.address}"
        self.log = folder / f"{number}.log"
        self.flags = ["--node-id", number, "--listen", self.address]
        self.flags += ["--data-dir", folder / str(number), "--exit-with-parent", *flags]
        self.process, self.options, self.variables = None, {}, {}
        if "--tls-dir" in flags:
            self.tls_dir = flags[flags.index("--tls-dir") + 1]
            self.url, self.options = f"https://{self.address}", tls_options(self.tls_dir.parent / "admin")

    def start(self, *wrapper):
        """Starts the node, or lets it continue if it hangs."""
        if self.process:
            self.process.send_signal(signal.SIGCONT)
            return
        command = [*wrapper, os.environ["KAPU_BINARY"], "serve", *map(str, self.flags)]
        variables = environment(**self.variables)
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=variables)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def reload(self):
        self.process.send_signal(signal.SIGHUP)

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)

    def is_ready(self):
        if (code := self.process.poll()) is not None:
            # Only one test fails: the next one starts the node again.
            self.kill()
            raise AssertionError(f"node {self.number} has exited with {code}:\n{self.log.read_text()}")
        try:
            return self.send_once("GET", "/readyz").ok
        except requests.ConnectionError:
            return False

    def logs(self, text):
        """Waits for a text in the log."""
        poll(self.log.read_text, lambda log: text in log)

    def channel(self):
        return grpc.insecure_channel(self.address, [("grpc.use_local_subchannel_pool", 1)])

    def send_once(self, method, path, **options):
        return requests.request(method, self.url + path, timeout=TIMEOUT, **self.options | options)

    def send(self, method, path, **options):
        """Repeats the call after 503 and 504, because leaders may change at any time on a busy machine."""
        return poll(lambda: self.send_once(method, path, **options), lambda reply: reply.status_code not in (503, 504))

    def get(self, path, **query):
        return self.send("GET", path, params=query)

    def post(self, path, **body):
        return self.send("POST", path, json=body)

    def status(self):
        return self.get("/v1/status").json()

    def holder(self, name):
        reply = self.get("/v1/lock", resource=name)
        return None if reply.status_code == 404 else reply.json()["holder"]

    def waiters(self, name):
        return [item["owner"] for item in self.get("/v1/locks", prefix=name, waiting="true").json()["items"]]


class Cluster:
    """A new cluster with one node for each list of flags."""

    def __init__(self, folder, *flags, partitions=PARTITIONS):
        self.folder = folder
        self.nodes = [Node(folder, number, own_flags) for number, own_flags in enumerate(flags, 1)]
        self.addresses = [node.address for node in self.nodes]
        peers = ",".join(f"{node.number}={node.peer_address}" for node in self.nodes)
        for node in self.nodes:
            node.flags += ["--partitions", partitions]
            # A single node with a peer address would wait some seconds for other nodes.
            if len(self.nodes) > 1:
                node.flags += ["--peers", peers, "--peer-listen", node.peer_address]

    def __enter__(self):
        try:
            self.heal()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()

    def heal(self):
        for node in self.nodes:
            node.start()
        poll(lambda: all(node.is_ready() for node in self.nodes))

    def kill(self):
        for node in self.nodes:
            node.kill()

    def add_node(self, *flags, join=None):
        node = self.start_newcomer(*flags, join=join or ",".join(self.addresses))
        self.heal()
        return node

    def start_newcomer(self, *flags, join):
        flags = ["--join", join, "--peer-listen", free_address(), *flags]
        self.nodes.append(Node(self.folder, len(self.nodes) + 1, flags))
        self.nodes[-1].start()
        return self.nodes[-1]

    def follower(self):
        """Returns node 1 as soon as it leads no partition. It must have the lowest priority."""
        poll(lambda: self.nodes[0].status()["leaders"], lambda leaders: not {None, 1} & set(leaders))
        return self.nodes[0]

    def leader(self, partition):
        """Returns the leader as soon as that is not node 1."""
        number = poll(lambda: self.nodes[0].status()["leaders"][partition], lambda leader: leader not in (None, 1))
        return self.nodes[number - 1]
