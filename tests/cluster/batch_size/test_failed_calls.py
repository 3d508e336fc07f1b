"""The exception of a failed call is stored once, and each of its rows can read it."""

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.core.control.snapshot import save

TEXTS = [f"{number:04}" * 50 for number in range(300)]


def unavailable(texts):
    raise ConnectionRefusedError(f"could not send {texts}")


def count_refusals(results):
    return sum(isinstance(each, ConnectionRefusedError) and TEXTS[-1] in str(each) for each in results)


@pytest.mark.ci_cases(2)
def test_every_row_and_every_reader_gets_the_whole_exception(everywhere):
    def unavailable(texts):  # a home cannot import this module
        raise ConnectionRefusedError(f"could not send {texts}")

    def lengths(results):
        return {(type(each), len(str(each))) for each in results}

    expected = {(ConnectionRefusedError, len(f"could not send {TEXTS[:20]}"))}
    flow = af.Workflow()
    rows = flow.map(unavailable, TEXTS[:20], batch_size=20, return_exceptions=True)
    reader = flow.add(lengths, rows)
    run = everywhere.submit(flow).wait(SOON)
    assert run.result(reader) == lengths(run.result(rows)) == expected


def test_the_store_and_the_tables_do_not_repeat_a_large_error_for_each_row(sim):
    run = sim.map(unavailable, TEXTS, batch_size=300, return_exceptions=True).wait()
    backend = backend_of(sim)
    attempts = [row.attempt for row in backend.plane().runs[run.id].history]
    assert sum(("error", attempt) in backend.calls.objects for attempt in attempts) == 1
    assert len(save(backend.plane())) < 3000 * len(TEXTS)  # the message has 60,000 characters
    assert count_refusals(run.result()) == len(TEXTS)


def test_the_rows_of_a_large_error_have_one_cause_and_its_traceback(sim):
    run = sim.map(unavailable, TEXTS, batch_size=300).wait()
    with pytest.raises(af.TaskFailed) as raised:
        run.result("unavailable[299]")
    assert "in unavailable" in raised.value.traceback
    assert len(run.frames.errors()) == 1
