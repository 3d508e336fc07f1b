"""Files of a repository run in a process that has no secrets and cannot hurt the service."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date

import pytest

from agentflow.core.origin import Origin
from agentflow.git import submitting
from agentflow.git.commits import Commit
from agentflow.git.submitting import ClusterAddress, Submission, SubmissionResult, Submitter
from agentflow.git.workflows import pack

COMMIT = "a" * 40


def order(text, **arguments):
    packed = pack(Commit(COMMIT, {"x.py": text.encode()}), "x.py")
    return Submission(
        ClusterAddress(home="/nowhere"),
        "key",
        Origin("https://git.lab/x", "main", COMMIT, "x.py"),
        arguments,
        packed,
    )


def test_what_a_file_raises_is_the_outcome_and_it_sees_no_secret(monkeypatch):
    monkeypatch.setenv("HOOK_SECRET", "word")
    monkeypatch.setenv("OTHER", "thing")
    text = "import os\nprint('hello')\nraise OSError(os.environ.get('HOOK_SECRET'), os.environ['OTHER'])"
    outcome = Submitter(("HOOK_SECRET",)).submit(order(text))
    assert outcome == SubmissionResult(error="OSError: [Errno None] thing", is_final=True)


@pytest.mark.slow
def test_a_file_that_ends_its_process_or_never_ends_does_not_hold_up_the_service(monkeypatch):
    ended = Submitter().submit(order("import os\nos._exit(3)"))
    assert ended == SubmissionResult(error="the process of x.py ended with status 3", is_final=True)
    monkeypatch.setattr(submitting, "LIMIT_SECS", 0.5)
    hung = Submitter().submit(order("while True: pass"))
    assert hung == SubmissionResult(error="x.py gave no workflow within 0.5 s", is_final=True)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("in_place_of_submit", "error"),
    [
        ("threading.Event().wait()", "the cluster did not accept the workflow"),
        ("raise StoreUnavailable('away')", "StoreUnavailable: away"),
    ],
)
def test_a_workflow_that_waits_for_the_store_is_tried_again(monkeypatch, tmp_path, in_place_of_submit, error):
    waiting = tmp_path / "waiting"
    text = f"""
import sys, threading
import agentflow as af
from agentflow.objects.base import StoreUnavailable
flow = af.Workflow('x', tasks=['a'])
def open_cluster(place):
    open({str(waiting)!r}, 'w').close()
    {in_place_of_submit}
sys.modules['__main__'].open_cluster = open_cluster
"""
    communicate = subprocess.Popen.communicate

    def until_it_waits(process, given=None, timeout=None):
        """Let the time limit end when the file is loaded, however slow the machine is."""
        while timeout is not None and "wait" in in_place_of_submit:
            try:
                return communicate(process, given, 0.05)
            except subprocess.TimeoutExpired:
                given = None
                if waiting.exists():
                    raise
        return communicate(process, given, timeout)

    monkeypatch.setattr(subprocess.Popen, "communicate", until_it_waits)
    outcome = Submitter().submit(order(text))
    assert outcome.error.startswith(error)
    assert not outcome.is_final


def test_arguments_arrive_as_the_configuration_has_them():
    day = date(2026, 12, 24)
    outcome = Submitter().submit(order("def flow(day): raise ValueError(repr(day))", day=day))
    assert outcome.error == f"ValueError: {day!r}"


def test_a_service_that_ends_waits_for_no_file(tmp_path):
    submitter, begun = Submitter(), tmp_path / "begun"
    with ThreadPoolExecutor(1) as hand:
        hung = hand.submit(submitter.submit, order(f"open({str(begun)!r}, 'w')\nwhile True: pass"))
        while not begun.exists():
            assert not hung.done(), hung.result()
            time.sleep(0.01)
        submitter.close()
        assert hung.result(timeout=60).run == ""
    assert submitter.submit(order("")) == SubmissionResult(error="the service is stopping")


def test_a_cluster_that_is_not_there_is_told():
    flow = "import agentflow as af\nflow = af.Workflow('x', tasks=['a'])"
    outcome = submitting.submit(order(flow))
    assert outcome.error.startswith("there is no cluster at /nowhere")
