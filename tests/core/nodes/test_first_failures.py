"""Which failures the leader reports as the first of a function."""

import pytest

from agentflow.core.control.attempts import Live, LiveAttempts
from agentflow.core.control.commands import AttemptState, ErrorReport, Joint, SubmitRun, TaskOptions
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import AttemptRow, start_run
from agentflow.core.nodes.first_failures import FirstFailures


@pytest.fixture
def run():
    options = TaskOptions(retries=1, function="ask", joint=Joint("ask", 32))
    command = SubmitRun("", "map", (), ((),) * 64, (options,), stem="ask", rules=RULES)
    return start_run("run-1", command.unpacked, "client", 0.0)


def fail(run, attempts, batch=0):
    error = ErrorReport("OSError", "refused")
    run.rows += [
        AttemptRow(each, each, 1, "w", AttemptState.FAILED, 0.0, 0.0, 1.0, error=error, batch=batch)
        for each in attempts
    ]


def counts(first, run, live=None):
    first.read(run, live or LiveAttempts())
    return [(each.calls, each.occasions) for each in first.found()]


def test_the_attempts_of_one_call_count_as_one(run):
    fail(run, range(1, 33), batch=1)
    fail(run, range(33, 35))
    assert counts(FirstFailures(), run) == [(3, 3)]


def test_a_quick_failure_counts_only_when_the_earlier_attempts_have_ended(run):
    first, live = FirstFailures(), LiveAttempts()
    live.singles[2] = Live(run, 2, 1, None, 0.0, 2)
    fail(run, [1, 3, 4])
    assert counts(first, run, live) == [(1, 1)]
    fail(run, [2])
    assert counts(first, run) == [(4, 4)]


@pytest.mark.parametrize(("is_cached", "found"), [(True, [(2, 2)]), (False, [])])
def test_a_success_ends_the_failures_unless_it_comes_from_the_cache(run, is_cached, found):
    run.rows.append(AttemptRow(1, 1, 1, "w", AttemptState.COMPLETED, 0.0, 0.0, 1.0, is_cached=is_cached))
    fail(run, [2, 3])
    assert counts(FirstFailures(), run) == found
