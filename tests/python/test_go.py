"""The Go example of COMPATIBILITY.md, with etcd's own client as Debian ships it."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from nodes import ROOT, TIMEOUT, environment, poll

LIBRARIES = Path("/usr/share/gocode")

pytestmark = pytest.mark.skipif(
    not shutil.which("go") or not (LIBRARIES / "src/go.etcd.io/etcd/clientv3").exists(),
    reason="Debian's packages golang-go and golang-etcd-server-dev are not installed",
)


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    folder = tmp_path_factory.mktemp("go")
    example = re.search(r"```go\n(.*?)```", (ROOT / "COMPATIBILITY.md").read_text(), re.DOTALL)[1]
    # Each test has a lock of its own.
    example = example.replace('"orders/42"', 'os.Getenv("LOCK_NAME")')
    rest = Path(__file__).with_name("etcd_example.go").read_text()
    (folder / "main.go").write_text(f"{rest}\nfunc example(ctx context.Context, nodes []string) error {{\n{example}}}\n")
    variables = environment(GOPATH=LIBRARIES, GO111MODULE="off", CGO_ENABLED="0")
    subprocess.run(["go", "build", "-o", "example", "main.go"], cwd=folder, env=variables, check=True)
    return folder / "example"


@pytest.fixture
def start(program, follower, name):
    """Starts the example. It knows only the follower."""
    started = []

    def start():
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        started.append(subprocess.Popen([program, follower.address], env=environment(LOCK_NAME=name), text=True, **pipes))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def finish(process):
    _, errors = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, errors


def test_the_example_hands_the_lock_over_after_a_leader_is_killed(start, cluster, follower, name, partition):
    first = start()
    token = int(first.stdout.readline())
    second = start()
    poll(lambda: follower.waiters(name))
    cluster.leader(partition).kill()
    assert follower.holder(name)["fencing_token"] == token
    finish(first)
    assert token < int(second.stdout.readline()) == follower.holder(name)["fencing_token"]
    finish(second)
    assert follower.holder(name) is None
