"""The programs terraform and tofu lock a state in kapu. Each is tested only if it is installed."""

import http.server
import os
import shutil
import subprocess
import threading

import pytest

from nodes import TIMEOUT, poll

CONFIGURATION = """
terraform {
  backend "http" {}
}
output "changed" { value = true }
"""


class EmptyState(http.server.BaseHTTPRequestHandler):
    """Accepts each state and stores none, so that each run has something to apply."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        # No token of kapu may arrive here.
        self.send_response(400 if "authorization" in self.headers else 204)
        self.end_headers()

    do_POST = do_GET


@pytest.fixture
def state_address():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), EmptyState) as server:
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(params=["terraform", "tofu"])
def apply(request, tmp_path, state_address, name):
    """Starts `apply` with settings of the backend. It holds the lock `name` while it waits for a confirmation."""
    program = shutil.which(request.param) or pytest.skip(f"{request.param} is not installed")
    (tmp_path / "main.tf").write_text(CONFIGURATION)
    started = []

    def apply(node, login="", **settings):
        url = f"{node.url}/v1/terraform/{name}".replace("//", f"//{login}")
        settings |= {"address": state_address, "lock_address": url, "unlock_address": url}
        variables = {f"TF_HTTP_{key.upper()}": value for key, value in settings.items()}
        # Without CHECKPOINT_DISABLE, terraform asks the internet for its latest version.
        variables |= {"PATH": os.environ["PATH"], "HOME": tmp_path, "CHECKPOINT_DISABLE": "1"}
        options = {"cwd": tmp_path, "env": variables, "text": True}
        if not started:
            subprocess.run([program, "init"], check=True, timeout=TIMEOUT, **options)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        started.append(subprocess.Popen([program, "apply", "-no-color"], **pipes, **options))
        return started[-1]

    yield apply
    for process in started:
        process.kill()
        process.wait()


def confirm(run, code):
    output, _ = run.communicate("yes\n", timeout=TIMEOUT)
    assert run.returncode == code, output
    return output


def test_a_run_keeps_out_another_one_while_the_leader_is_killed(apply, cluster, follower, name, partition):
    first = apply(follower)
    holder = poll(lambda: follower.holder(name))
    cluster.leader(partition).kill()
    assert f"ID={holder['owner']}" in confirm(apply(follower), code=1)
    confirm(first, code=0)
    assert follower.holder(name) is None


def test_a_run_needs_a_certificate_or_a_token(apply, secure, name):
    node, permissions = secure.nodes[0], f'use = ["{name}"]'
    folder = secure.with_certificate(f"a{name}", permissions).folder
    token = secure.with_token(f"b{name}", permissions).token
    ca, certificate, key = ((folder / file).read_text() for file in ("ca.crt", "tls.crt", "tls.key"))
    trust = {"client_ca_certificate_pem": ca}
    confirm(apply(node, **trust, client_certificate_pem=certificate, client_private_key_pem=key), code=0)
    confirm(apply(node, **trust, login=f"any:{token}@"), code=0)
    assert "requires auth" in confirm(apply(node, **trust), code=1)
