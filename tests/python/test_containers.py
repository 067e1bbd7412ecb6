"""`kapu` in a container, as its first process, or below one that never waits for orphans."""

import contextlib
import os
import select
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from nodes import LONG_MS, TIMEOUT, environment, free_address, poll

CONTAINER = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
# It waits only for its own child, as a `docker exec` beside `sleep infinity` does.
NO_INIT = ["timeout", "--foreground", "1h"]


@pytest.fixture(autouse=True)
def needs_namespaces():
    if not shutil.which("unshare") or subprocess.run([*CONTAINER, "true"]).returncode != 0:
        pytest.skip("cannot create a PID namespace here")


def children(pid):
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def next_line(process):
    assert select.select([process.stdout], [], [], TIMEOUT)[0]
    return process.stdout.readline().strip()


def leave_orphan(pid):
    """Starts a process in the container of `pid`, whose parent ends first."""
    enter = ["nsenter", f"--target={pid}", "--user", "--pid", "--preserve-credentials"]
    subprocess.run([*enter, "sh", "-c", "sleep 0.01 &"], check=True)


def with_default_signals():
    """A shell starts its background jobs with the first two ignored, and `nohup` ignores the third."""
    for number in signal.SIGINT, signal.SIGQUIT, signal.SIGHUP:
        signal.signal(number, signal.SIG_DFL)


@contextlib.contextmanager
def in_container(node, *arguments, parent=()):
    """The process of `unshare`, which has the streams and the exit code of `kapu`, and the id of `kapu`."""
    command = [*CONTAINER, *parent, os.environ["KAPU_BINARY"], *arguments]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "preexec_fn": with_default_signals}
    with subprocess.Popen(command, env=environment(KAPU_ENDPOINTS=node.address), **options) as process:
        try:
            [first] = poll(lambda: children(process.pid))
            yield process, poll(lambda: children(first))[0] if parent else first
        finally:
            process.kill()


@pytest.mark.parametrize("parent", [[], NO_INIT], ids=["first", "below"])
def test_a_stopped_script_frees_its_lock_before_its_grace_is_over(follower, name, parent):
    """Symptom: the child of the script stayed as a zombie. So `docker stop` killed `kapu`, and the lock stayed held."""
    script = "sh -c 'echo ready; exec sleep 3600'; true"
    with in_container(follower, "lock", name, "--grace", "1h", "--", "sh", "-c", script, parent=parent) as (process, pid):
        assert next_line(process) == "ready"
        os.kill(pid, signal.SIGTERM)
        assert process.wait(TIMEOUT) == 143
    assert follower.holder(name) is None


def test_orphans_do_not_use_up_the_process_ids(follower, name):
    script = "for _ in $(seq 50); do (true &); done; echo ready; read line; exit 7"
    with in_container(follower, "lock", name, "--", "sh", "-c", script) as (process, pid):
        assert next_line(process) == "ready"
        # The command and its watcher.
        poll(lambda: children(pid), lambda found: len(found) == 2)
        process.stdin.close()
        assert process.wait(TIMEOUT) == 7


@pytest.mark.parametrize("command", ["lock", "elect"])
def test_the_command_gets_the_signal_with_which_its_image_is_stopped(follower, name, command):
    """Its child gets only the last signal: the others would end it."""
    traps = "trap 'echo one' USR1; trap 'echo two' USR2; trap 'kill $!; wait $!; exit $?' QUIT"
    script = f"ulimit -c 0; trap '' QUIT; sleep 3600 & {traps}; echo ready; while :; do sleep 0.02; done"
    with in_container(follower, command, name, "--", "sh", "-c", script) as (process, pid):
        for line, number in ("ready", signal.SIGUSR1), ("one", signal.SIGUSR2), ("two", signal.SIGQUIT):
            assert next_line(process) == line
            os.kill(pid, number)
        assert process.wait(TIMEOUT) == 128 + signal.SIGTERM
    assert follower.holder(name) is None


def test_a_leader_that_was_told_to_quit_is_no_candidate_again(follower, name):
    script = "trap 'echo draining' QUIT; echo $KAPU_FENCING_TOKEN; while :; do sleep 0.02 & wait; done"
    with in_container(follower, "elect", name, "--", "sh", "-c", script) as (process, pid):
        token = int(next_line(process))
        os.kill(pid, signal.SIGQUIT)
        assert next_line(process) == "draining"
        assert follower.post("/v1/force-release", resource=name, fencing_token=token).ok
        assert process.wait(TIMEOUT) == 76


@pytest.mark.parametrize("command", [["lock", "--wait", "1h"], ["elect"]], ids=["lock", "elect"])
def test_a_waiter_reaps_orphans_and_ignores_the_signals_for_its_command(follower, name, command):
    follower.post("/v1/lock", resource=name, owner="other", ttl_ms=LONG_MS)
    with in_container(follower, *command, name, "--", "sh", "-c", "exit 7") as (process, pid):
        poll(lambda: follower.waiters(name))
        os.kill(pid, signal.SIGUSR1)
        leave_orphan(pid)
        poll(lambda: not children(pid))
        follower.post("/v1/unlock", resource=name, owner="other")
        assert process.wait(TIMEOUT) == 7


def test_a_node_reaps_the_orphans_of_probes(follower, tmp_path):
    with in_container(follower, "serve", "--data-dir", tmp_path, "--listen", free_address()) as (process, pid):
        assert next_line(process)
        leave_orphan(pid)
        poll(lambda: not children(pid))


def test_a_local_cluster_says_that_loopback_is_down():
    """Symptom: in a sandbox without a network, `kapu dev` waited for 30 s, and did not name the cause."""
    command = [*CONTAINER, "--net", os.environ["KAPU_BINARY"], "dev", "--", "true"]
    if subprocess.run([*CONTAINER, "--net", "true"]).returncode != 0:
        pytest.skip("cannot create a network namespace here")
    result = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=TIMEOUT)
    assert result.returncode == 1 and "ip link set lo up" in result.stderr, result.stderr


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_watch_ends_at_a_signal(follower, name, number):
    with in_container(follower, "watch", name) as (process, pid):
        # Before the start of `kapu`, the signal has no effect.
        poll(lambda: process.poll() is not None or kill_if_present(pid, number))
        assert process.returncode == 128 + number


def kill_if_present(pid, number):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
