import logging
import sys

import pytest

import agentflow as af
from agentflow.execution import advice
from agentflow.execution.advice import Advisor


@pytest.mark.parametrize(
    ("idle_cores", "call_secs", "secs", "count"),
    [(1, 0.003, 10, 1), (1, None, 10, 1), (0.1, 0.003, 10, 0), (1, 1e-5, 10, 0), (1, 0.003, 1, 0)],
    ids=["short calls", "long calls", "busy machine", "tiny calls", "brief job"],
)
def test_processes_are_advised_once_and_only_if_they_would_help(
    monkeypatch, caplog, idle_cores, call_secs, secs, count
):
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: True, raising=False)
    advisor = Advisor()
    for tenth in range(10 * secs):
        monkeypatch.setattr(advice, "_idle_secs", lambda now=tenth / 10: now * idle_cores)
        advisor.note_serial("parse", tenth / 10, call_secs, 2)
    assert len(caplog.messages) == count
    for text in caplog.messages:
        assert "one of 2 cores for 2.0 s" in text
        assert "up to 1.0 s" in text
        assert text.endswith('af.Cluster(executor="processes")')


@pytest.mark.parametrize(
    ("tasks", "copy_secs", "call_secs", "count"),
    [(100, 0.02, 0.001, 1), (100, 0.02, 0.1, 0), (2, 1.0, 0.001, 0), (10_000, 1e-4, 0.0, 0)],
    ids=["slow copies", "slower calls", "few tasks", "small argument"],
)
def test_copies_are_reported_once_if_they_take_longer_than_the_calls(
    caplog, tasks, copy_secs, call_secs, count
):
    advisor = Advisor()
    for _ in range(tasks):
        advisor.note_copies("look_up", 1, copy_secs, call_secs)
    assert len(caplog.messages) == count
    assert all("13 tasks of look_up have spent 0.26 s" in each for each in caplog.messages)


def test_advice_reaches_the_user_and_not_the_output_of_a_task(capsys, monkeypatch):
    monkeypatch.setattr(logging.getLogger("agentflow"), "propagate", False)
    monkeypatch.setattr(advice, "COPY_SECS", 0.0)
    rows = [{"tags": [i]} for i in range(20_000)]
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.map(lambda i, rows: rows.pop(), range(12), rows=rows).result()
    assert capsys.readouterr().err.count("on copying their arguments") == 1
