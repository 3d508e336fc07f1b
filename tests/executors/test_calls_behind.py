"""A call that is sent to a process while that runs another one."""

import os
import queue
import time

import pytest
from polling import SOON, until

from agentflow.errors import PeerDown, TaskCancelled
from agentflow.executors import ProcessRunner, leaks
from agentflow.executors.processes import Behind, NotStarted


class Pair:
    """Call 1 runs until `release`, and call 2 is in its pipe."""

    def __init__(self, folder):
        self.runner, self.ends, self.folder = ProcessRunner("w", 1), queue.Queue(), folder
        self.has_run = (folder / "ran").exists
        self.release = (folder / "released").touch

    def start(self, key, call, behind=None, receive=None):
        behind = behind and Behind(behind, str(self.folder / f"claim-{key}"))
        self.runner.start_prepared(key, lambda: call, receive, lambda *end: self.ends.put(end), behind=behind)

    def begin(self, first=os.getpid, second=os.getpid, receive=None):
        folder = self.folder

        def held():
            (folder / "begun").touch()
            while not (folder / "released").exists():
                time.sleep(0.005)
            return first()

        self.start(1, held, receive=receive)
        until((folder / "begun").exists)
        os.environ["SET_BETWEEN_THE_CALLS"] = "yes"
        self.start(2, lambda: (folder / "ran").touch() or second(), behind=1)
        until(lambda: self.runner._jobs[2].claim_path)

    def outcomes(self, count):
        return dict(self.ends.get(timeout=SOON) for _ in range(count))


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.setenv("SET_BETWEEN_THE_CALLS", "no")
    yield (pair := Pair(tmp_path))
    assert pair.runner.close(0.0) == []
    assert not list(tmp_path.glob("claim-*"))


def test_the_process_starts_it_before_the_program_has_read_the_previous_outcome(pair):
    def first():
        from agentflow.executors.worker_process import send_to_program

        send_to_program("this holds up the reader")
        return os.getpid()

    pair.begin(first, receive=lambda _: until(pair.has_run))
    assert pair.runner.is_waiting(2)
    pair.release()
    ends = pair.outcomes(2)
    assert [ends[1].value] == [ends[2].value] == pair.runner.pids()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [1, 5_000_000], ids=["small", "larger than the pipe"])
def test_it_is_withdrawn_at_once_and_the_process_serves_later_calls(pair, size):
    data = bytes(size)
    pair.begin(second=lambda: len(data))
    assert pair.runner.abandon(2)
    pair.runner.replace(2)  # as when its worker ends
    pair.start(3, lambda: (os.getpid(), os.environ["SET_BETWEEN_THE_CALLS"]))
    pair.start(4, os.getpid, behind=1)
    pair.release()
    ends = pair.outcomes(3)
    assert ends[3].value == (ends[1].value, "yes")
    assert ends[4].value == ends[1].value
    assert not pair.has_run()


def test_once_it_has_begun_it_can_only_be_killed(pair):
    pair.begin(second=lambda: time.sleep(1000))
    pair.release()
    until(pair.has_run)
    assert not pair.runner.abandon(2)
    pair.runner.replace(2)
    ends = pair.outcomes(2)
    assert ends[1].ok
    assert isinstance(ends[2].error, TaskCancelled)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fault", ["crash", "kill", "leak"])
def test_it_is_known_not_to_have_run_if_the_previous_call_ends_the_process(pair, fault):
    def leak():
        leaks.detector.leaked_bytes = lambda *_: 1

    pair.begin(leak if fault == "leak" else lambda: os._exit(1))
    if fault == "kill":
        pair.runner.replace(1)
    else:
        pair.release()
    pair.start(3, os.getpid)
    ends = pair.outcomes(3)
    assert type(ends[1].error) is {"crash": PeerDown, "kill": TaskCancelled, "leak": type(None)}[fault]
    assert isinstance(ends[2].error, NotStarted)
    assert not pair.has_run()
    assert pair.runner.pids() == [ends[3].value]


def test_its_own_crash_leaves_the_previous_outcome_intact(pair):
    pair.begin(second=lambda: os._exit(1))
    pair.release()
    ends = pair.outcomes(2)
    assert ends[1].ok
    assert isinstance(ends[2].error, PeerDown)


def test_closing_the_runner_drops_it(pair):
    pair.begin()
    assert pair.runner.close(0.0) == []
    assert not pair.has_run()
