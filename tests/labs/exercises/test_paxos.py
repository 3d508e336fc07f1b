"""The hints of the Paxos exercise fit the mistake. `lab_mutation.py` grades all of its mutants."""

import pytest
from mutated.paxos import REFERENCE, VOTES_LOCALLY
from solution_edits import on_recover
from source_mutants import class_of, edited

from agentflow.labs.exercises.course.paxos import EXERCISE
from agentflow.labs.exercises.schedules import Counterexample, Schedule

CRASH = "a promise survives a crash"


def with_edits(solution, edits):
    return class_of(edited(solution.source, solution.class_name, *edits), solution.class_name)


def counterexample(node, name):
    test = next(each for each in EXERCISE.tests if each.name == name)
    with pytest.raises(Counterexample) as caught:
        [test.scenario(node, seed) for seed in test.seeds]
    return caught.value


@pytest.mark.slow
def test_a_paxos_that_forgets_its_promise_is_shown_the_steps_that_break_it():
    node = with_edits(REFERENCE, on_recover("self.stable['promised'] = (0, '')"))
    found = EXERCISE.check(node, test=CRASH).iloc[0]
    assert "(3 nodes, acceptors restart after each message): " in found.hint
    assert "the proposal of " in found.hint
    assert found.hint.endswith("after an acceptor restarts.")
    again = EXERCISE.replay(node, CRASH, found.seed)
    assert len(set(again.state.decided.values())) == 2


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("title", ["accepting does not raise the promise", "old promises count"])
def test_storage_is_not_blamed_for_a_failure_that_needs_no_restart(title):
    found = counterexample(with_edits(VOTES_LOCALLY, VOTES_LOCALLY.mistakes[title]), CRASH)
    assert "restart" not in str(found)
    assert "restart" not in found.advice


@pytest.mark.slow
def test_old_promises_break_a_proposer_that_reuses_its_number_after_a_crash():
    edits = (*on_recover("self.stable['round'] = 0"), 'self.stable["promised"][0]) + 1', "0) + 1")
    found = counterexample(with_edits(REFERENCE, edits), CRASH)
    assert "old messages reach" in str(found)
    assert "messages from before the crash" in found.advice


@pytest.mark.slow
def test_a_proposer_may_derive_its_number_from_its_promise_and_announce_the_outcome_once():
    node = with_edits(
        REFERENCE, (*on_recover("self.stable['round'] = 0"), 'ctx.set_timer("tell", 1)', "pass")
    )
    for test in EXERCISE.tests:
        assert all(test.scenario(node, seed).check() for seed in test.seeds)


def test_a_promise_that_arrives_after_the_decision_must_not_start_phase_2_again():
    edits = (
        *("len(self.promises) == self.majority", "len(self.promises) >= self.majority"),
        *('"CHOSEN", "value": msg["value"]', '"CHOSEN", "value": self.choose()'),
    )
    found = counterexample(with_edits(REFERENCE, edits), "what is chosen stays chosen")
    assert "late messages from" in str(found)


@pytest.mark.slow
def test_zero_is_a_value():
    node = with_edits(REFERENCE, REFERENCE.mistakes["takes a false value for none"])
    assert "values such as 0" in counterexample(node, "what is chosen stays chosen").advice


def test_a_timeout_advances_only_the_clock_of_its_node():
    class Ticks:
        def on_start(self, ctx):
            ctx.set_timer("tick", 1)

        def on_timer(self, name, ctx):
            ctx.broadcast(round(ctx.now))
            self.on_start(ctx)

    schedule = Schedule(Ticks, 0, "ab")
    assert [each.payload for name in "aab" for each in schedule.timeout(name)] == [1, 2, 1]
