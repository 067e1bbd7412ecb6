"""Which signals stop a node or a command, and how fast."""

import contextlib
import os
import select
import shutil
import signal
import subprocess

import pytest

from nodes import LONG_MS, TIMEOUT, Cluster, environment, poll, running

needs_setsid = pytest.mark.skipif(not shutil.which("setsid"), reason="needs util-linux")


@pytest.fixture(autouse=True)
def without_nohup():
    """A child inherits an ignored signal, but not a handler."""
    before = signal.signal(signal.SIGHUP, lambda *_: None)
    yield
    signal.signal(signal.SIGHUP, before)


def test_two_signals_at_the_same_time_are_one_request_to_stop(tmp_path):
    """Symptom: `timeout` sends two signals, so the node ended without a hand-over."""
    with Cluster(tmp_path, []) as cluster:
        node = cluster.nodes[0]
        # Two equal signals would be merged while the process is stopped.
        for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            node.process.send_signal(number)
        assert node.process.wait(TIMEOUT) == 0
        assert "this node has stopped" in node.log.read_text()


def test_a_later_signal_ends_a_node_that_waits_for_its_peers(tmp_path):
    with Cluster(tmp_path, [], [], []) as cluster:
        node, *peers = cluster.nodes
        for peer in peers:
            peer.hang()
        poll(lambda: node.process.terminate() or node.process.poll() is not None)
        assert node.process.returncode == 0
        assert "second signal: stopping immediately" in node.log.read_text()


def test_a_node_without_files_to_reload_ignores_sighup(tmp_path):
    """Symptom: a hook for logrotate stopped all nodes with the exit code 0, so systemd did not start them again."""
    with Cluster(tmp_path, []) as cluster:
        node = cluster.nodes[0]
        node.reload()
        assert node.post("/v1/lock", resource="a", owner="x", ttl_ms=LONG_MS).ok
        assert node.is_ready() and "is stopping" not in node.log.read_text()


def test_a_node_at_a_terminal_stops_at_sighup(tmp_path):
    cluster = Cluster(tmp_path, [])
    node, (master, terminal) = cluster.nodes[0], os.openpty()
    node.start("sh", "-c", f'exec "$@" <{os.ttyname(terminal)}', "sh")
    with cluster:
        node.reload()
        assert node.process.wait(TIMEOUT) == 0
    os.close(master)
    os.close(terminal)


def test_kapu_lock_runs_its_command_although_its_parent_blocks_signals(follower, name):
    """Symptom: it never ran the command, kept the lock, and ignored SIGTERM."""

    def block():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD, signal.SIGTERM])

    command = [os.environ["KAPU_BINARY"], "lock", name, "--endpoints", follower.address, "--", "sh", "-c", "exit 7"]
    assert subprocess.run(command, env=environment(), preexec_fn=block, timeout=TIMEOUT).returncode == 7


@needs_setsid
@pytest.mark.parametrize("trap, code", [("", 128 + signal.SIGUSR1), ("trap 'exit 0' USR1", 0)])
def test_background_work_is_stopped_if_sigusr1_has_ended_its_script(follower, name, trap, code):
    """Symptom: the signal interrupted the `wait` of a script, and its server ran beside the next holder."""
    work = "trap 'echo stopped; exit' TERM; echo ready; read line <&3; echo alive"
    script = f'{trap}\nexec 3<&0; setsid sh -c "{work}" & wait'
    with running("lock", name, "--endpoints", follower.address, "--", "sh", "-c", script) as process:
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(signal.SIGUSR1)
        assert process.wait(TIMEOUT) == code
        assert process.communicate(b"\n", TIMEOUT)[0] == b"stopped\n"


def await_search(node, name):
    """`kapu` and its watcher look for new groups several times between two renewals of a lease of 9 s."""
    left = [node.holder(name)["expires_in_ms"]]
    for _ in range(2):
        poll(lambda: left.append(node.holder(name)["expires_in_ms"]) or left[-1] > left[-2] + 1000)


@contextlib.contextmanager
def orphaned_work(node, name, template):
    """Runs a script under a lock, with the work in place of `{}`. Kills the parent of the work after a search."""
    work = "trap 'echo stopped; exit' TERM; echo \\$PPID; read line; echo alive"
    script = template.format(f'sh -c "{work}"')
    with running("lock", name, "--ttl", "9s", "--endpoints", node.address, "--", "sh", "-c", script) as process:
        parent = int(process.stdout.readline())
        await_search(node, name)
        os.kill(parent, signal.SIGKILL)
        yield process


@needs_setsid
def test_work_in_another_session_ends_with_a_command_that_got_its_signal_directly(follower, name):
    """Symptom: after Ctrl-C, the work below `su -c` ran beside the next holder."""
    with orphaned_work(follower, name, "setsid {}; true") as process:
        assert process.wait(TIMEOUT) == 137
        assert process.communicate(b"\n", TIMEOUT)[0] == b"stopped\n"


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_many_groups_and_signals_do_not_delay_the_end_after_kapu_is_killed(follower, name):
    """Symptom: the watcher searched all processes for each message, so the command outlived its lease."""
    jobs = "set -m; exec 3<&0; for job in $(seq 200); do cat <&3 >/dev/null & done"
    script = f"trap 'echo reloaded' USR1; {jobs}; echo ready; until wait; do :; done"
    with running("lock", name, "--ttl", "15s", "--endpoints", follower.address, "--", "bash", "-c", script) as process:
        assert process.stdout.readline() == b"ready\n"
        for _ in range(12):
            process.send_signal(signal.SIGUSR1)
            assert process.stdout.readline() == b"reloaded\n"
        process.kill()
        assert process.stdout.read() == b""
        assert follower.holder(name) is not None


@needs_setsid
def test_work_in_another_session_ends_if_kapu_is_killed_soon_after_its_parent(follower, name):
    """Symptom: Ctrl-C ended `su -c`, `kapu` was killed while the script cleaned up, and the work continued."""
    with orphaned_work(follower, name, "setsid -fw {}; echo cleaning; read line") as process:
        assert process.stdout.readline() == b"cleaning\n"
        process.kill()
        assert select.select([process.stdout], [], [], TIMEOUT)[0]
        assert process.stdout.readline() == b"stopped\n"


@needs_setsid
def test_work_in_another_session_ends_if_kapu_is_killed_late_in_its_grace(follower, name):
    """Symptom: the work ignored SIGTERM, the watcher did not know it any more, and it ran beside the next holder."""
    work = "trap 'echo asked' TERM; echo ready; read line; read line; read line; echo alive"
    options = ["--ttl", "9s", "--at-most", "3s", "--grace", "1h", "--endpoints", follower.address]
    with running("lock", name, *options, "--", "sh", "-c", f'setsid sh -c "{work}"; true') as process:
        assert [process.stdout.readline() for _ in range(2)] == [b"ready\n", b"asked\n"]
        # Longer than the 5 s for which the watcher itself remembers an orphan.
        for _ in range(2):
            await_search(follower, name)
        process.kill()
        assert select.select([process.stdout], [], [], TIMEOUT)[0]
        assert process.stdout.readline() == b"asked\n"
        assert process.stdout.read() == b""


def test_a_stall_of_kapu_does_not_hide_that_a_signal_has_ended_the_script(follower, name):
    """Symptom: `kapu` saw the end too late to connect it with SIGUSR1, and left the background work running."""
    work = "trap 'echo stopped; exit' TERM; echo ready; sleep 100; true"
    script = f"trap 'echo reloading; read line; exit 1' USR1; sh -c \"{work}\" & wait"
    with running("lock", name, "--ttl", "60s", "--endpoints", follower.address, "--", "sh", "-c", script) as process:
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.readline() == b"reloading\n"
        process.send_signal(signal.SIGSTOP)
        process.stdin.close()
        left = follower.holder(name)["expires_in_ms"]
        poll(lambda: follower.holder(name)["expires_in_ms"] < left - 5500)
        process.send_signal(signal.SIGCONT)
        assert process.wait(TIMEOUT) == 1
        assert select.select([process.stdout], [], [], 0)[0] and process.stdout.readline() == b"stopped\n"
