"""The warning that the first attempts of a job all fail."""

from urllib.error import HTTPError

import pytest

import agentflow as af


def wrong_key(row):
    raise PermissionError(f"401: the key is not valid for row {row}")


def late_map(sim):
    flow = af.Workflow()
    flow.map(wrong_key, flow.add(list, range(100)), retries=3)
    return sim.submit(flow).wait()


def column(sim):
    pandas = pytest.importorskip("pandas")
    return sim.apply(wrong_key, pandas.Series(range(100)), retries=3).wait()


def warnings_in(caplog):
    return [each for each in caplog.messages if "has not succeeded" in each]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "job",
    [
        lambda sim: sim.map(wrong_key, range(100), retries=3).wait(),
        lambda sim: list(sim.imap(wrong_key, range(100), retries=3, return_exceptions=True)),
        lambda sim: list(sim.imap(wrong_key, range(9), retries=3, return_exceptions=True, buffersize=1)),
        late_map,
        pytest.param(column, marks=pytest.mark.slow),
    ],
)
def test_a_job_that_only_fails_gets_one_warning(sim, caplog, job):
    job(sim)
    (warning,) = warnings_in(caplog)
    assert warning.startswith("wrong_key() has not succeeded yet, and ")
    assert "calls have failed with PermissionError: 401: the key is not valid for row" in warning


def test_the_warning_needs_no_wait_and_comes_before_any_task_has_failed(sim, caplog):
    run = sim.map(wrong_key, range(100), retries=3, max_running=2)
    assert sim.run_until(lambda _: warnings_in(caplog))
    assert sum(sim.plane().runs[run.id].tries) <= 12


def test_retries_that_succeed_get_no_warning(sim, caplog):
    def flaky(row):
        if (row < 5 or row > 40) and af.current_task().number == 1:
            raise ConnectionError

    sim.map(flaky, range(100), retries=1).result()
    list(sim.imap(flaky, range(100), retries=1, buffersize=20))
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("closed_secs", "count"), [(5, 0), pytest.param(40, 1, marks=pytest.mark.slow)])
def test_being_told_to_wait_gets_a_warning_only_if_it_goes_on(sim, caplog, closed_secs, count):
    def ask(row):
        if sim.now < closed_secs:
            raise HTTPError("https://example.org", 429, "Too Many Requests", {"Retry-After": "2"}, None)

    sim.map(ask, range(20), retries=30).result()
    assert len(warnings_in(caplog)) == count


def test_a_single_task_and_errors_that_are_not_retried_get_no_warning(sim, caplog):
    sim.submit(wrong_key, 0, retries=10).wait()
    sim.map(wrong_key, range(50)).wait()
    sim.map(wrong_key, range(50), retries=3, retry_on=ConnectionError).wait()
    assert not warnings_in(caplog)
