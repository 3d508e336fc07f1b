"""A long wait names the option that would halve it."""

import threading

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.observe.waiting import WaitStatus, advice, progress_text, watcher
from agentflow.observe.waiting.terminal_line import line


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("secs", "option"), [(2e-6, "chunksize=100"), (2e-5, "chunksize=100"), (1e-4, "")])
def test_a_run_too_large_to_explain_is_advised_from_a_sample(monkeypatch, secs, option):
    monkeypatch.delattr(advice, "run_status")
    with af.Cluster(masters=1) as cluster:
        run = cluster.map(abs, range(4000)).wait()
        # The times are written down, so that the machine's load cannot change the advice.
        monkeypatch.setattr(advice, "_secs", lambda row: secs)
        assert advice.halving_option(progress_of(run), waited_s=2) == option


def test_a_map_with_batch_size_is_not_advised_to_use_chunks(monkeypatch):
    monkeypatch.delattr(advice, "run_status")
    monkeypatch.setattr(advice, "SAMPLE", 200)
    monkeypatch.setattr(advice, "_secs", lambda row: 2e-6)
    with af.Cluster(masters=1) as cluster:
        run = cluster.map(sorted, range(400), batch_size=50).wait()
        assert advice.halving_option(progress_of(run), waited_s=0) == ""


def test_the_line_shows_the_advice_during_the_wait_and_after_it(monkeypatch):
    texts, advised = [], threading.Event()

    class Line:
        def show(self, status):
            texts.append(progress_text(status))
            if status.option:
                advised.set()

    monkeypatch.setattr(watcher, "line_for", lambda run: Line())
    monkeypatch.setattr(watcher, "ADVICE_SECS", (0,) * 1000)
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        cluster.map(lambda _: advised.wait(0.3), range(100)).wait(SOON)
    assert texts[-1].startswith("100 tasks, waited")
    assert texts[-1].endswith(". af.Cluster(workers=1, max_tasks=4) could at least halve the time")


def test_a_narrow_terminal_drops_the_bar_and_not_the_advice():
    status = WaitStatus("map clean", (9000, 0, 0, 1000, 0, 0, 0, 0), 3.0, option="chunksize=100")
    assert line(status, 79).startswith("1,000 of 10,000 tasks, 3 s so far. chunksize=100 could")
    assert line(status, 200).startswith("map clean")


def test_the_line_withdraws_its_advice_while_the_run_is_stopped():
    sim = af.Simulation(masters=1, workers=1, seed=1).run_for(5)
    run = sim.map(abs, range(40), duration=1)
    watch = watcher.Watcher(progress_of(run), run)
    watch._option = "chunksize=10"
    sim.run_for(2.5)
    assert watch._status(over=False).option
    sim.pause("worker-1")
    assert not watch._status(over=False).option
