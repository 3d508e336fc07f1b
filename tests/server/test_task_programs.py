"""Programs that tasks started end with the process that ran the task, and no other process does."""

import os
import signal
import subprocess
import sys
import time

import psutil
import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow._util.system import janitor

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems lose some of these programs")

SOON = 120

START = """
import os, subprocess, time

def start():
    plain = subprocess.Popen(["sleep", "300"])
    hidden = subprocess.Popen(["/bin/sleep", "300"], env={}, start_new_session=True)
    orphan = subprocess.check_output("sleep 300 >/dev/null & echo $!", shell=True)
    if not (forked := os.fork()):
        time.sleep(300)
        os._exit(0)
    return [plain.pid, hidden.pid, int(orphan), forked]
"""


def lives(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def await_end(pids):
    limit = time.monotonic() + SOON
    while any(map(lives, pids)) and time.monotonic() < limit:
        time.sleep(0.01)
    assert not any(map(lives, pids))


def start_programs():
    exec(START, space := {})
    return space["start"]()


def die_at_first(notes, source=START):
    """Start programs and kill this process; at the next try, return those that still run."""
    if notes.exists():
        pids = [int(each) for each in notes.read_text().split()]
        return [pid for pid in pids if psutil.pid_exists(pid) and psutil.Process(pid).status() != "zombie"]
    exec(source, space := {})
    notes.write_text(" ".join(map(str, space["start"]())))
    os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.slow
def test_at_a_home_they_end_before_the_retry_and_when_the_worker_is_killed_or_shut_down(tmp_path):
    with af.Cluster(home=tmp_path / "home", masters=1, workers=1) as cluster:
        try:
            assert cluster.submit(die_at_first, tmp_path / "notes").result(timeout=SOON) == []
            pids = cluster.submit(start_programs).result(timeout=SOON)
            assert all(map(lives, pids))
            cluster.kill("worker-1")
            await_end(pids)
            cluster.restart("worker-1")
            pids = cluster.submit(start_programs).result(timeout=SOON)
        finally:
            cluster.shutdown()
    await_end(pids)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_in_a_pool_they_end_before_the_retry(tmp_path):
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        assert cluster.submit(die_at_first, tmp_path / "notes", retries=1).result(timeout=SOON) == []


KILLED = {
    "worker": """
from agentflow.server.task_programs import ending_programs
with ending_programs():
    print(*start(), flush=True)
    input()
""",
    "kernel": """
import agentflow as af
cluster = af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes")
print(*cluster.submit(lambda: [os.getpid(), *start()]).result(), flush=True)
input()
""",
}


@pytest.mark.parametrize("what", with_slow(KILLED, "kernel"))
def test_they_end_with_a_killed_program_and_others_of_its_process_group_go_on(what):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen(["cat"], **pipes) as neighbour,
        subprocess.Popen([sys.executable, "-c", START + KILLED[what]], **pipes) as program,
    ):
        pids = [int(each) for each in program.stdout.readline().split()]
        assert len(pids) >= 4
        assert all(map(lives, pids))
        program.kill()
        await_end(pids)
        assert neighbour.poll() is None


def test_where_the_limit_cannot_hold_the_mark_the_environment_does():
    mark = janitor.new_mark()
    source = f"""
import resource, subprocess
from agentflow._util.system import janitor
resource.setrlimit(10, (1000, 1000))
janitor.carry_mark({mark})
print(subprocess.check_output("sleep 300 >/dev/null & echo $!", shell=True, text=True))
"""
    orphan = int(subprocess.check_output([sys.executable, "-c", source]))
    janitor.kill_marked({janitor.new_mark()})
    assert lives(orphan)
    janitor.kill_marked({mark})
    await_end([orphan])
