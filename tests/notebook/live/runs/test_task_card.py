"""A task's card says whose error it shows, keeps the frames of a long one, and gives advice about its own run."""

import sys

import pytest

import agentflow as af
from agentflow.notebook.live.runs.run import RunScene


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1, seed=1)


def card(run):
    return RunScene(run).action("explain", {"task": 0}).call()


def test_the_error_of_an_earlier_attempt_is_labelled(sim):
    answers = ["1", "one"]
    run = sim.submit(lambda: int(answers.pop())).wait()
    assert card(run)["earlier_attempt"] is None
    completed = card(run.retry().wait())
    assert "ValueError" in completed["traceback"]
    assert completed["earlier_attempt"] == 1


@pytest.mark.parametrize("body", ["x" * 9000, "    <td>x</td>\n" * 500], ids=["one line", "many lines"])
def test_long_messages_are_cut_with_a_mark_and_leave_the_frames(sim, body):
    def request():
        raise OSError(f"begin {body} end")

    def fetch():
        try:
            request()
        except OSError as error:
            raise ValueError(f"start {body} finish") from error

    text = card(sim.submit(fetch).wait())["traceback"]
    for part in (
        "in request",
        "OSError: begin",
        " end",
        "ValueError: start",
        " finish",
        "characters left out",
    ):
        assert part in text
    assert "raise ValueError" in text


def test_advice_names_the_run_of_the_card(sim, monkeypatch):
    first, second = sim.submit(int, "one").wait(), sim.submit(int, "two").wait()
    for name, value in {"sim": sim, "run": first}.items():
        monkeypatch.setattr(sys.modules["__main__"], name, value, raising=False)
    assert "; run.retry() tries again" in card(first)["text"]
    assert "; sim.runs['run-2'].retry() tries again" in card(second)["text"]
    assert " sim.runs['run-2'].rerun('int', debug=True)" in card(second)["text"]
