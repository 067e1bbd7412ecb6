"""A storm of TLS handshakes at the leader, while one worker takes locks.

Run: kapu dev --tls -- python3 tests/speed/handshakes.py [COUNT]
"""

import json
import os
import resource
import socket
import ssl
import subprocess
import sys
import time

COUNT = int(sys.argv[1]) if sys.argv[1:] else 2000
FOLDER = os.environ["KAPU_TLS_DIR"]
CONTEXT = ssl.create_default_context(cafile=f"{FOLDER}/ca.crt")
CONTEXT.load_cert_chain(f"{FOLDER}/tls.crt", f"{FOLDER}/tls.key")


class Client:
    """Prepares each message in memory, so that all clients can send at the same moment."""

    def __init__(self):
        self.incoming, self.outgoing, self.socket = ssl.MemoryBIO(), ssl.MemoryBIO(), socket.socket()
        self.tls = CONTEXT.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            pass

    def send(self):
        self.socket.sendall(self.outgoing.read())

    def receive(self, step):
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                # The node may have asked for another key exchange.
                self.send()
                assert self.incoming.write(self.socket.recv(65536)), "the node has closed a connection"


def partition():
    return json.loads(subprocess.check_output(["kapu", "partition", "list", "--output", "json"]))["partitions"][0]


resource.setrlimit(resource.RLIMIT_NOFILE, (COUNT + 64, COUNT + 64))
clients, before = [Client() for _ in range(COUNT)], partition()
host, port = os.environ["KAPU_ENDPOINTS"].split(",")[before["leader"] - 1].split(":")
with subprocess.Popen(["kapu", "bench", "--workers", "1", "--seconds", "6"]):
    # The benchmark does not count its first second.
    time.sleep(1.5)
    start = time.monotonic()
    for client in clients:
        client.socket.connect((host, int(port)))
    print(f"{COUNT} connections after {time.monotonic() - start:.2f} s")
    for client in clients:
        client.send()
    for client in clients:
        client.receive(client.tls.do_handshake)
        client.tls.write(b"GET /livez HTTP/1.1\r\nHost: kapu\r\n\r\n")
    for client in clients:
        client.send()
    served = sum(client.receive(client.tls.read).startswith(b"HTTP/1.1 200") for client in clients)
    print(f"{served} clients served after {time.monotonic() - start:.2f} s")
print("partition 0 has had", "no election" if partition()["term"] == before["term"] else "an election")
