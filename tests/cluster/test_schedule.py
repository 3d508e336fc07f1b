"""Work that is submitted again and again: when, and once for each time."""

import datetime as dt
import functools
import sys
import time
from types import ModuleType, SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster import schedule
from agentflow.cluster.schedule import next_time, work_digest
from agentflow.core.control.commands import Tick
from agentflow.core.scheduling.cron import Cron

BERLIN = ZoneInfo("Europe/Berlin")


def at(text, zone=BERLIN):
    return dt.datetime.fromisoformat(text).replace(tzinfo=zone).timestamp()


@pytest.mark.parametrize(
    ("line", "after", "expected"),
    [
        ("30 6 * * *", "2026-12-24T06:30", "2026-12-25T06:30+01:00"),
        ("30 2 * * *", "2026-03-28T12:00", "2026-03-29T03:00+02:00"),  # 2:30 is not there on that day
        ("30 2 * * *", "2026-10-24T12:00", "2026-10-25T02:30+02:00"),  # 2:30 comes twice
        ("30 2 * * *", "2026-10-25T02:30", "2026-10-26T02:30+01:00"),
    ],
)
def test_a_line_of_cron_goes_by_the_clock_of_its_place(line, after, expected):
    found = next_time(at(after), None, Cron(line), BERLIN)
    assert found == dt.datetime.fromisoformat(expected).timestamp()


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("night", ["2026-03-29", "2026-10-25"])
def test_when_the_clocks_change_wildcards_keep_their_pace_and_a_fixed_time_comes_once(
    night, is_local, request
):
    if is_local:
        if not hasattr(time, "tzset"):
            pytest.skip("the time zone of a process cannot be set here")
        request.addfinalizer(time.tzset)
        request.getfixturevalue("monkeypatch").setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
    zone, midnight = None if is_local else BERLIN, at(night)
    quarters = [midnight + 900 * number for number in range(24)]
    assert [next_time(each, None, Cron("*/15 * * * *"), zone) - each for each in quarters] == [900] * 24
    fixed = {next_time(each, None, Cron("30 2 * * *"), zone) for each in quarters}
    shown = sorted(dt.datetime.fromtimestamp(each, BERLIN).strftime("%d %H:%M") for each in fixed)
    assert shown == (["29 03:00", "30 02:30"] if "-03-" in night else ["25 02:30", "26 02:30"])


def test_the_next_time_is_later_in_spite_of_rounding():
    times = [1.8e9]
    for _ in range(100):
        times.append(next_time(times[-1], 0.1, None))
    assert times[-1] - times[0] == pytest.approx(10.0, abs=0.11)


def test_programs_that_repeat_work_agree_on_the_times():
    assert [next_time(now, 600.0, None) for now in (0.0, 1.0, 599.9, 600.0)] == [600.0, 600.0, 600.0, 1200.0]


def test_work_is_submitted_whenever_it_is_due(fresh):
    schedule = fresh.schedule(lambda: 7, every=0.05, name="often")
    until(lambda: len(fresh.runs) >= 3)
    assert schedule.last.result(timeout=SOON) == 7
    other = fresh.schedule(int, every=dt.timedelta(days=2), name="often")
    known = len(fresh.runs)
    assert repr(schedule).startswith("<Schedule 'often' (every 0.05 s): stopped, last run-")
    assert 0 < (other.next - dt.datetime.now(dt.UTC)).total_seconds() <= 2 * 86400
    fresh.close()
    other.wait()
    assert "stopped" in repr(other)
    assert len(fresh.runs) == known


def test_a_run_that_fails_is_logged(fresh, caplog):
    nightly = fresh.schedule(functools.partial(int, "two"), every=3600, name="nightly")
    nightly.submit(time.time())
    until(lambda: caplog.messages)
    assert "'nightly': 1 task of run-1" in caplog.messages[0]
    assert "ValueError" in caplog.messages[0]


@pytest.mark.ci_cases(1)
def test_a_time_has_one_run_however_many_programs_keep_the_schedule(anywhere, gate):
    flow = af.Workflow("nightly")
    flow.add(gate.passed)
    mine, yours = (anywhere.schedule(flow, cron="0 0 1 1 *", name="nightly") for _ in range(2))
    first = mine.submit(3600.0)
    assert yours.submit(3600.0) is first
    assert first.key == "nightly at 1970-01-01T01:00:00.000+00:00"
    assert mine.submit(7200.0) is None, "the run before is still under way"
    anew = anywhere.schedule(flow, cron="0 0 1 1 *", name="nightly")
    assert anew.submit(7200.0) is None, "nor does a program that was started again overtake it"
    gate.open()
    first.wait(SOON)
    assert mine.submit(7200.0).id != first.id
    anew.stop()


def test_a_clock_that_is_set_back_does_not_silence_a_schedule(live, monkeypatch):
    now, looks = dt.datetime(2031, 1, 1, tzinfo=dt.UTC).timestamp(), iter([False, True])
    monkeypatch.setattr(schedule, "time", SimpleNamespace(time=lambda: now))
    made = schedule.Schedule(live._runs, int, every=600.0, cron=None, name="often", timezone=None)
    now = dt.datetime(2026, 12, 24, 12, 5, tzinfo=dt.UTC).timestamp()
    monkeypatch.setattr(made, "_end", SimpleNamespace(wait=lambda _: next(looks)))
    made._keep()
    assert made.next == dt.datetime(2026, 12, 24, 12, 10, tzinfo=dt.UTC)
    assert made.last is None


@pytest.mark.parametrize(
    ("when", "why"),
    [
        ({}, "say when"),
        ({"every": 5, "cron": "@daily"}, "say when"),
        ({"every": 0}, "every must be seconds"),
        ({"every": "5 min"}, "every must be seconds"),
        ({"cron": "@daily", "timezone": "Mars/Olympus"}, "there is no time zone"),
    ],
)
def test_a_schedule_without_a_time_is_refused(live, when, why):
    with pytest.raises(af.InvalidConfig, match=why):
        live.schedule(int, **when)


@pytest.mark.parametrize("when", [{"every": 600.0, "cron": None}, {"every": None, "cron": "*/10 * * * *"}])
def test_after_a_sleep_only_the_last_missed_time_has_a_run(fresh, monkeypatch, when):
    now, looks = at("2026-12-24T22:05"), iter([False, False, True])
    monkeypatch.setattr(schedule, "time", SimpleNamespace(time=lambda: now))
    made = schedule.Schedule(fresh._runs, int, name="often", timezone="UTC", **when)
    now = at("2026-12-27T08:25")
    monkeypatch.setattr(made, "_end", SimpleNamespace(wait=lambda _: next(looks)))
    made._keep()
    assert [run.key for run in fresh.runs.values()] == ["often at 2026-12-27T07:20:00.000+00:00"]
    assert made.next.timestamp() == at("2026-12-27T08:30")


def test_a_program_that_has_submitted_before_does_not_overtake_the_run_of_another(fresh, gate, caplog):
    mine = schedule.Schedule(fresh._runs, int, every=60, cron=None, name="shared", timezone=None)
    yours = schedule.Schedule(fresh._runs, gate.passed, every=60, cron=None, name="shared", timezone=None)
    mine.submit(60.0).wait(SOON)
    second = yours.submit(120.0)
    assert mine.submit(180.0) is None
    flow = af.Workflow("raced")
    flow.add(int)
    with pytest.raises(af.Refused, match=f"{second.id} is still under way"):
        fresh._runs.submit(flow, "shared at 240", None, tick=Tick("shared", 240.0))
    gate.open()
    second.wait(SOON)
    second.release()
    assert mine.submit(120.0) is None
    assert "already had a run" in caplog.text
    assert mine.submit(300.0) is not None


def test_other_work_of_another_program_under_a_default_name_is_reported(fresh, caplog):
    mine, yours = (
        schedule.Schedule(fresh._runs, job_for(table), every=60, cron=None, name=None, timezone=None)
        for table in "ab"
    )
    assert mine.submit(60.0).result(timeout=SOON) == "a"
    assert yours.submit(60.0) is None
    assert "give each its own name=" in caplog.text


YEARLY = {"cron": "@yearly"}


def job_for(table):
    def job():
        return table

    return job


def flow_for(table):
    flow = af.Workflow("load")
    flow.add(len, [flow.add(str, table)])
    return flow


@pytest.mark.parametrize(
    "make",
    [
        lambda which: [lambda: "backup", lambda: "report"][which],
        lambda which: lambda: which,
        lambda which: lambda table=which: table,
        lambda which: functools.partial(print, which),
        lambda which: functools.partial(print, end=str(which)),
    ],
)
def test_different_lambdas_and_partials_all_run_and_each_replaces_its_like(fresh, make):
    first, second, again = (fresh.schedule(make(which), **YEARLY) for which in (0, 1, 0))
    assert (first.is_stopped, second.is_stopped, again.is_stopped) == (True, False, False)
    assert first.name == again.name != second.name


@pytest.mark.parametrize("make", [job_for, flow_for, lambda table: functools.partial(len, [table])])
def test_a_default_name_replaces_the_same_work_silently_and_other_work_or_times_with_a_warning(fresh, make):
    first, again = (fresh.schedule(make("a"), **YEARLY) for _ in range(2))
    assert first.is_stopped
    with pytest.raises(RuntimeWarning):
        fresh.schedule(make("b"), **YEARLY)
    assert not again.is_stopped, "a warning that is an error changes nothing"
    with pytest.warns(RuntimeWarning, match="give each its own name="):
        fresh.schedule(make("a"), cron="@monthly")
    assert again.is_stopped


def test_an_edited_cell_replaces_its_own_schedules_and_no_others(fresh, monkeypatch):
    def run_cell(cell, *works):
        monkeypatch.setattr(schedule, "current_cell", lambda: cell)
        return [fresh.schedule(work, **YEARLY) for work in works]

    old = run_cell(("top", 1), lambda: 1, lambda: 2, job_for("a"))
    others = run_cell(("below", 2), lambda: 3)
    new = run_cell(("top", 3), lambda: 10, lambda: 2, job_for("b"))
    assert all(each.is_stopped for each in old)
    assert not any(each.is_stopped for each in others + new)


@pytest.mark.parametrize("call", ["utils.report", "lambda: utils.report()", "lambda: report()"])
def test_equal_calls_into_other_projects_are_other_work(tmp_path, monkeypatch, call):
    def work(project, rate):
        (file := tmp_path / f"{project}.py").write_text(f"RATE = {rate}\ndef report(): return RATE\n")
        utils = ModuleType("utils")
        utils.__file__ = str(file)
        exec(file.read_text(), vars(utils))
        monkeypatch.setitem(sys.modules, "utils", utils)
        return work_digest(eval(call, {"utils": utils, "report": utils.report, "__name__": "__main__"}))

    assert work("sales", 1) == work("copy", 1) != work("stock", 2)


def test_a_schedule_whose_home_is_gone_stops_and_says_why(monkeypatch, caplog):
    def refuse(self, due):
        raise af.Closed("etl was deleted")

    monkeypatch.setattr(schedule.Schedule, "submit", refuse)
    with af.Cluster(masters=1, workers=1) as cluster:
        kept = cluster.schedule(int, every=0.01)
        with pytest.raises(af.Closed, match="etl was deleted"):
            kept.wait()
        assert kept.is_stopped
    assert "schedule 'int' has stopped: etl was deleted" in caplog.text
