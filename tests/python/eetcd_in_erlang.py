"""eetcd, the Erlang client of etcd, as Debian ships it.

Only ci/eetcd runs these tests: pytest does not collect this file, because its name does not begin with `test_`.
"""

import os
import subprocess
from pathlib import Path

import pytest

from nodes import TIMEOUT, environment, poll

ROOT = Path(os.environ["KAPU_ERLANG_ROOT"])


@pytest.fixture
def start(tmp_path):
    """Starts one case of eetcd_client.erl."""
    (binaries,) = ROOT.glob("usr/lib/erlang/erts-*/bin")
    libraries = ":".join(map(str, ROOT.glob("usr/lib/*-linux-gnu")))
    variables = environment(ROOTDIR=binaries.parents[1], BINDIR=binaries, EMU="beam", LD_LIBRARY_PATH=libraries)
    modules = ROOT.glob("usr/lib/rabbitmq/lib/*/plugins/*/ebin")
    source = Path(__file__).with_name("eetcd_client.erl")
    erlang = [binaries / "erlexec", "-noshell", "-pa", *modules, "-eval", f'{{ok, _}} = compile:file("{source}")']
    started = []

    def start(case, endpoints):
        command = [*erlang, "-run", "eetcd_client", "main", case, *endpoints]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        started.append(subprocess.Popen(command, cwd=tmp_path, env=variables, text=True, **pipes))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.mark.parametrize("case", ["locks", "election"])
def test_each_call_works(start, cluster, case):
    client = start(case, cluster.addresses)
    output, _ = client.communicate(timeout=TIMEOUT)
    assert client.returncode == 0, output


def test_locks_stay_held_while_a_leader_is_killed(start, cluster, follower, name):
    assert start("hold", [follower.address]).stdout.readline() == "held\n"
    # This lease ends after those of the client, unless they are renewed.
    assert follower.post("/v1/lock", resource=name, owner="a", ttl_ms=15_000).ok
    cluster.leader(0).kill()
    poll(lambda: follower.holder(name) is None)
    assert len(follower.get("/v1/locks", prefix="held/").json()["items"]) == 16
