"""The orders of one slot, run one after another: what is stored, what is handed on, and what is returned."""

from types import SimpleNamespace

import numpy as np
import pytest

from agentflow.core.control.commands import FIRST_CACHED
from agentflow.core.control.rules import LARGE_BYTES
from agentflow.core.nodes.messages import Order
from agentflow.execution.worker import batch_run
from agentflow.execution.worker.batch_run import BatchRun
from agentflow.execution.worker.completions import Unstored
from agentflow.executors.base import CallOutcome, perform


def give_back(attempts):
    return ["returned"] * len(attempts)


class Chain:
    """A batch of functions, each of which is the last reader of the result before it."""

    def __init__(self, *functions):
        self.functions, self.stored, self.reported = functions, {}, []
        orders = [
            Order(
                i,
                "run-1",
                i,
                f"t{i}",
                1,
                "",
                call=i,
                inputs=((i - 1, i - 1),) if i else (),
                last=(i - 1,) if i else (),
            )
            for i in range(len(functions))
        ]
        self.orders = orders
        self.batch = BatchRun(orders, self.finish, give_back, self.reported.extend)

    def perform(self, at, given):
        order = self.orders[at]
        inputs = [
            given.pop(each).lend() if each in given else self.stored[each].lend() for _, each in order.inputs
        ]
        return perform(lambda: self.functions[order.call](*inputs))

    def finish(self, order, outcome):
        if outcome.error is not None:
            return "failed", False
        if isinstance(outcome.value, Unstored):
            return "unstored", True
        self.stored[order.attempt] = outcome.value
        return "stored", True

    def run(self):
        return self.batch.run(self.perform)


def large():
    return np.ones(LARGE_BYTES)


def test_a_large_value_reaches_its_last_reader_without_the_store():
    assert Chain(large, abs, abs).run() == ["unstored", "unstored", "stored"]


def test_the_input_of_a_reader_that_fails_is_stored_as_it_was():
    chain = Chain(large, lambda array: array.fill(7) or 1 / 0)
    assert chain.run() == ["stored", "failed"]
    assert chain.stored[0].lend().max() == 1


def test_a_value_that_its_task_still_refers_to_is_copied_for_the_reader():
    mine = large()
    assert Chain(lambda: mine, lambda array: array.fill(7)).run() == ["unstored", "stored"]
    assert mine.max() == 1


def test_the_readers_of_a_task_that_failed_are_returned():
    assert Chain(lambda: 1 / 0, abs, abs).run() == ["failed", "returned", "returned"]


@pytest.mark.parametrize("producer", [3, FIRST_CACHED], ids=["computed", "cached"])
def test_small_results_are_stored_together_if_their_input_comes_from_outside_the_batch(producer):
    orders = [Order(10 + i, "run-1", i, f"t{i}", 1, "", call=i, inputs=((9, producer),)) for i in range(3)]
    batch = BatchRun(orders, lambda *_: ("alone", True), give_back, print)
    batch.collect_small(lambda outcomes: {10: "together"}, is_sent=False)
    assert batch.run(lambda at, given: perform(lambda: at)) == ["together"]


def test_a_batch_that_is_cut_reports_what_has_ended_and_stores_what_is_still_needed():
    def slow(array):
        chain.batch.cut()
        return array

    chain = Chain(large, slow, np.sum)
    assert chain.run() == ["stored"]
    assert chain.reported == ["stored", "returned"]
    assert list(chain.stored) == [0, 1]


def test_a_cancelled_batch_starts_nothing_more_and_names_what_runs():
    running = []
    chain = Chain(large, lambda array: running.append(chain.batch.cancel()), running.append)
    chain.run()
    assert running == [1]


def test_a_recalled_batch_finishes_its_call_and_returns_the_rest():
    chain = Chain(lambda: chain.batch.recall(), repr, repr)
    assert chain.run() == ["stored"]
    assert chain.reported == ["returned", "returned"]


def test_a_batch_is_cut_short_by_many_long_errors_but_not_by_as_many_short_ones():
    def errors_of(message):
        def fail():
            raise ValueError(message)

        orders, ends = [Order(at, "run-1", at, f"t{at}", 1, "") for at in range(300)], []
        batch = BatchRun(orders, lambda _, outcome: (type(outcome.error), False), give_back, ends.extend)
        return set(batch.run(lambda *_: perform(fail)) + ends)

    assert errors_of("no") == {ValueError}
    assert errors_of("no" * 20_000) == {ValueError, "returned"}


def reports_of(monkeypatch, count, call_secs, **options):
    """Run a batch on a virtual clock, and return the time and the contents of each report."""
    now, reports = [0.0], []
    monkeypatch.setattr(batch_run, "time", SimpleNamespace(monotonic=lambda: now[0]))

    def call(*_):
        now[0] += call_secs
        return CallOutcome(None, None, now[0] - call_secs, now[0])

    def report(ends):
        reports.append((now[0], ends))

    orders = [Order(at, "run-1", at, f"t{at}", 1, "", expected_secs=count * call_secs) for at in range(count)]
    batch = BatchRun(orders, lambda order, _: (order.task, True), give_back, report)
    batch.report_progress(**options)
    report(batch.run(call))
    return reports


@pytest.mark.parametrize("count", [11, 30, 1000])
def test_a_batch_of_a_second_reports_at_least_four_times_and_returns_nothing(monkeypatch, count):
    times, ends = zip(*reports_of(monkeypatch, count, 1 / count), strict=True)
    assert max(np.diff([0, *times])) < 0.25
    assert len(times) <= 7
    assert [task for part in ends for task in part] == list(range(count))


def test_a_long_batch_that_should_end_returns_the_rest_with_its_first_report(monkeypatch):
    (secs, ends), *_ = reports_of(monkeypatch, 100, 0.01, should_end=lambda: True)
    assert secs < 0.25
    assert ends.count("returned") > 75
