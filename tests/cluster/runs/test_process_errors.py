"""An error that only calls in a process raise says so, and an ordinary error does not."""

import calendar
import os

import pandas as pd
import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.runs import process_errors


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def extension(monkeypatch):
    """The program has added something to a library, as by registering a pandas accessor."""
    monkeypatch.setattr(calendar, "holidays", range(1000), raising=False)


@pytest.fixture
def patient(monkeypatch):
    """On a loaded machine, the failures after the first may take longer than a reader waits for them."""
    monkeypatch.setattr(process_errors, "EVIDENCE_SECS", SOON)


def holiday(at):
    return calendar.holidays[at]


def invert(number):
    return 1 / number


def note_of(error):
    notes = [note for note in getattr(error, "__notes__", ()) if "another process" in note]
    assert len(notes) <= 1
    return "".join(notes)


def note_when_read(run):
    with pytest.raises(af.TaskFailed) as caught:
        run.result()
    run.wait()
    return note_of(caught.value)


@pytest.mark.slow
def test_an_error_that_the_calls_on_threads_did_not_raise_names_the_remedies(cluster, moves_to_processes):
    note = note_when_read(cluster.map(holiday, range(40), executor="auto"))
    assert "no call of holiday() on a thread has raised AttributeError" in note
    assert 'executor="threads"' in note
    assert "initializer=" in note


@pytest.mark.slow
def test_an_error_that_a_call_on_a_thread_raised_too_has_no_note(cluster, moves_to_processes):
    run = cluster.map(lambda _: {}[os.getpid()], range(40), executor="auto")
    errors = run.results(errors="return").values()
    assert len({error.__cause__.args for error in errors}) > 1
    assert not any(map(note_of, errors))


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"chunksize": 5}])
def test_the_first_error_has_a_note_if_no_call_succeeds_in_processes(cluster, options, patient):
    for _ in range(5):
        note = note_when_read(cluster.map(holiday, range(200), executor="processes", **options))
        assert "no call of holiday() has succeeded" in note


@pytest.mark.slow
def test_the_note_reaches_single_calls_dynamic_maps_and_later_runs(patient):
    with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
        assert note_when_read(cluster.submit(holiday, 1))
        assert note_when_read(cluster.map(holiday, cluster.submit(list, range(5))))
        assert note_when_read(cluster.submit(str, cluster.submit(holiday, 1)))
        flow = af.Workflow()
        flow.add(sum, flow.map(holiday, flow.map(abs, range(50))))
        assert note_when_read(cluster.submit(flow))
        assert cluster.submit(holiday, 1, executor="threads").result() == 1


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, -7])
def test_one_bad_input_among_good_ones_has_no_note(cluster, first):
    numbers = range(first, first + 20)
    for _ in range(5):
        assert not note_when_read(cluster.map(invert, numbers, executor="processes"))
    assert not note_when_read(cluster.map(invert, numbers, executor="processes", chunksize=10))
    assert not note_when_read(cluster.apply(invert, pd.Series(numbers), executor="processes", chunksize=50))


@pytest.mark.slow
def test_a_bad_input_has_no_note_if_the_good_ones_came_from_the_cache(tmp_path):
    with af.Cluster(masters=1, workers=1, executor="processes", cache=tmp_path) as cluster:
        for _ in range(2):
            assert not note_when_read(cluster.map(invert, range(5)).wait())
            assert not note_when_read(cluster.map(invert, cluster.submit(list, range(5))).wait())


def test_an_error_on_threads_and_the_death_of_a_process_have_no_note(cluster):
    assert not note_when_read(cluster.submit(invert, 0))
    assert not note_when_read(cluster.submit(invert, 0, executor="auto"))
    assert not note_when_read(cluster.submit(os._exit, 1, executor="processes"))


@pytest.mark.slow
def test_a_slow_call_does_not_hold_up_the_error_of_another(cluster, gate):
    passed = gate.passed
    run = cluster.map(lambda number: 1 / number and passed(), [0, 1], executor="processes")
    with pytest.raises(ZeroDivisionError) as caught:
        run.result()
    assert not note_of(caught.value)
    gate.open()
    run.wait()
