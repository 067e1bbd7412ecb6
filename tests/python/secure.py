"""A cluster with TLS, its identities, and calls with any credentials."""

import json
import shutil
import uuid

import grpc

from nodes import Cluster, kapu, poll, running, tls_options


class User:
    def __init__(self, folder, token=None):
        """Without a folder, it does not use TLS."""
        self.folder, self.token = folder, token
        self.headers = {"authorization": f"Bearer {token}"} if token else {}
        self.metadata = list(self.headers.items())
        self.options = {"headers": self.headers} | (tls_options(folder) if folder else {})

    def channel(self, address, *options):
        options = [("grpc.use_local_subchannel_pool", 1), *options]
        if not self.folder:
            return grpc.insecure_channel(address, options)
        paths = [self.folder / name for name in ("ca.crt", "tls.key", "tls.crt")]
        files = [path.read_bytes() for path in paths if path.exists()]
        return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options)

    def post(self, node, path, **body):
        return node.send("POST", path, json=body, **self.options)

    def run(self, node, *arguments, code=0):
        return kapu(*self.flags(node), *arguments, code=code, KAPU_TOKEN=self.token or "")

    def running(self, node, *arguments):
        """Sends no token, so that a test can give a file for it."""
        return running(*self.flags(node), *arguments)

    def flags(self, node):
        return ["--endpoints", node.address] + (["--tls-dir", self.folder] if self.folder else [])


class SecureCluster(Cluster):
    def __init__(self, folder, *flags):
        self.certs, self.access = folder / "certs", folder / "certs/access.toml"
        kapu("certs", "init", self.certs, "--nodes", ",".join("127.0.0.1" for _ in flags))
        self.folder, self.admin = folder, User(self.certs / "admin")
        super().__init__(folder, *(self.flags(number) + own for number, own in enumerate(flags, 1)))

    def flags(self, number):
        audit = self.folder / f"{number}.audit"
        return ["--tls-dir", self.certs / f"node-{number}", "--access", self.access, "--audit-log", audit]

    def trusting(self, certificate=None, key=None):
        """A folder with the CA of this cluster, and any pair."""
        folder = self.folder / uuid.uuid4().hex
        folder.mkdir()
        for name, source in {"ca.crt": self.certs / "ca.crt", "tls.crt": certificate, "tls.key": key}.items():
            if source:
                shutil.copy(source, folder / name)
        return folder

    def with_certificate(self, name, permissions=""):
        kapu("certs", "client", self.certs, name)
        return self.allow(User(self.certs / name), f"[{name}]\n{permissions}\n")

    def with_token(self, name, permissions=""):
        path = self.folder / f"{name}.token"
        line = kapu("token", path).splitlines()[0]
        return self.allow(User(self.trusting(), path.read_text().strip()), f"[{name}]\n{permissions}\n{line}\n")

    def allow(self, user, table):
        self.access.write_text(self.access.read_text() + table)
        for node in self.nodes:
            node.reload()
        # With --open-probes, /livez would also answer a stranger.
        poll(lambda: all(node.send_once("GET", "/v1/status", **user.options).ok for node in self.nodes))
        return user

    def audit(self, node):
        return [json.loads(line) for line in (self.folder / f"{node.number}.audit").read_text().split("\n")[:-1]]
