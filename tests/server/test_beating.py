"""A worker beats whatever its tasks need."""

import fcntl
import os
import time

import pytest
from polling import SOON

import agentflow as af


def enter(home, here, gate):
    """Say that somebody is here, and wait until the gate is open; the notebook's process only gets a copy."""
    if os.getpid() == home:
        return SlowToUnpickle(home, here, gate)
    here.touch()
    with gate.open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)
    return "ready"


class SlowToUnpickle:
    """Takes as long as the import of a large library, or longer."""

    def __init__(self, *places):
        self.places = places

    def __reduce__(self):
        return enter, self.places


@pytest.mark.slow
def test_a_worker_beats_while_the_arguments_of_a_task_for_its_pool_are_unpickled(tmp_path):
    here, gate = tmp_path / "here", tmp_path / "gate"
    with af.Cluster(masters=1, workers=1, executor="processes", home=tmp_path / "home") as cluster:
        try:
            with gate.open("w") as held:
                fcntl.flock(held, fcntl.LOCK_EX)
                run = cluster.submit(lambda what: what, SlowToUnpickle(os.getpid(), here, gate))
                ends = time.monotonic() + SOON
                assert cluster.wait(None, here.exists, SOON)
                began = cluster.now
                while cluster.frames.workers()["heartbeat_age_s"][0] > cluster.now - began:
                    assert time.monotonic() < ends, "no beat came"
            assert run.result(timeout=SOON) == "ready"
            assert len(run.frames.attempts()) == 1
        finally:
            cluster.shutdown()
