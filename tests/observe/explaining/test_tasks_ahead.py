"""What `explain` says is ahead of a task, compared with what then starts before it."""

import pytest

import agentflow as af
from agentflow.observe.status.details import waiting_in_cluster


def explained(sim, run):
    """Return the explanation of a run's only task, after checking its position against what happens."""
    sim.run_for(1)
    said, asked = run.explain("int"), sim.now
    mine = run.wait().frames.tasks().iloc[0]
    others = sim.frames.tasks().query("worker == @mine.worker")
    assert said.place - 1 == others.started_s.between(asked, mine.started_s, inclusive="neither").sum()
    return said


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("lowered", "priority", "words"),
    [
        (False, "urgent", "no task is ahead of it"),
        (True, "urgent", "Ahead: 1 of run-1 (map abs), whose lower priority is due a turn."),
        (False, "medium", "Ahead: 3 of run-1 (map abs), earlier in the queue."),
        (False, "low", "with a higher priority. One task of its priority may pass the higher ones in 24 s"),
    ],
)
def test_the_position_behind_an_old_backlog_is_true(lowered, priority, words):
    sim = af.Simulation(masters=1, workers=1, max_tasks=1, seed=1)
    backlog = sim.map(abs, range(20), duration=7)
    sim.run_until(lambda _: backlog.counts["COMPLETED"] == 16, 200)
    if lowered:
        backlog.reprioritize("low")
    assert words in explained(sim, sim.submit(int, priority=priority, duration=1))


@pytest.mark.parametrize(("workers", "place"), [({"gpu": 1}, 10), ({"gpu": 1, "default": 1}, 1)])
def test_a_group_is_ahead_unless_another_worker_can_take_the_task(workers, place):
    sim = af.Simulation(masters=1, workers=workers, max_tasks=1, seed=1)
    sim.run_for(3)
    sim.map(abs, range(10), duration=5, group="gpu", priority="low")
    sim.submit(abs, 1, duration=5, group="default")
    said = explained(sim, sim.submit(int, priority="urgent", duration=1))
    assert said.place == place
    assert ("9 of run-1 (map abs), in the group 'gpu'" in said) == (place > 1)


def call_service():
    pass


@pytest.mark.parametrize(
    ("holder", "owner", "other", "what"),
    [
        ({"locks": ["a"]}, {"locks": ["a", "b"]}, {"locks": ["b"]}, "for the lock 'b'. It is reserved"),
        (
            {"locks": ["a"]},
            {"locks": ["a"], "rate_limit": "1/s"},
            {"rate_limit": "1/s"},
            "call_service. Its next call is reserved",
        ),
        (*({"resources": {"gpu": count}} for count in (1, 2, 1)), "its resources are reserved"),
    ],
)
def test_explain_and_diagnose_name_a_reservation_until_it_lapses(holder, owner, other, what):
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.add_worker(gpu_count=2)
    sim.submit(int, duration=3600, **holder)
    sim.run_for(3)
    sim.submit(call_service, id="owner", priority="urgent", **owner)
    sim.run_for(3)
    run = sim.submit(call_service, id="other", duration=1, **other)
    sim.run_for(1)
    for said in run.explain("other"), run.explain(), sim.diagnose():
        assert f"{what} for 'owner' of run-2" in said
        assert "lapses in 24.0 s" in said
    assert (run.explain("other").cause, run.explain("other").reserved_for) == ("reserved", "owner")
    sim.run_for(23)
    assert not run.done
    sim.run_for(3)
    assert run.ok
    assert "reserved" not in sim.diagnose()
    assert ("reserving it for less time" in run.explain()) == ("locks" in other)


@pytest.mark.parametrize(
    ("holder", "mine", "cause", "said"),
    [
        ({"resources": {"gpu": 1}}, {"resources": {"gpu": 1}, "locks": ["db"]}, "in_use", "'long' is using"),
        ({"max_running": 1}, {"max_running": 1, "locks": ["db"]}, "max_running", "max_running=1 is reached"),
        ({"locks": ["a"]}, {"locks": ["a", "db"]}, "lock", "'a', 'db': 'long' of run-1 holds 'a' on"),
        ({"rate_limit": "1/h"}, {"rate_limit": "1/h", "locks": ["db"]}, "rate_limit", "rate limit"),
    ],
)
def test_a_task_whose_reservation_has_lapsed_blames_the_holder_that_has_run_longest(
    holder, mine, cause, said
):
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.add_worker(gpu_count=1)
    sim.submit(call_service, id="long", duration=3600, **holder)
    sim.run_for(3)
    run = sim.submit(call_service, id="mine", priority="urgent", **mine)
    sim.map(abs, range(20), locks=["db"], duration=7)
    sim.run_for(35)
    assert "db" in list(sim.frames.locks().key)
    assert run.explain("mine").cause == cause
    assert said in run.explain("mine")
    assert said in sim.diagnose()
    assert "force_release('db')" not in run.explain("mine")
    assert "for the lock db" not in run.explain()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("options", "duration", "said"),
    [
        ({"resources": {"gpu": 1}}, 300, "for gpu=1"),
        ({"max_running": 1}, 300, "for max_running="),
        ({"rate_limit": "1/5min"}, 1, "for the rate limit"),
    ],
)
def test_a_finished_run_does_not_blame_a_lock_that_brief_tasks_used_while_it_waited(options, duration, said):
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.add_worker(gpu_count=1)
    sim.submit(call_service, duration=duration, **options)
    sim.run_for(3)
    run = sim.submit(call_service, locks=["db"], duration=1, **options)
    sim.map(abs, range(200), locks=["db"], duration=2)
    assert said in run.wait().explain()
    assert "the lock" not in run.explain()


def test_the_scores_that_are_shown_put_an_urgent_task_above_an_old_backlog():
    sim = af.Simulation(masters=1, workers=1, max_tasks=1, seed=1)
    sim.map(abs, range(3), duration=250, priority="low")
    sim.run_for(100)
    sim.submit(int, priority="urgent")
    sim.run_for(10)
    scores = {priority: score for priority, score, _ in waiting_in_cluster(sim._backend).tasks}
    assert scores == {1: 250, 4: pytest.approx(1100, abs=5)}


def test_the_worker_that_is_advised_could_run_the_task():
    sim = af.Simulation(masters=1, workers={"gpu": 1}, max_tasks=1, seed=1)
    sim.submit(int, group="gpu", duration=20)
    sim.run_for(3)
    assert "cluster.add_worker('gpu') adds slots" in sim.submit(int, group="gpu").explain("int")


@pytest.mark.parametrize("limit", [{"locks": ["db"]}, {"max_running": 1}, {"rate_limit": "1/min"}])
def test_the_tasks_that_wait_for_the_same_limit_are_named(limit):
    sim = af.Simulation(masters=1, workers=1, seed=1)
    sim.map(int, range(5), duration=20, **limit)
    sim.map(abs, range(5), duration=20, locks=["other"])
    sim.run_for(3)
    assert "Ahead: 4 of run-1 (map int), earlier in the queue." in sim.submit(int, **limit).explain("int")
