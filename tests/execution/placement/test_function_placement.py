"""The transitions of a placement, without a cluster."""

import pytest

from agentflow.core.control.commands import TaskOptions
from agentflow.execution.placement.choice import Choice, Job
from agentflow.execution.placement.function_placement import FunctionPlacement, RunsOn, Variables


@pytest.fixture
def placement():
    """That of a map with `executor="auto"` which has just been submitted."""
    return FunctionPlacement(
        name="score",
        function="score",
        positions=range(100),
        options=TaskOptions(),
        asked="auto",
        has_local_processes=True,
        runs_on=RunsOn.EITHER,
        variables=Variables.COPIED,
        why=Choice.UNMEASURED.value,
        job=Job(100),
    )


def test_calls_that_are_settled_on_threads_still_get_copies(placement):
    placement.settle(RunsOn.THREADS, "a process could not load them")
    assert placement.variables is Variables.COPIED
    assert placement.takes_snapshot


def test_calls_that_share_variables_run_on_threads_without_a_snapshot(placement):
    placement.share_variables("a lock cannot be sent to a process")
    assert (placement.runs_on, placement.variables) == (RunsOn.THREADS, Variables.SHARED)
    assert not placement.takes_snapshot


def test_the_last_single_call_does_not_replace_the_reason_of_the_others(placement):
    placement.note_measured(99, Choice.PROCESSES, is_on_thread=False)
    placement.note_measured(1, Choice.ALONE, is_on_thread=True)
    assert placement.why == Choice.PROCESSES.value
    assert placement.is_mostly_in_processes


def test_running_alone_is_the_reason_if_there_is_no_other(placement):
    placement.note_measured(1, Choice.ALONE, is_on_thread=True)
    assert placement.why == Choice.ALONE.value


def test_a_measurement_does_not_replace_the_reason_of_a_settled_placement(placement):
    placement.settle(RunsOn.THREADS, "a process could not load them")
    placement.note_measured(8, Choice.PROCESSES, is_on_thread=True)
    assert placement.why == "a process could not load them"
