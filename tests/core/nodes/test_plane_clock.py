"""Masters and workers whose clocks differ or step: durations stay right, and dates follow the leader's wall clock."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.control.commands import (
    AttemptState,
    CompletedRange,
    Completion,
    RegisterWorker,
    Report,
    RetryDelay,
    RetryRun,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import load, save
from agentflow.core.machine import Local, Persist, Persisted, Received, Send, Stalled, Woken
from agentflow.core.nodes.master import Master, MasterConfig
from agentflow.core.nodes.messages import Ask, Enrol
from agentflow.core.nodes.plane_clock import PlaneClock, WallClock
from agentflow.core.raft import RaftConfig, Stored, Transfer
from agentflow.storage.memory import MemoryDisk

HOURS = 8 * 3600.0
START = 10 * HOURS
NAMES = ("m1", "m2", "m3")


class Home:
    """Three masters in virtual time. Each life of a master has a clock of its own, `ahead` of the true time."""

    def __init__(self, slots=1):
        raft = RaftConfig(peers=NAMES, heartbeat_interval_ms=200, election_timeout_ms=500)
        self.config = MasterConfig(raft, offline_after=1e9, shares_clock=False)
        self.now, self.number, self.cut = START, 0, set()
        self.disks = {name: MemoryDisk() for name in NAMES}
        self.masters, self.ahead = {}, {}
        for name in NAMES:
            self.restart(name)
        self.say("w", Enrol(RegisterWorker("w", 1, slots=slots)))

    def restart(self, name, ahead=0.0):
        self.ahead[name] = ahead
        stored = self.disks[name].load() or Stored()
        seed = NAMES.index(name)
        self.masters[name] = Master(name, self.config, stored=stored, seed=seed, now=self.now + ahead)

    def give(self, name, event):
        events = [(name, event)]
        while events:
            name, event = events.pop(0)
            master = self.masters[name]
            master.handle(event, self.now + self.ahead[name])
            for effect in master.ready():
                if isinstance(effect, Persist):
                    self.disks[name].save(effect.write)
                    events.append((name, Persisted(effect.id)))
                elif isinstance(effect, Send) and effect.to in NAMES and not {name, effect.to} & self.cut:
                    events.append((effect.to, Received(name, effect.message)))
            master.check_invariants()

    def pass_time(self, seconds):
        end = self.now + seconds
        while True:
            due, name = min((each.deadline - self.ahead[name], name) for name, each in self.masters.items())
            if due > end:
                self.now = end
                return
            self.now = max(self.now, due) + 1e-9
            self.give(name, Woken())

    @property
    def leader(self):
        while not (serving := [each for each in self.masters.values() if each.is_serving]):
            self.pass_time(0.05)
        return max(serving, key=lambda each: each.raft.term)

    @property
    def follower(self):
        return next(name for name in NAMES if name != self.leader.id)

    def hand_to(self, name):
        while self.leader.id != name:
            self.give(self.leader.id, Local(0, Transfer(name)))
            self.pass_time(0.25)

    def say(self, source, message):
        self.give(self.leader.id, Received(source, message))

    def ask(self, command):
        self.number += 1
        self.say("c", Ask(self.number, self.number, command))

    def submit(self, **options):
        self.ask(SubmitRun("", "flow", ("a",), ((),), (TaskOptions(**options),), rules=RULES))
        return f"run-{self.leader.plane.made[0]}"

    def report(self, settlement=Settlement.COMPLETED, took=0.0, ahead=0.0, **more):
        (attempt,) = self.leader.plane.live
        end = self.now + ahead
        self.say("w", Report("w", 1, (Completion(attempt, settlement, end - took, end, **more),)))

    def run(self, run_id):
        return self.leader.plane.runs[run_id]

    def time_until(self, condition, since):
        while not condition() and self.now < since + 60:
            self.pass_time(0.1)
        return self.now - since


def new_leader(home, ahead):
    name = home.follower
    home.restart(name, ahead)
    home.hand_to(name)


def restart_of_all(home, ahead):
    for name in NAMES:
        home.restart(name, ahead)


def clock_is_set(home, ahead):
    home.give(home.leader.id, Local(0, WallClock(ahead)))


def suspension(home, ahead):
    for name in NAMES:
        home.ahead[name] += abs(ahead)
    for name in NAMES:
        home.masters[name].handle(Stalled(abs(ahead)), home.now + home.ahead[name])


CHANGES = [new_leader, restart_of_all, clock_is_set, suspension]
any_change = pytest.mark.parametrize("change", CHANGES)
either_way = pytest.mark.parametrize("ahead", [HOURS, -HOURS])


@any_change
@either_way
def test_a_silent_worker_times_out_after_one_leader_has_waited_for_the_whole_timeout(change, ahead):
    home = Home()
    run, since = home.submit(timeout=10.0), home.now
    home.pass_time(6.0)
    change(home, ahead)
    # The log has no heartbeats, so a new leader cannot know how long the worker was silent before its term.
    due = 16.0 if change in (new_leader, restart_of_all) else 10.0
    assert due <= home.time_until(lambda: home.run(run).done, since) < due + 2.5
    assert home.run(run).history[0].state is AttemptState.TIMED_OUT


@pytest.mark.ci_cases(6)
@any_change
@either_way
@pytest.mark.parametrize("settlement", [Settlement.FAILED, Settlement.POSTPONED])
def test_a_backoff_or_delay_is_neither_early_nor_postponed(change, ahead, settlement):
    home = Home()
    home.submit(retries=1, backoff=RetryDelay(10.0))
    home.report(settlement, pause=10.0)
    since = home.now
    home.pass_time(6.0)
    change(home, ahead)
    assert 10.0 <= home.time_until(lambda: home.leader.plane.live, since) < 12.5


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(CHANGES), st.floats(60, HOURS), st.sampled_from([1, -1])), max_size=4)
)
def test_any_series_of_changes_delays_a_postponed_task_by_seconds_and_all_masters_agree(changes):
    home = Home()
    home.submit()
    home.report(Settlement.POSTPONED, pause=15.0)
    since = home.now
    for change, size, sign in changes:
        home.pass_time(1.5)
        change(home, size * sign)
    assert 15.0 <= home.time_until(lambda: home.leader.plane.live, since) < 15.2 + 2.5 * len(changes)
    home.pass_time(1.0)
    assert len({save(each.plane) for each in home.masters.values()}) == 1


def test_a_step_that_the_log_lost_is_not_counted_as_time():
    home = Home(slots=2)
    run = home.submit()
    home.report(Settlement.POSTPONED, pause=20.0)
    since, first = home.now, home.leader
    clock_is_set(home, HOURS)
    home.cut = set(NAMES)
    home.submit()
    home.pass_time(3.0)
    assert not first.is_serving
    assert first.clock.ahead == pytest.approx(0.0, abs=1e-3)
    home.cut = set()
    assert 20.0 <= home.time_until(lambda: home.run(run).state[0] == StateCode.RUNNING, since) < 25.0


@pytest.mark.parametrize("is_put_back", [False, True])
def test_a_waiting_task_does_not_age_by_a_step(is_put_back):
    home = Home()
    first = home.submit(priority=1)
    low = first if is_put_back else home.submit(priority=1)
    home.pass_time(1.0)
    new_leader(home, HOURS)
    urgent = home.submit(priority=4)
    assert load(save(home.leader.plane)).tables.steps == home.leader.plane.tables.steps
    home.report(Settlement.RETURNED if is_put_back else Settlement.COMPLETED)
    assert (home.run(urgent).state[0], home.run(low).state[0]) == (StateCode.RUNNING, StateCode.READY)


@either_way
def test_dates_follow_the_wall_clock_and_a_retried_run_has_no_negative_duration(ahead):
    home = Home()
    before, then = home.submit(), home.now
    home.report(Settlement.FAILED)
    clock_is_set(home, ahead)
    after = home.submit()
    home.report()
    assert home.run(before).submitted_at == pytest.approx(then, abs=0.01)
    assert home.run(after).submitted_at == pytest.approx(home.now + ahead, abs=0.01)
    home.ask(RetryRun(before))
    home.pass_time(1.0)
    home.report(took=1.0)
    run = home.run(before)
    times = [run.submitted_at, *(row.finished for row in run.history), run.finished_at + 1e-6]
    assert times == sorted(times)


@either_way
def test_an_attempt_is_dated_by_the_leaders_clock_and_measured_by_the_workers(ahead):
    home = Home()
    run, since = home.submit(), home.now
    home.pass_time(3.0)
    home.report(took=2.5, ahead=ahead)
    (row,) = home.run(run).history
    assert (row.started, row.finished) == pytest.approx((since + 0.5, since + 3.0), abs=0.01)


def test_an_attempt_that_outlasted_the_masters_does_not_start_before_its_run():
    home = Home()
    run = home.submit()
    home.now += 100.0
    restart_of_all(home, -HOURS)
    home.report(took=100.0)
    (row,) = home.run(run).history
    assert home.run(run).submitted_at <= row.started <= row.finished <= home.run(run).finished_at + 1e-6


def test_an_idle_cluster_writes_nothing():
    home = Home()
    last = home.leader.raft.last_index
    home.pass_time(15.0)
    assert home.leader.raft.last_index == last


def test_a_range_is_converted_from_a_workers_clock_like_its_completions():
    completed = CompletedRange.of(1, [500.0, 502.0], [501.0, 504.0], [0.5, 0.25], [8, 9])
    packed, single = (
        PlaneClock(is_shared=False).dated(Report.of("w", 1, ends), Plane(), 10.0)
        for ends in ([completed], completed.records())
    )
    assert packed.completions == single.completions
    assert packed.ranges[0].columns()[1] == (7.0, 10.0)
