"""How a task's tqdm bars become its progress."""

import contextvars
import io

import pytest

from agentflow._util.patching import FOR_TASKS
from agentflow.core.nodes.messages import Order
from agentflow.execution.task_context.current_task import current_task, enter
from agentflow.execution.task_context.output_hooks import follow_libraries
from agentflow.task_output import captured_output
from agentflow.task_output.live_output import OutputBoard

tqdm = pytest.importorskip("tqdm").tqdm


@pytest.fixture(autouse=True)
def _without_monitor_thread(monkeypatch):
    monkeypatch.setattr(tqdm, "monitor_interval", 0)


@pytest.fixture(autouse=True)
def patches_held():
    """Keep another test's cluster from undoing the patches when it becomes idle."""
    FOR_TASKS.hold(watch)
    yield
    FOR_TASKS.release(watch)


def watch(task):
    """Run a generator function as a task. Return its (done, total) at each `yield`, and its output."""
    board, capture, seen = OutputBoard(), captured_output.Capture(), []

    def run():
        enter(Order(1, "run-1", 0, "t", 1, ""), "w1", board.pool)
        for _ in task():
            board.refresh()
            seen.append((board.get(1).done, board.get(1).total))

    follow_libraries()
    captured_output.begin(capture)
    try:
        contextvars.Context().run(run)
        return seen, capture.take()
    finally:
        captured_output.end()


def test_manual_updates_count_at_once_also_when_the_total_comes_later():
    def task():
        with tqdm() as bar:
            yield bar.update(2)
            yield bar.reset(total=8)
            yield bar.update(0.5)

    assert watch(task)[0] == [(2, None), (0, 8), (0.5, 8)]


def test_the_outermost_open_bar_with_a_total_counts():
    def task():
        for _ in tqdm(iter("a")):
            for _ in tqdm("ab"):
                yield list(tqdm("abc"))
        yield list(tqdm("abcde"))

    assert watch(task)[0] == [(0, 2), (1, 2), (5, 5)]


def test_the_tasks_own_report_takes_precedence():
    def task():
        current_task().progress(1, 10)
        yield list(tqdm("abc"))

    assert watch(task)[0] == [(1, 10)]


def test_a_bar_in_a_file_is_drawn_there_and_a_disabled_one_counts_for_nothing():
    file = io.StringIO()

    def task():
        list(tqdm("ab", file=file, mininterval=0))
        yield list(tqdm("abc", disable=True))

    assert watch(task) == ([(2, 2)], "")
    assert "| 1/2 " in file.getvalue()


def test_a_bar_outside_a_task_is_drawn_as_usual(capsys):
    follow_libraries()
    assert list(tqdm("ab", mininterval=0)) == ["a", "b"]
    assert "\r 50%" in capsys.readouterr().err


def test_the_widget_of_a_tasks_bar_is_not_displayed():
    from tqdm.notebook import trange

    def task():
        yield from trange(2)

    assert watch(task) == ([(0, 2), (1, 2)], "")
