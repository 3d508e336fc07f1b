"""A worker that was asked to stop costs its tasks nothing; one that crashed does."""

import pytest

from agentflow.core.control.commands import (
    AttemptState,
    Batch,
    Cap,
    Completion,
    DrainWorker,
    ErrorReport,
    Report,
    Settlement,
    TaskOptions,
    WorkerLost,
    decode,
    encode,
)
from agentflow.core.machine import Execute, Finished, Local, Send
from agentflow.core.nodes.leadership import Departed
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.messages import Ask, Greet, Leaving, Order, Orders, Pulse
from agentflow.core.nodes.worker import Leave
from agentflow.core.raft import HardState, Stored

WORKER = "worker-1"


def at_work(council, *names, options=None):
    masters = council(*(names or ("m1",)))
    masters.enrol()
    masters.submit({"a": []}, options=options)
    return masters


def plane_of(masters):
    return masters.masters[masters.elect()].plane


def run_of(masters):
    return plane_of(masters).runs["run-1"]


def say_leaving(masters, epoch=1):
    for name in masters.masters:
        masters.tell(WORKER, name, Leaving(epoch))


def restart(masters, name, *, was_stopped):
    old = masters.masters[name]
    raft = old.raft
    stored = Stored(HardState(raft.term, raft.vote, raft.commit), entries=raft.log.entries(raft.log.first))
    masters.masters[name] = Master(
        name, old.config, stored=stored, seed=raft.term, now=masters.now, was_stopped=was_stopped
    )


# --- the masters ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("pause", [0.0, 2.0], ids=["back at once", "declared dead first"])
def test_a_task_outlasts_any_number_of_stops(council, pause):
    masters = at_work(council)
    for epoch in range(1, 6):
        say_leaving(masters, epoch)
        masters.pass_time(pause)
        masters.enrol(epoch=epoch + 1)
    masters.report(6, epoch=6)
    run = run_of(masters)
    stop = (AttemptState.LOST, ErrorReport("Interrupted", "worker-1 was stopped"))
    assert [(row.state, row.error) for row in run.history] == [*[stop] * 5, (AttemptState.COMPLETED, None)]
    assert (run.deaths, run.failures) == ({}, {})
    assert "lost" not in [kind for _, kind, _ in masters.notes]


def test_a_stop_excuses_no_later_crash(council):
    masters = at_work(council)
    say_leaving(masters)
    for epoch in range(2, 6):
        masters.enrol(epoch=epoch)
    assert "3 workers died" in run_of(masters).errors[0].message


def test_the_next_leader_knows_of_a_stop_that_was_never_committed(council):
    masters = at_work(council, "m1", "m2", "m3")
    first = masters.leader
    masters.cut = {first}
    say_leaving(masters)
    masters.pass_time(4.0)
    run = run_of(masters)
    assert masters.leader != first
    assert (len(run.history), run.deaths) == (1, {})


@pytest.mark.parametrize(("was_stopped", "deaths"), [(True, {}), (False, {0: 1})])
def test_only_a_master_that_was_stopped_excuses_the_workers_that_do_not_return(council, was_stopped, deaths):
    masters = at_work(council)
    restart(masters, "m1", was_stopped=was_stopped)
    masters.pass_time(3.0)
    run = run_of(masters)
    assert (len(run.history), run.deaths) == (1, deaths)


def test_a_worker_that_returns_to_a_restarted_master_and_then_crashes_is_not_excused(council):
    masters = at_work(council)
    restart(masters, "m1", was_stopped=True)
    masters.tell(WORKER, masters.elect(), Pulse(1, (1,)))
    masters.pass_time(3.0)
    assert run_of(masters).deaths == {0: 1}


def test_a_master_that_was_restarted_long_ago_excuses_no_crash(council):
    masters = at_work(council, "m1", "m2", "m3")
    first = masters.leader
    for name in masters.masters.keys() - {first}:
        restart(masters, name, was_stopped=True)
    for _ in range(10):
        masters.tell(WORKER, first, Pulse(1, (1,)))
        masters.pass_time(0.2)
    masters.cut = {first}
    masters.pass_time(4.0)
    assert run_of(masters).deaths == {0: 1}


def test_a_leaving_worker_keeps_its_place_in_a_cap_until_its_connection_ends(council):
    masters = at_work(council, options=TaskOptions(cap=Cap("f", 1)))
    masters.enrol("worker-2")

    def workers_after(seconds, *, is_connected):
        for _ in range(int(seconds / 0.25)):
            masters.tell("worker-2", "m1", Pulse(1, ()))
            if is_connected:
                say_leaving(masters)
            masters.pass_time(0.25)
        return [live.worker.id for live in plane_of(masters).live.values()]

    assert workers_after(3.0, is_connected=True) == [WORKER]
    masters.masters["m1"].handle(Local(1, Departed(WORKER)), masters.now)
    assert workers_after(0.75, is_connected=False) == ["worker-2"]


def test_the_silence_of_a_stopped_worker_is_no_timeout(council):
    masters = at_work(council, options=TaskOptions(timeout=0.1))
    say_leaving(masters)
    masters.pass_time(2.0)
    assert [row.state for row in run_of(masters).history] == [AttemptState.LOST]


def test_a_stop_does_not_undo_a_drain(council):
    masters = at_work(council)
    masters.tell("c", "m1", Ask(2, 2, DrainWorker(WORKER, until_resumed=True)))
    say_leaving(masters)
    masters.enrol(epoch=2)
    assert not plane_of(masters).live


def test_a_loss_in_an_older_log_is_not_excused():
    older = encode(Batch(1.0, (("lost", WORKER, 1, "silent"),)))
    assert decode(older).ops == (WorkerLost(WORKER, 1, "silent", is_excused=False),)


# --- the worker -------------------------------------------------------------------------------------------


def start(attempt):
    return Orders(1, 7, (Order(attempt, "run-1", attempt, f"t{attempt}", 1, "payload"),))


def failure(message):
    return Finished(((1, Completion(1, Settlement.FAILED, 0.0, 0.1, error=ErrorReport("Error", message))),))


@pytest.fixture
def w1(worker):
    made = worker(signal_secs=1.0)
    made.hear("m1", start(1))
    return made


def test_a_leaving_worker_tells_every_master_again_and_again_and_does_nothing_else(w1):
    w1.effects.clear()
    w1.take(Local(1, Leave()))
    w1.take(failure("any error"))
    w1.hear("m1", start(2))
    w1.hear("m2", Greet(2))
    w1.wake()
    assert w1.all(Send) == [Send(master, Leaving(7)) for master in ("m1", "m2", "m3")] * 2
    assert not w1.all(Execute)


@pytest.mark.parametrize(
    "message",
    [
        "the process of w1 that ran this died: it was ended by SIGTERM",
        "Command '['sleep', '9']' died with <Signals.SIGINT: 2>.",
        "Command 'make' returned non-zero exit status 143.",
        "'make' ended by signal 15 and wrote nothing",
        "A process in the process pool was terminated abruptly while the future was running or pending.",
    ],
)
def test_an_end_by_a_signal_is_reported_only_if_the_worker_gets_none_soon(w1, message):
    w1.take(failure(message), at=0.1)
    while not w1.sent(Report):
        w1.wake()
    assert 1.1 <= w1.now < 1.4


@pytest.mark.parametrize("message", ["it was ended by SIGKILL", "it exited with status 1", "status 1430"])
def test_any_other_failure_is_reported_at_once(w1, message):
    w1.take(failure(message))
    assert w1.sent(Report)
