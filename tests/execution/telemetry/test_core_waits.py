"""Calls that wait for a core are not taken for calls that wait for a server."""

import contextlib
import os
import subprocess
import sys
import time

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.core.control.commands import Totals
from agentflow.execution.admission import pool
from agentflow.execution.placement.choice import Choice
from agentflow.execution.telemetry import core_waits
from agentflow.execution.telemetry.core_waits import ComputingFunctions, CoreWaitClock, core_times

needs_statistics = pytest.mark.skipif(
    core_times() is None, reason="this system does not report waits for a core"
)


@contextlib.contextmanager
def crowded_core():
    """Yield a core on which seven other programs compute."""
    core = {min(os.sched_getaffinity(0))}
    spin = f"import os\nos.sched_setaffinity(0, {core})\nprint(flush=True)\nwhile os.getppid() == {os.getpid()}: pass"
    with contextlib.ExitStack() as stack:
        for _ in range(7):
            program = stack.enter_context(
                subprocess.Popen([sys.executable, "-S", "-c", spin], stdout=subprocess.PIPE)
            )
            stack.callback(program.kill)
            program.stdout.readline()
        yield core


@needs_statistics
def test_sleeping_is_not_waiting_for_a_core():
    clock, began = CoreWaitClock(), time.monotonic()
    clock.start()
    time.sleep(0.1)
    assert clock.lap() <= time.monotonic() - began - 0.05


@pytest.mark.slow
@needs_statistics
def test_calls_that_compute_beside_other_programs_stay_in_processes_and_are_explained(monkeypatch):
    def compute(core):
        os.sched_setaffinity(0, core)
        end = time.thread_time() + 0.01
        while time.thread_time() < end:
            pass

    def choose(*args, **options):
        choices.add(real_choose(*args, **options))
        return Choice.PROCESSES

    choices, real_choose = set(), pool.choose
    monkeypatch.setattr(pool, "choose", choose)
    monkeypatch.setattr(pool.ProcessPool, "_thread_limit", lambda *_, **__: 0)
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 2)
    monkeypatch.setattr("agentflow.execution.submission.placer.Placer._why_threads", lambda *_: "")
    with af.Cluster(1, executor="auto") as cluster:
        cluster.map(time.sleep, [0.1] * 4, executor="processes").wait(SOON)
        with crowded_core() as core:
            run = cluster.map(compute, [core] * 50).wait(SOON)
        assert Choice.PROCESSES in choices
        assert Choice.WAITING not in choices
        assert "mostly wait" not in str(run.explain())
        assert cluster._backend.telemetry().losses(run.id).core_wait_secs > 1.5


def test_without_statistics_a_function_that_has_computed_gets_no_further_threads(monkeypatch):
    running, delay = set(), [0.0]

    def compute(item):
        running.add(item)
        end = time.thread_time() + 0.025
        while time.thread_time() < end:
            pass
        time.sleep(delay[0])  # without statistics, waiting for a core looks like this
        count = len(running)
        running.remove(item)
        return count

    monkeypatch.setattr(core_waits, "core_times", lambda *_: None)
    monkeypatch.setattr(core_waits, "COMPUTING_SHARE", 0.0)  # this machine may be busy too
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 2)
    monkeypatch.setattr("agentflow.execution.admission.admission_queue.SERIAL_PATIENCE_SECS", 1000)
    with af.Cluster(1) as cluster:
        cluster.map(compute, range(2)).wait(SOON)
        # Runs that overlap in the line are one job, and share the readings from before the function was known.
        until(lambda: not cluster._backend.launcher._gate._queue.tickets())
        delay[0] = 0.2
        run = cluster.map(compute, range(8))
        assert max(run.result(timeout=SOON)) <= 2
        assert "mostly wait" not in str(run.explain())


@pytest.mark.parametrize("imports", [[0.1], [0.5, 0.5]])
def test_downloads_whose_first_calls_import_a_library_are_not_presumed_to_compute(imports):
    seen = ComputingFunctions()
    for secs in imports:
        seen.estimate_wait("fetch", Totals(1, secs, secs, 0))
    assert seen.estimate_wait("fetch", Totals(1, 0.3, 0.02, 0)) == 0
    assert "fetch" not in seen
