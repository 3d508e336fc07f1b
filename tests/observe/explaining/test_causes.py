"""Every cause that `explain` and `diagnose` may give, each produced on a real cluster, its words and its facts.

`shows` counts the causes that a test produces; the last test asks that none of the table is left out.
"""

import asyncio
import copy
import errno
import functools
import pickle
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.error import HTTPError

import msgspec
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.core.control.commands import DrainWorker
from agentflow.core.nodes.standing import Objection
from agentflow.notebook.reprs import cluster_text
from agentflow.observe.diagnosis import diagnose_run, snapshot_of
from agentflow.observe.explaining import CAUSES, Finding, Machines
from agentflow.observe.explaining.cluster_health import diagnose
from agentflow.observe.waits import stretches_of

SHOWN = set()


def shows(*causes):
    """Claim that the explanations which a test returns have these causes, and no others."""
    SHOWN.update(causes)

    def claim(test):
        @functools.wraps(test)
        def run(*args, **kwargs):
            told = test(*args, **kwargs)
            told = told if isinstance(told, list) else [told]
            found = [cause for each in told for cause in each.causes]
            assert set(causes) <= set(found)
            assert set(found) <= set(CAUSES)
            for each in told:
                assert all(finding.said.endswith(".") for finding in each.findings), each

        return run

    return claim


def boom(*_):
    raise ValueError("boom")


def find(said, cause):
    """The finding of a cause."""
    (found,) = [each for each in said.findings if each.cause == cause]
    return found


@pytest.fixture
def narrow():
    """One worker with one slot."""
    sim = af.Simulation(masters=3, workers=0, seed=3, config=af.RaftConfig.fast())
    sim.run_until(lambda s: s.leader)
    sim.add_worker(max_tasks=1, gpu_count=2)
    assert sim.run_until(lambda s: s.plane().workers)
    return sim


# --- why is my task not moving: what is before it ---------------------------------------------------------------


@shows("dependency")
def test_a_task_that_waits_for_others_says_for_which_and_what_these_do(sim):
    run = sim.submit(af.Workflow("abc", tasks=[("a", []), ("b", []), ("c", ["a", "b"]), ("d", ["c"])]))
    sim.run_for(0.5)
    said = run.explain("c")
    assert said == (
        "'c' is waiting for 'a', 'b', which have not finished: 'a' is running, 'b' is running. run.explain('a') gives details."
    )
    assert said.waits_for == ("a", "b")
    deep = run.explain("d")
    assert deep == (
        "'d' is waiting for 'c', which has not finished; it is blocked further upstream: 'a' is running, 'b' is running. "
        "run.explain('a') gives details."
    )
    assert (deep.waits_for, deep.comes_down_to) == (("c",), ("a", "b"))
    return deep


@shows("rate_limit")
def test_a_task_that_waits_for_its_rate_limit_says_until_when_and_hides_no_other_problem(sim):
    run = sim.map(abs, range(7), rate_limit="2/min", duration=5)
    sim.run_for(0.5)
    assert "the next can start 60 s after a running one has been made" in run.explain("abs[2]")
    sim.submit(int, group="gpu")
    sim.run_for(9.5)
    said = run.explain("abs[6]")
    assert said == (
        "'abs[6]' has waited 10.0 s for the rate limit of builtins.abs: 2 calls per 60 s in the whole cluster. 5 tasks "
        "are queued for it; the next can start in 51.0 s, and the last at least 120 s after that. "
        "Ahead: 4 of run-1 (map abs), earlier in the queue. run.reprioritize() changes the order."
    )
    assert (said.limit, said.period_s, said.queued) == (2, 60.0, 5)
    assert sim.diagnose().causes == ("rate_limit", "no_group")
    return [said, sim.diagnose()]


@shows("max_running")
def test_a_task_that_waits_for_a_running_call_says_so_and_hides_no_other_problem(sim):
    run = sim.map(abs, range(3), max_running=2, duration=50)
    sim.submit(int, group="gpu")
    sim.run_for(10)
    said = run.explain("abs[2]")
    assert "for a call of builtins.abs to end: max_running=2 is reached." in said
    assert sim.diagnose().causes == ("max_running", "no_group")
    return [said, sim.diagnose()]


@shows("other_run")
def test_a_task_that_takes_the_value_of_another_run_says_of_which(sim):
    first = sim.submit(int, duration=50)
    flow = af.Workflow("next")
    flow.add(abs, first, id="mine")
    run = sim.submit(flow)
    sim.run_for(1)
    (borrowed,) = [task for task in run.tasks if task != "mine"]
    said = run.explain(borrowed)
    assert f"{borrowed!r} needs the result of 'int' in run-1, which has not finished: it is running." in said
    assert "cluster.attach('run-1').explain('int') gives details" in said
    assert (said.source_run, said.source_task) == ("run-1", "int")
    assert run.explain("mine").comes_down_to == (borrowed,)
    return said


@shows("grown")
def test_a_task_that_returned_a_workflow_says_what_of_it_is_left(sim):
    def grow():
        flow = af.Workflow("more")
        flow.add(int, id="inner", duration=50)
        return flow

    run = sim.submit(grow, id="grow")
    sim.run_until(lambda s: "grow/inner" in run.tasks)
    sim.run_for(0.5)
    said = run.explain("grow")
    assert said.startswith(
        "'grow' returned a workflow and is waiting for its 'grow/inner': 'grow/inner' is running."
    )
    assert said.waits_for == ("grow/inner",)
    return said


# --- who could take it ------------------------------------------------------------------------------------------


@shows("no_worker")
def test_without_any_worker_that_is_said(sim):
    for worker in sim.workers:
        sim.kill(worker)
    sim.run_for(10)
    said = sim.submit(int).explain("int")
    assert said.endswith("none is registered and alive. cluster.add_worker() adds one.")
    assert said.task == "int"
    return said


@shows("no_group")
def test_a_group_without_workers_is_named_with_those_there_are(sim):
    run = sim.submit(int, group="gpu")
    sim.run_for(10)
    said = run.explain("int")
    assert (
        "no worker of group 'gpu' is alive (existing groups: default). cluster.add_worker('gpu') adds one."
        in said
    )
    assert (said.group, said.groups, round(said.waited_s)) == ("gpu", ("default",), 10)
    assert "group 'gpu'" in sim.diagnose()
    return [said, sim.diagnose()]


@pytest.mark.ci_cases(3)
@shows("lacking")
@pytest.mark.parametrize(
    ("options", "words", "missing", "adds"),
    [
        (
            {"resources": {"gpu": 3}},
            "gpu=3 (the most any worker has is 2). ",
            {"gpu": 3},
            "cluster.add_worker(gpu_count=3)",
        ),
        (
            {"resources": {"cpu": 64}},
            "cpu=64 (the most any worker has is 4)",
            {"cpu": 64},
            "cluster.add_worker(cpu_cores=64)",
        ),
        (
            {"requires": {"arch": "arm"}},
            "arch='arm' (workers have 'x86_64')",
            {"arch": "arm"},
            "cluster.add_worker(attributes={'arch': 'arm'})",
        ),
        (
            {"requires": {"ssd": True}},
            "ssd=True (no worker has this attribute)",
            {"ssd": True},
            "cluster.add_worker(attributes={'ssd': True})",
        ),
        (
            {"resources": {"gpu": 1, "cpu": 8}, "requires": {"arch": "x86_64"}, "group": "default"},
            "cpu=8 (the most any worker has is 4). ",
            {"cpu": 8},
            "cluster.add_worker('default', cpu_cores=8, gpu_count=1, attributes={'arch': 'x86_64'})",
        ),
        (
            {"resources": {"gpu": 1, "disk": 1}},
            "no single worker has all of them. worker-3 comes closest but lacks disk=1.",
            {},
            "cluster.add_worker(gpu_count=1, resources={'disk': 1.0})",
        ),
    ],
)
def test_what_nobody_offers_is_named_and_who_comes_closest(sim, options, words, missing, adds):
    sim.add_worker(gpu_count=2, attributes={"arch": "x86_64"})
    sim.add_worker(resources={"disk": 5})
    sim.run_for(2)
    run = sim.submit(int, **options)
    sim.run_for(10)
    said = run.explain("int")
    assert words in said
    assert said.missing == missing
    assert f"{adds} adds one that fits." in said
    assert said.closest in sim.workers
    assert words in sim.diagnose()
    eval(adds, {"cluster": sim})
    assert run.wait().ok, "the next step that is told is one"
    return said


@shows("draining")
def test_workers_that_drain_take_nothing_and_are_named(sim):
    for worker in sim.workers:
        sim._commands.send("notebook", DrainWorker(worker))
    run = sim.submit(int)
    sim.run_for(1)
    said = run.explain("int")
    assert "every worker that could run it is draining ('worker-1', 'worker-2')" in said
    assert said.workers == ("worker-1", "worker-2")
    return said


@shows("full", "next")
def test_a_task_behind_others_says_how_many_and_its_place(narrow):
    flow = af.Workflow("many", tasks=[f"t{i}" for i in range(4)])
    run = narrow.submit(flow)
    narrow.submit(int, priority="urgent")
    narrow.run_for(0.5)
    said = run.explain("t3")
    assert "the only slot that could run it is busy; 3 tasks are ahead of it (position 4 of 4" in said
    assert "cluster.add_worker() adds slots" in said
    assert (said.place, said.queue, said.slots, said.workers) == (4, 4, 1, ("worker-1",))
    assert "1 task is ahead of it" in run.explain("t1")
    narrow.run_for(6)
    low, high = narrow.submit(int, duration=9), narrow.submit(int, duration=9, priority="low")
    narrow.run_for(0.5)
    assert "no task is ahead of it (position 1 of 1 in the queue)" in high.explain("int")
    assert low.explain("int").cause == "running"
    # Between a worker's coming free and the next command there is an instant in which it is open.
    narrow.plane().workers["worker-1"].slots = 2
    return [said, high.explain("int")]


@shows("in_use")
def test_a_resource_that_others_have_is_named_with_them(sim):
    sim.add_worker(gpu_count=2)
    sim.run_for(2)
    holder = sim.submit(int, id="holder", duration=50, resources={"gpu": 1.5})
    sim.run_for(1)
    assert holder.explain("holder").worker == "worker-3"
    run = sim.submit(int, resources={"gpu": 1})
    sim.run_for(1)
    said = run.explain("int")
    assert (
        "it needs gpu=1, and worker-3, which comes closest, has 0.5 of 2 free; 'holder' is using the rest; no task is "
        "ahead of it (position 1 of 1 in the queue)." in said
    )
    assert (said.resource, said.free, said.holders, said.place) == ("gpu", 0.5, ("holder",), 1)
    return said


@shows("reserved")
def test_what_is_kept_free_for_a_larger_task_says_for_which(sim):
    sim.add_worker(gpu_count=2)
    sim.run_for(2)
    sim.submit(int, id="holder", duration=50, resources={"gpu": 1})
    sim.run_for(1)
    sim.submit(int, id="nowhere", resources={"gpu": 3})
    sim.submit(int, id="large", resources={"gpu": 2})
    sim.run_for(5)
    run = sim.submit(int, id="small", resources={"gpu": 1})
    sim.run_for(1)
    said = run.explain("small")
    assert "its resources are reserved for 'large' of run-3, which needs more and goes first" in said
    assert "the reservation lapses in 24.0 s" in said
    assert said.reserved_for == "large"
    return said


# --- later ------------------------------------------------------------------------------------------------------


@shows("not_yet", "dependency")
def test_a_task_that_is_too_early_says_what_it_waits_for_and_when_it_is_called_again(sim):
    def arrived():
        raise af.NotYet("sales.csv is not there", wait_secs=60)

    flow = af.Workflow("daily")
    flow.add(abs, flow.add(arrived, id="arrived"), id="report")
    run = sim.submit(flow)
    sim.run_for(2)
    said = run.explain("arrived")
    assert re.fullmatch(
        r"'arrived' is postponed: sales.csv is not there. It will be called again in 5\d\.\d s, at t=\S+ s; "
        r"so far it has been called 1 time\.",
        said,
    )
    assert (said.task, said.calls) == ("arrived", 1)
    waits = run.explain("report")
    assert "which has not finished: 'arrived' is waiting to be called again." in waits
    return [said, waits]


@shows("retry_after")
def test_a_paused_function_says_what_its_service_answered(narrow):
    def ask(row):
        raise HTTPError("https://example.org", 429, "Too Many Requests", {"Retry-After": "60"}, None)

    run = narrow.map(ask, range(2), retries=1, rate_limit="1/s")
    narrow.run_for(10)
    said = run.explain("ask[1]")
    assert re.fullmatch(
        r"1 attempt failed with HTTPError: HTTP Error 429: Too Many Requests\. 'ask\[1\]' has waited \S+ s: a service has "
        r"answered \S+ask with HTTP 429 and Retry-After, so its next call starts in 5\d\.\d s or later\.",
        said,
    )
    assert narrow.diagnose().causes == ("retry_after",)
    return said


@shows("nothing_to_do", "rule")
def test_a_task_that_had_nothing_to_do_says_why(sim):
    def load():
        raise af.TaskSkipped("no new rows")

    flow = af.Workflow("daily")
    flow.add(abs, flow.add(load), id="report")
    run = sim.submit(flow).wait()
    said, after = run.explain("load"), run.explain("report")
    assert said == "'load' was skipped, because it had nothing to do: no new rows."
    assert after.endswith("did not meet its trigger rule 'all_success' ('load' skipped).")
    return [said, after]


@shows("backoff")
def test_a_task_in_back_off_says_until_when_and_why(sim):
    run = sim.submit(boom, retries=2, backoff=af.Backoff(base_secs=30))
    sim.run_for(11)
    said = run.explain("boom")
    assert said.startswith("'boom' failed (attempt 1 of 3) with ValueError: boom; the next attempt is in ")
    assert said.endswith(f"at t={said.until:.1f} s.")
    assert (said.tries, said.tries_most, said.error) == (1, 3, "ValueError")
    sim.run_to(said.until + 0.1)
    assert run.explain("boom").cause == "running"
    return said


def test_the_advice_to_retry_says_that_it_also_runs_the_cancelled_tasks(sim):
    flow = af.Workflow()
    flow.add(int, "one", id="bad")
    flow.map(abs, range(3), duration=100)
    run = sim.submit(flow)
    sim.run_for(10)
    assert run.explain("bad").endswith("run.retry() tries again.")
    run.cancel()
    assert run.explain("bad").endswith("run.retry() tries again, and also runs 3 cancelled tasks.")


@shows("halving")
def test_a_row_that_is_aside_waits_for_its_batch_to_be_halved(sim):
    run = sim.map(boom, range(16), batch_size=8, duration=10)
    sim.run_for(15)
    said = run.explain("boom[15]")
    assert said.startswith(
        "'boom[15]' was in a batch of 8 items that failed with ValueError: boom. It is waiting to be halved"
    )
    return said


@shows("batch_size")
def test_a_row_waits_for_its_batch_to_fill_and_that_is_no_problem_of_the_cluster(sim):
    flow = af.Workflow()
    flow.map(sorted, [flow.add(int, duration=secs) for secs in (1, 1, 100)], batch_size=8)
    run = sim.submit(flow)
    sim.run_for(30)
    said = run.explain("sorted[0]")
    assert (
        "for more items to fill a batch: 2 of 8 are ready, and 'sorted[2]' is waiting for its input" in said
    )
    assert sim.diagnose().cause == "well"
    history = stretches_of(sim._backend, sim._backend.plane().runs[run.id])
    assert history[-1].cause.text == "more items to fill a batch"
    return said


@shows("lock", "lock_asked")
def test_a_lock_that_is_held_says_by_whom_and_until_when():
    inside, go_on = threading.Event(), threading.Event()

    def work():
        inside.set()
        assert go_on.wait(SOON)

    with af.Cluster(masters=1, workers=1) as cluster:
        first = cluster.submit(work, id="first", locks=["etl"])
        assert inside.wait(SOON)
        second = cluster.submit(int, id="second", locks=["etl"])
        until(lambda: second.explain("second").cause == "lock")
        said = second.explain("second")
        assert "for the lock 'etl', which 'first' of run-1 holds on worker-1. Its lease expires at " in said
        assert (said.holder, said.worker, said.owner, said.token, said.locks) == (
            *("first", "worker-1", "worker-1", 1),
            ("etl",),
        )
        assert said.expires_at.tzinfo is not None
        go_on.set()
        assert first.wait(SOON).ok
        assert second.wait(SOON).ok
        with cluster.lock("etl"):
            third = cluster.submit(int, id="third", locks=["etl"])
            told = []

            def asked():
                told.append(third.explain("third"))
                return "lock held by notebook (token" in told[-1]

            until(asked)
            assert told[-1].owner == "notebook"
            asking = [each for each in told if each.cause == "lock_asked"]
            assert all("its worker is acquiring it" in each for each in asking)
        assert third.wait(SOON).ok
        # The worker asks for a quarter of a second before it gives the task back.
        with cluster.lock("etl"):
            fourth = cluster.submit(int, id="fourth", locks=["etl"])
            until(lambda: (asking.append(fourth.explain("fourth")), asking[-1].cause == "lock_asked")[1])
        assert fourth.wait(SOON).ok
        return [said, asking[-1]]


# --- under way --------------------------------------------------------------------------------------------------


@shows("running")
def test_a_task_that_runs_says_where_and_for_how_long(sim):
    run = sim.submit(int, duration=50)
    sim.run_for(3)
    said = run.explain("int")
    assert said.startswith(f"'int' is running on {said.worker} and started 3.0 s ago (attempt 1).")
    assert (said.causes, said.attempt, said.number, round(said.run_s)) == (("running",), 1, 1, 3)
    return said


@shows("shared_core")
def test_tasks_in_threads_are_told_that_they_share_one_core_only_if_they_hold_the_gil(monkeypatch):
    go_on = threading.Event()
    with af.Cluster(masters=1, workers=4) as cluster:
        until(lambda: len(cluster.plane().workers) == 4)
        started = []
        run = cluster.map(lambda item: (started.append(item), go_on.wait(SOON)), range(6))
        until(lambda: len(started) == 6)
        assert run.explain(run.tasks[0]).causes == ("running",), "they only wait"
        monkeypatch.setattr(cluster.telemetry(), "held", lambda: {run.id: "gil"})
        said = run.explain(run.tasks[0])
        assert (
            "6 tasks on 4 workers run in threads of this kernel, which share one core for pure Python code"
            in said
        )
        assert 'Cluster(executor="processes")' in said
        assert (said.tasks, said.workers) == (6, ("worker-1", "worker-2", "worker-3", "worker-4"))
        assert snapshot_of(cluster._backend).threads == set(cluster.workers)
        go_on.set()
        run.wait(SOON)
        cluster._backend.deployment.executor = "processes"
        assert snapshot_of(cluster._backend).threads == set()
    return said


@shows("silent_worker")
@pytest.mark.parametrize("how", ["down", "paused", "cut off from the leader"])
def test_a_worker_that_fell_silent_is_told_of_before_it_is_declared_dead(sim, how):
    run = sim.submit(int, duration=50)
    sim.run_for(1)
    worker = run.explain("int").worker
    if how == "down":
        sim.kill(worker)
    elif how == "paused":
        sim.pause(worker)
    else:
        sim.partition({worker}, set(sim.masters))
    sim.run_for(2)
    said = run.explain("int")
    assert f"{worker} is {how} and sent its last heartbeat " in said
    assert "After 5 s without a heartbeat it is declared dead, and 'int' can start on another worker" in said
    found = find(said, "silent_worker")
    assert (found.facts["worker"], found.facts["state"], found.facts["offline_after_s"]) == (worker, how, 5)
    assert 1 < found.facts["silence_s"] < 4
    mends = {"down": "restart", "paused": "resume"}.get(how, "heal()")
    assert f"cluster.{mends}" in said
    sim.run_for(5)
    assert run.explain("int").worker != worker
    return said


@shows("new_leader")
def test_a_task_of_a_leader_that_died_says_who_took_it_on(sim):
    run = sim.submit(int, duration=50)
    sim.run_for(1)
    old = sim.leader
    sim.kill(old)
    assert sim.run_until(lambda s: s.leader not in (None, old))
    sim.run_for(1)
    said = run.explain("int")
    assert (
        f"It was started while {old} was the leader, which is down now. {sim.leader} has been the leader since t="
        in said
    )
    assert "checked the workers' running tasks and lets 'int' continue." in said
    assert (said.leader, said.before, said.attempt) == (sim.leader, old, 1)
    assert said.term == sim.masters[sim.leader].status().term
    assert run.wait().frames.attempts()["state"].tolist() == ["COMPLETED"]
    return said


@shows("executor")
def test_a_worker_whose_executor_takes_no_calls_is_told_of():
    with ThreadPoolExecutor(1) as pool:
        pass
    with af.Cluster(masters=1, workers=1, executor=pool) as cluster:
        with pytest.raises(af.TaskFailed, match="cannot schedule new futures after shutdown"):
            cluster.submit(abs, -1).result(timeout=SOON)
        said = cluster.diagnose()
    assert said.startswith("worker-1 cannot run tasks: its ThreadPoolExecutor accepts no calls")
    assert (said.cause, said.worker) == ("executor", "worker-1")
    return said


@shows("certificate")
def test_certificates_that_expire_soon_are_told_of():
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.run_until(lambda s: s.leader)
    scene = snapshot_of(sim._backend)
    one = diagnose(msgspec.structs.replace(scene, expiring={"m2": 86_400.0}))
    assert one.startswith("The certificate of m2 expires on 1970-01-02. Run the same `agentflow certs` again")
    both = diagnose(msgspec.structs.replace(scene, expiring={"w1": 86_400.0, "m2": 0.0}))
    assert both.startswith("The certificates of m2 and w1 expire soon, the first on 1970-01-01.")
    return [one, both]


@shows("leaked", "timed_out")
def test_a_thread_that_outlives_its_time_out_is_told_of():
    gate = threading.Event()
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(lambda: gate.wait(SOON), id="hold", timeout=1.5).wait(SOON)
        until(lambda: "leaked" in run.explain("hold").causes)
        said = run.explain("hold")
        assert said.startswith(
            "'hold' failed after 1 attempt: TimedOut: no result within its timeout of 1.5 s."
        )
        assert (
            "Attempt 1 timed out, but its function is still running in a thread of worker-1, which cannot be"
            in said
        )
        assert (said.timeout_s, said.leaked, said.worker) == (1.5, (1,), "worker-1")
        told = cluster.diagnose()
        assert (
            told
            == "Abandoned, but still running in threads that cannot be stopped: 'hold' of run-1 (try 1 on worker-1)."
        )
        assert told.leaked == (1,)
        gate.set()
        until(lambda: run.explain("hold").causes == ("timed_out",))
        return [said, told]


@shows("waits_for_run")
def test_a_task_that_waits_for_a_run_says_what_that_comes_down_to():
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(lambda: cluster.submit(int, group="gpu").result(), id="whole")
        until(lambda: "waits_for_run" in run.explain("whole").causes)
        said = run.explain("whole")
        assert (
            "Its function is waiting for run-2, and other tasks can use its slot meanwhile. In that run, 'int' has waited"
            in said
        )
        assert "no worker of group 'gpu' is alive" in said
        assert (said.waits_for, said.lends) == ("run-2", True)
        cluster.attach("run-2").cancel()
        return said


@shows("slots_kept")
def test_tasks_that_keep_every_slot_while_they_wait_for_runs_are_named():
    with ThreadPoolExecutor(1) as pool, closing(af.Cluster(masters=1, workers=1, executor=pool)) as cluster:
        cluster.submit(lambda: cluster.submit(int).result(), id="whole")
        until(lambda: cluster.diagnose().cause == "slots_kept")
        said = cluster.diagnose()
        assert said.startswith(
            "No task can proceed: every running task holds its slot while waiting for another run"
        )
        assert "('whole' for run-2). Let such a task return a Workflow" in said
        cluster.attach("run-2").cancel()
        return said


# --- how it ended -----------------------------------------------------------------------------------------------


@shows("completed", "failed", "upstream_failed", "rule")
def test_a_task_that_has_ended_says_how(sim):
    flow = af.Workflow("ends")
    flow.add(int, id="good")
    bad = flow.add(boom, id="bad", retries=1)
    after = flow.add(int, bad, id="after")
    flow.add(int, after, id="later")
    flow.add(int, flow.add(int, id="fine"), id="only-then", when="one_failed")
    run = sim.submit(flow).wait()
    good, bad, later, rule = map(run.explain, ("good", "bad", "later", "only-then"))
    assert good == f"'good' completed on {good.worker} in 1.000 s."
    assert (good.tries, good.run_s) == (1, pytest.approx(1.0))
    assert bad == (
        "'bad' failed after 2 attempts: ValueError: boom. run.rerun('bad', debug=True) calls it in this process; run.retry() tries again."
    )
    assert (bad.tries, bad.error) == (2, "ValueError")
    assert (
        later
        == "'later' never ran, because 'bad' failed with ValueError: boom. run.retry() tries again from there."
    )
    assert (later.root, later.error) == ("bad", "ValueError")
    assert rule == (
        "'only-then' was skipped: its dependencies did not meet its trigger rule 'one_failed' ('fine' completed)."
    )
    assert rule.rule == "one_failed"
    return [good, bad, later, rule]


def test_an_error_that_shouts_ends_its_sentence_itself(sim):
    def bake():
        raise ValueError("smoke!")

    flow = af.Workflow("kitchen")
    flow.add(int, id="eat", after=[flow.add(bake, id="bake")])
    run = sim.submit(flow).wait()
    assert "ValueError: smoke! run.rerun('bake', debug=True)" in run.explain("bake")
    assert "failed with ValueError: smoke! run.retry()" in run.explain("eat")


@shows("failed")
def test_a_failed_task_tells_the_error_of_every_try(sim):
    errors = iter(["no oven", "no dough", "no dough", "no time"])

    def bake():
        raise OSError(next(errors))

    said = sim.submit(bake, retries=3).wait().explain("bake")
    assert said.startswith(
        "'bake' failed after 4 attempts: OSError: no time. Earlier errors: OSError: no oven; OSError: no dough. run.rerun("
    )
    assert said.errors == ("OSError: no oven", "OSError: no dough", "OSError: no dough", "OSError: no time")
    return said


@shows("cancelled", "upstream_cancelled")
def test_what_was_cancelled_and_what_waited_for_it_say_so(sim):
    flow = af.Workflow("two")
    flow.add(int, id="second", after=[flow.add(int, id="first", duration=50)])
    run = sim.submit(flow)
    sim.run_for(1)
    run.cancel()
    first = run.explain("first")
    assert first == "'first' was cancelled. run.retry(tasks=['first']) runs it again."
    assert first.task == "first"
    flow = af.Workflow("rule")
    bad = flow.add(int, id="bad", duration=50)
    flow.add(int, bad, id="after")
    other = sim.submit(flow)
    sim.run_for(1)
    state = sim.plane().runs[other.id]
    other.cancel()
    # Cancelling takes all that is left at once; a retry of one alone leaves the other to its root.
    state.root[1] = 0
    state.state[1] = 7
    second = other.explain("after")
    assert second == "'after' never ran, because 'bad' was cancelled. run.retry() runs both."
    assert second.root == "bad"
    return [first, second]


@shows("poison")
def test_a_task_that_workers_die_of_says_of_how_many(sim):
    run = sim.submit(int, id="poison", duration=50, retries=9)
    for death in range(1, 4):
        sim.run_until(lambda s: s.plane().live, limit=60)
        (worker,) = [live.worker.id for live in sim.plane().live.values()]
        sim.kill(worker)
        sim.run_until(lambda s, n=death: s.plane().runs[run.id].deaths.get(0) == n, limit=60)
        sim.restart(worker)
    said = run.wait().explain("poison")
    assert said.startswith("'poison' failed: 3 workers died while they ran 'poison', the last one worker-")
    assert (
        "Does it run out of memory, crash its process, or block it? run.retry(tasks=['poison']) tries again."
        in said
    )
    assert (said.deaths, said.tries) == (3, 3)
    return said


@shows("suspect")
def test_a_task_that_is_suspected_says_that_another_is_tried_first(narrow):
    narrow.remove_worker("worker-1")
    worker = narrow.add_worker(max_tasks=4)
    flow = af.Workflow("two", tasks=["a", "b"])
    run = narrow.submit(flow)
    for _ in range(2):
        assert narrow.run_until(lambda s: len(s.plane().live) == 2, limit=60)
        narrow.kill(worker)
        assert narrow.run_until(lambda s: not s.plane().live, limit=60)
        narrow.restart(worker)
    said = run.explain("b")
    assert said.startswith("2 workers died while running 'b'. Another suspect task is being retried first")
    assert said.deaths == 2
    assert run.wait().ok
    return said


@shows("alone", "kept")
def test_a_suspect_waits_for_a_worker_of_its_own_and_others_say_for_whom_it_is_kept(narrow):
    narrow.remove_worker("worker-1")
    first = narrow.add_worker(max_tasks=2)
    suspect = narrow.submit(int, id="suspect", duration=50)
    assert narrow.run_until(lambda s: s.plane().live, limit=60)
    narrow.kill(first)
    assert narrow.run_until(lambda s: not s.plane().live, limit=60)
    narrow.restart(first)
    assert narrow.run_until(lambda s: s.plane().live, limit=60)
    second = narrow.add_worker(max_tasks=2)
    assert narrow.run_until(lambda s: second.id in s.plane().workers, limit=60)
    long = narrow.submit(int, id="long", duration=100)
    assert narrow.run_until(lambda s: len(s.plane().live) == 2, limit=60)
    narrow.kill(first)
    assert narrow.run_until(lambda s: len(s.plane().live) == 1, limit=60)
    other = narrow.submit(int, id="other")
    narrow.run_for(1)
    alone, kept = suspect.explain("suspect"), other.explain("other")
    assert alone == (
        "2 workers died while running 'suspect'. It will be retried alone on a worker, to find out whether it is the cause: "
        f"{second.id} is reserved for it and has 1 task to finish first."
    )
    assert (alone.deaths, alone.worker, alone.ahead) == (2, second.id, 1)
    assert (
        f"{second.id} is reserved for 'suspect', which is being retried alone because workers died while running it"
        in kept
    )
    assert kept.kept_for == "suspect"
    narrow.kill(second)
    assert narrow.run_until(lambda s: not s.plane().live, limit=60)
    nobody = suspect.explain("suspect")
    assert nobody.endswith("whether it is the cause: no worker can run it now.")
    narrow.restart(first)
    assert suspect.wait().ok
    assert long.wait().ok
    return [alone, kept, nobody]


@shows("taken_over")
def test_a_value_that_was_taken_over_is_no_run_of_the_task(live):
    flow = af.Workflow("again")
    flow.add(abs, -1, id="same")
    first = live.submit(flow)
    first.wait(SOON)
    second = live.submit(flow, reuse=first)
    second.wait(SOON)
    said = second.explain("same")
    assert said == f"'same' did not run: its result was reused from attempt {said.made_by} of an earlier run."
    assert said.made_by == first.values_made()["same"]
    return said


@shows("stored", "not_stored", "cached", "outdated")
def test_a_result_is_said_to_go_into_the_cache_or_to_come_from_it(tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        stored, cached = (cluster.submit(abs, -1).wait(SOON).explain() for _ in range(2))
        never = cluster.submit(abs, -1, cache=False).wait(SOON).explain()
        for text in "ab":
            (tmp_path / "sales.csv").write_text(text)
            edited = cluster.submit((tmp_path / "sales.csv").read_text).wait(SOON).explain()
    assert f"Its cached result was out of date: {tmp_path / 'sales.csv'} changed." in edited
    assert stored.endswith("Its result was stored in the cache.")
    assert cached == "'abs' did not run: its result came from the cache."
    assert never.endswith("Its result was not stored in the cache: it has cache=False.")
    return [stored, cached, never, edited]


@shows("source_failed", "upstream_failed")
def test_a_run_that_takes_from_a_failure_is_told_which_to_mend_first(sim):
    gone = iter([ValueError("not yet.\nmore")])

    def once():
        for error in gone:
            raise error
        return -5

    first = sim.submit(once, id="once")
    flow = af.Workflow("next")
    flow.add(abs, first, id="mine")
    run = sim.submit(flow).wait()
    said = run.explain("run-1/once")
    assert said == (
        "'run-1/once' needs a result that another run does not have: UpstreamFailed: 'once' of run-1 has no result (it ended "
        "failed): ValueError: not yet. cluster.attach('run-1').retry() computes it again; then run.retry() uses it."
    )
    assert (said.source_run, said.source_task) == ("run-1", "once")
    mine = run.explain("mine")
    assert mine.root == "run-1/once"
    sim.attach(said.source_run).retry().wait()
    assert run.retry().wait().result("mine") == 5
    return [said, mine]


@shows("unknown")
def test_a_run_that_the_masters_do_not_know_is_said_to_be_unknown(sim):
    run = sim.submit(int).wait()
    run.release()
    said = run.explain("int")
    assert said.startswith("No available master has a record of 'int' of run-1: the run was released")
    assert (said.run, said.task) == ("run-1", "int")
    assert diagnose_run(backend_of(sim), "run-1").startswith("No available master has a record of run-1: ")
    return said


# --- why is there no leader -------------------------------------------------------------------------------------


@shows("lost_quorum", "running", "election", "cut", "well")
def test_without_a_leader_the_reason_is_said(sim):
    run = sim.submit(int, duration=50)
    sim.run_for(1)
    knows = sim.leader
    others = tuple(name for name in sim.masters if name != knows)
    for name in others:
        sim.kill(name)
    sim.run_for(5)
    lost = run.explain("int")
    assert f"According to {knows}: 'int' started on worker-" in lost
    assert lost.startswith("There is no leader: 1 of 3 masters is up, and a majority needs 2. master-")
    assert lost.causes == ("lost_quorum", "running")
    assert (lost.down, lost.need, lost.masters) == (others, 2, 3)
    assert f"{' and '.join(others)} are down." in sim.diagnose()
    for name in others:
        sim.restart(name)
    voting = sim.diagnose()
    assert "There is no leader yet: " in voting
    sim.partition({"master-1"}, {"master-2"}, {"master-3"})
    sim.run_for(5)
    cut = sim.diagnose()
    assert (
        "There is no leader: the network is partitioned so that no 2 masters can reach one another. cluster.heal() reconnects them."
        in cut
    )
    assert (cut.reach, cut.need) == (1, 2)
    sim.heal()
    sim.run_for(5)
    gone = sim.add_worker()
    sim.run_for(2)
    sim.remove_worker(gone)
    well = sim.diagnose()
    assert well == f"All is well: {sim.leader} is the leader, 2 workers are registered, no tasks are queued."
    assert (well.leader, well.workers, well.waiting) == (sim.leader, 2, 0)
    return [lost, voting, cut, well]


@shows("election")
def test_a_master_that_has_won_but_does_not_serve_yet_is_named():
    sim = af.Simulation(masters=3, seed=1)
    sim.run_until(lambda s: any(each.status().role == "leader" for each in s.masters.values()))
    assert sim.leader is None, "its first entry is on no majority"
    won = sim.diagnose()
    assert (
        won
        == "master-2 has won term 1, and starts serving as soon as a majority of the masters has its first entry."
    )
    sim.run_until(lambda s: s.leader)
    assert sim.leader == "master-2"
    return [won]


@shows("election", "master_down")
def test_an_election_is_said_to_be_under_way_only_while_somebody_stands():
    sim = af.Simulation(masters=3, seed=7)
    early = sim.diagnose()
    due = re.fullmatch(r"There is no leader yet: the next election starts in ([\d.]+) s\.", early)
    assert due
    sim.run_for(float(due[1]) - 0.1)
    assert {master.status().role for master in sim.masters.values()} == {"follower"}
    sim.run_until(lambda s: any("candidate" in str(each.status().role) for each in s.masters.values()))
    assert sim.diagnose() == (
        "There is no leader yet: an election for term 1 is in progress. A round takes up to 5 s."
    )
    sim.run_until(lambda s: s.leader)
    sim.kill(killed := sim.leader)
    orphaned = sim.diagnose()
    assert orphaned.splitlines()[1] == f"{killed} is down. cluster.restart('{killed}') brings it back."
    return [early, orphaned]


@shows("stopped", "slowed", "closed")
def test_time_that_stands_still_or_is_slowed_is_said():
    go_on = threading.Event()
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        run = cluster.submit(lambda: go_on.wait(SOON), id="hold")
        until(lambda: cluster.plane().live)
        cluster.speed = 0
        stopped = run.explain("hold")
        assert "The cluster's clock is stopped, so nothing happens: set cluster.speed above 0." in stopped
        assert stopped.speed == 0
        assert "stopped" in cluster.diagnose().causes
        cluster.speed = 0.25
        slowed = cluster.diagnose()
        assert (
            "The cluster is slowed down: 0.25 cluster seconds pass per real second. cluster.speed = 1 restores"
            in slowed
        )
        assert slowed.speed == 0.25
        cluster.speed = 1
        go_on.set()
        run.wait(SOON)
        other = cluster.submit(int, group="nowhere", id="left")
    closed = cluster.diagnose()
    assert closed == "The cluster is closed. af.Cluster(...) makes a new one."
    assert closed.causes == ("closed",)
    assert other.explain("left").causes == ("no_group", "closed")
    return [stopped, slowed, closed]


@shows("lossy", "slow_link")
def test_wires_that_lose_or_delay_are_named(sim):
    sim.network.loss = 0.3
    sim.slow("master-2", ms=200)
    said = sim.diagnose()
    assert "The network drops 30% of all messages; cluster.network.loss = 0 stops this." in said
    assert (
        "Every message from or to master-2 is delayed by 200 ms; cluster.slow('master-2', 0) removes the delay."
        in said
    )
    assert (said.loss, said.node, said.ms) == (0.3, "master-2", 200)
    return said


@shows("no_winner", "wires_held")
def test_messages_that_are_held_by_hand_are_named_where_nobody_is_elected():
    sim = af.Simulation(masters=3, seed=1)
    sim.hold(type="MsgPreVote")
    said = sim.run_for(60).diagnose()
    assert "; sim.release() releases them." in said
    assert said.senders == ("master-1", "master-2", "master-3")
    sim.release()
    assert sim.run_for(20).diagnose().cause == "well"
    return said


@shows("stalled")
def test_a_kernel_that_stood_still_is_told_of_for_a_while(sim):
    sim._backend.deployment.host.stall(0.8)
    sim.run_for(2)
    said = sim.diagnose()
    assert (
        "blocked for 0.80 s, 2.0 s ago: one long call held the interpreter lock, or the machine slept."
        in said
    )
    assert "large results are still unpickled in it" in said, "with processes too"
    assert (said.stall_s, round(said.ago_s)) == (0.8, 2)
    sim.run_for(10)
    assert sim.diagnose().cause == "well"
    return said


@shows("master_down", "master_paused", "master_cut")
def test_a_master_that_is_missed_is_named_while_others_lead():
    sim = af.Simulation(masters=5, seed=7)
    sim.run_until(lambda s: s.leader)
    first, second, third = [master for master in sim.masters if master != sim.leader][:3]
    sim.kill(first)
    down = sim.diagnose()
    assert down == (
        f"{first} is down; 4 of 5 masters are connected, and 1 more may fail. cluster.restart('{first}') brings it back."
    )
    assert (down.master, down.there, down.spare) == (first, 4, 1)
    sim.pause(second)
    paused = sim.diagnose()
    assert "3 of 5 masters are connected, a bare majority, so no more may fail." in paused
    assert f"cluster.resume('{second}')" in paused
    sim.resume(second)
    sim.partition({third}, {master for master in sim.masters if master != third})
    cut = sim.diagnose()
    assert cut.splitlines()[1].startswith(f"{third} is cut off from the leader {sim.leader}. cluster.heal()")
    assert find(cut, "master_cut").facts["master"] == third
    return [down, paused, cut]


@shows("master_cut")
def test_a_leader_that_is_cut_off_is_named_once_and_not_all_the_others():
    sim = af.Simulation(masters=3, workers=2, seed=7)
    sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    cut = sim.leader
    others = [master for master in sim.masters if master != cut]
    sim.network.isolate(cut)
    alone = sim.diagnose()
    assert alone == (
        f"The leader {cut} is cut off from {' and '.join(others)}, so nothing is committed until they elect "
        "a new leader. cluster.heal() reconnects them."
    )
    sim.run_until(lambda s: s.leader != cut)
    after = sim.diagnose()
    assert after.startswith(f"{cut} is cut off from the leader {sim.leader}; 2 of 3 masters are connected")
    assert f"{cut}: outdated leader" in cluster_text(sim)
    return [alone, after]


@shows("master_disk", "lost_quorum")
def test_a_master_whose_disk_failed_is_named_until_it_is_restarted():
    sim = af.Simulation(masters=3, seed=7, config=af.RaftConfig.fast())
    sim.run_until(lambda s: s.leader)
    lost = sim.leader
    sim.fail_disk(lost, "full")
    sim.client("c").set("x", 1)
    sim.run_for(2)
    silent = sim.diagnose()
    assert silent.startswith(
        f"{lost} is not responding because its disk failed (StorageFailed: {lost}: no space left on device"
    )
    assert silent.endswith(
        "2 of 3 masters are connected, a bare majority, so no more may fail. "
        f"cluster.restart('{lost}') (once its disk has free space) brings it back."
    )
    assert (silent.master, silent.there) == (lost, 2)
    assert repr(sim.masters[lost]).endswith("its disk failed>")
    sim.kill(sim.leader)
    sim.run_for(2)
    quorum = sim.diagnose()
    assert "1 of 3 masters is up, and a majority needs 2. " in quorum
    assert f"{lost} is unresponsive with a failed disk." in quorum
    assert lost in quorum.down
    sim.make_room(lost)
    for master in quorum.down:
        sim.restart(master)
    sim.run_for(2)
    assert sim.diagnose().cause == "well"
    return [silent, quorum]


@shows("no_winner", "slow_link")
def test_elections_that_fail_again_and_again_are_not_said_to_be_under_way():
    sim = af.Simulation(masters=3, seed=7, config=af.RaftConfig.fast())
    assert sim.run_for(0.1).diagnose().cause == "election"
    sim.slow("master-1", ms=200)
    sim.slow("master-2", ms=200)
    said = sim.run_for(60).diagnose()
    assert said.startswith(
        f"There has been no leader for 60 s, though 3 of 3 masters are up and connected: their elections fail "
        f"(term {said.term}). A round trip takes up to 820 ms, but the election timeout is 150 ms: reduce the network"
    )
    assert round(said.without_s) == 60
    sim.slow("master-1", ms=0)
    sim.slow("master-2", ms=0)
    assert sim.run_for(5).diagnose().cause == "well"
    return said


@shows("master_joining", "master_leaving", "master_cut", "election", "well")
def test_masters_on_their_way_in_and_out_are_named_and_do_not_count(sim):
    gone, other = (master for master in sim.masters if master != sim.leader)
    sim.partition({sim.leader}, {gone, other})
    with pytest.raises(af.TimedOut, match=rf"{gone} has not left within 0\.1 s\. It leaves as soon as"):
        sim.remove_master(gone, timeout=0.1)
    with pytest.raises(
        af.TimedOut, match=r"master-4 did not become a voter within 0\.1 s\. It joins as soon as"
    ):
        sim.add_master(timeout=0.1)
    cut = sim.diagnose()
    assert f"The leader {sim.leader} is cut off from " in cut
    assert "master-4 is joining and does not vote yet: the membership change is not committed yet." in cut
    assert f"{gone} is leaving: the membership change is not committed yet." in cut
    assert list(sim.masters) == ["master-1", "master-2", "master-3"]
    assert "master-4" not in set(sim.frames.nodes().id)
    sim.kill("master-4")
    down = sim.diagnose()
    assert "it is down, and cluster.restart('master-4') lets it continue." in down
    sim.kill(sim.leader)
    waiting = sim.diagnose()
    assert f"{gone} is leaving: this requires a leader." in waiting
    sim.heal()
    for master in (*sim.masters, "master-4"):
        sim.restart(master)
    well = sim.run_for(10).diagnose()
    assert set(sim.masters) == {"master-1", "master-2", "master-3", "master-4"} - {gone}
    return [cut, down, waiting, well]


@shows("master_outside")
def test_a_master_that_nobody_admits_is_named(sim):
    started = sim._backend.deployment.start_master()
    said = sim.run_for(1).diagnose()
    assert said.startswith(f"{started} is up and does not vote.")
    sim.remove_master(started)
    assert sim.diagnose().cause == "well"
    return said


@pytest.mark.parametrize("how", ["fail", "full", "torn", "lost"])
def test_the_only_master_is_named_whatever_its_disk_did(how):
    sim = af.Simulation(masters=1, seed=7, config=af.RaftConfig.fast())
    sim.run_until(lambda s: s.leader)
    sim.fail_disk("master-1", how)
    sim.request("c", "set", "x", 1)
    sim.run_for(1)
    if how == "lost":  # nobody has noticed
        sim.kill("master-1")
    said = sim.diagnose()
    assert said.startswith("There is no leader: 0 of 1 masters are up, and a majority needs 1.")
    assert "To get a leader: cluster.restart('master-1')" in said
    assert ("once its disk has free space" in said) == (how == "full")


# --- why did the worker not register ----------------------------------------------------------------------------


@shows("worker_down", "worker_paused", "worker_cut", "declared_dead")
def test_a_worker_that_takes_no_part_says_why(sim):
    sim.kill("worker-1")
    down = sim.diagnose()
    assert down == "worker-1 is down; cluster.restart('worker-1') brings it back."
    assert (down.worker, down.state) == ("worker-1", "down")
    sim.pause("worker-2")
    paused = sim.diagnose()
    assert "worker-2 is paused; cluster.resume('worker-2') brings it back." in paused
    sim.restart("worker-1")
    sim.resume("worker-2")
    sim.run_for(3)
    sim.partition({"worker-1"}, set(sim.masters))
    sim.run_for(2)
    cut = sim.diagnose()
    assert "worker-1 has sent no heartbeat for " in cut
    assert (
        f"declared dead after 5 s: it is cut off from the leader {sim.leader}. cluster.heal() reconnects it."
        in cut
    )
    assert (cut.worker, cut.leader) == ("worker-1", sim.leader)
    sim.run_for(8)
    dead = sim.diagnose()
    assert dead.startswith("worker-1 was declared dead (")
    assert "has not registered again: it is cut off from" in dead
    assert (dead.worker, dead.is_cut) == ("worker-1", True)
    sim.heal()
    sim.run_for(5)
    assert sim.diagnose().cause == "well"
    return [down, paused, cut, dead]


@shows("not_registered")
def test_a_worker_that_has_not_registered_says_what_it_waits_for():
    sim = af.Simulation(masters=3, workers=1, config=af.RaftConfig.fast())
    early = sim.diagnose()
    assert "worker-1 has not registered: registration requires a leader." in early
    assert find(early, "not_registered").facts == {"worker": "worker-1", "leader": None, "is_cut": False}
    sim.partition({"worker-1"}, set(sim.masters))
    sim.run_for(10)
    cut = sim.diagnose()
    assert (
        cut
        == f"worker-1 has not registered: it is cut off from the leader {sim.leader}. cluster.heal() reconnects it."
    )
    sim.heal()
    assert "its registration is in progress" in sim.diagnose()
    sim.run_for(5)
    assert sim.diagnose().cause == "well"
    return [early, cut]


@shows("worker_unhealthy")
def test_a_worker_that_was_marked_unhealthy_has_its_reason_and_a_way_back(sim):
    sim.mark_unhealthy("worker-1", "disk full")
    said = sim.diagnose()
    assert (
        said == "worker-1 was marked unhealthy (disk full). cluster.resume('worker-1') gives it tasks again."
    )
    return [said]


@shows("worker_draining")
def test_a_worker_that_drains_says_what_it_still_does(sim):
    run = sim.submit(int, duration=50)
    sim.run_for(1)
    worker = run.explain("int").worker
    sim._commands.send("notebook", DrainWorker(worker))
    said = sim.diagnose()
    assert said == f"{worker} is draining: it finishes 1 task and takes no new ones."
    assert (said.worker, said.running) == (worker, 1)
    return said


# --- where did my message go ------------------------------------------------------------------------------------


def note(to, **more):
    return af.AgentMessage("notification", {"n": 1}, to=to, **more)


@pytest.fixture
def agents(sim):
    a, b = sim.agent("a"), sim.agent("b", capacity=2)
    sim.run_for(0.1)
    return sim, a, b


def sent(sim, agent, message, seconds=1.0):
    """The id of a message that an agent has sent."""
    call = agent.send_to_agent(message)
    name = call.result(5)
    sim.run_for(seconds)
    return name


@shows("handled", "handler_failed", "waits_in_mailbox", "on_its_way", "held")
def test_a_message_that_arrived_or_is_under_way_says_so(agents):
    sim, a, b = agents

    @b.on("notification")
    def take(message):
        if message.content["n"] == 2:
            raise ValueError("two")

    name = sent(sim, a, note("b"))
    handled = sim.diagnose(name)
    assert handled.startswith(f"Message {name!r} from 'a' to 'b' was handled by 'b' at t=")
    assert (handled.source, handled.to, handled.message) == ("a", "b", name)
    name = sent(sim, a, af.AgentMessage("notification", {"n": 2}, to="b"))
    failed = sim.diagnose(name)
    assert "arrived, and the handler of 'b' raised at t=" in failed
    assert "two" in failed.reason
    name = a.send_to_agent(note("b")).result(5)
    way = sim.diagnose(name)
    assert "is in flight; it will arrive at t=" in way or way.cause == "handled"
    assert way.arrives > sim.now
    sim.hold(source="a")
    name = sent(sim, a, note("b"))
    held = sim.diagnose(name)
    assert a.explain(name) == b.explain(name) == held
    assert "is held by sim.hold(). sim.release() or sim.deliver() delivers it." in held
    sim.release(source="a")
    sim.run_for(1)
    assert sim.diagnose(name).cause == "handled"
    box = waiting_in_a_mailbox()
    return [handled, failed, way, held, box]


@shows("request_timed_out", "answer_late", "answer_lost")
def test_a_request_that_timed_out_says_what_became_of_its_answer(agents):
    sim, a, b = agents

    @b.on("task_request")
    async def work(message):
        await asyncio.sleep(message.content)

    def timed_out():
        with pytest.raises(af.RequestTimeout) as caught:
            a.request("b", 3, timeout_ms=1000).result(5)
        return caught.value.request

    name = timed_out()
    early = a.explain(name)
    assert early.causes[1:] == ("request_timed_out",)
    assert "after 1 s. Its reply has not arrived, and will be dropped" in early
    sim.run_for(5)
    late = sim.diagnose(name)
    assert late.causes == ("handled", "request_timed_out", "answer_late")
    assert (late.timeout_s, late.late_s) == (1, pytest.approx(2, abs=0.1))

    name = timed_out()
    sim.partition(["a"], ["b"])
    sim.run_for(5)
    lost = a.explain(name)
    assert lost.causes == ("handled", "request_timed_out", "answer_lost")
    never = a.explain(timed_out())
    assert never.causes == ("lost_in_partition", "request_timed_out")
    assert "late" not in lost + never

    sim.heal()
    in_time = a.request("b", 0.5, timeout_ms=1000)
    in_time.result(5)
    assert a.explain(in_time.message.in_reply_to).causes == ("handled",)
    return [early, late, lost, never]


def waiting_in_a_mailbox():
    gate = threading.Event()
    with af.Cluster(masters=1, workers=0) as cluster:
        a, b = cluster.agent("a"), cluster.agent("b")
        begun = threading.Event()

        @b.on("notification")
        def hold(message):
            begun.set()
            gate.wait(SOON)

        a.send_to_agent(note("b")).result(SOON)
        assert begun.wait(SOON)
        name = a.send_to_agent(note("b")).result(SOON)
        for _ in range(2000):
            said = cluster.diagnose(name)
            if said.cause == "waits_in_mailbox":
                break
        gate.set()
    assert "and is waiting in the mailbox of 'b': its handler is busy, or it has none." in said
    return said


@shows("lost_in_partition", "lost_by_chance", "receiver_down")
def test_a_message_that_the_wires_or_a_crash_took_says_which(agents):
    sim, a, b = agents
    b.on("notification")(lambda message: None)
    sim.partition({"a"}, {"b"})
    name = sent(sim, a, note("b"))
    cut = sim.diagnose(name)
    assert "was lost at t=" in cut
    assert "a network partition separated the two agents. heal() reconnects them; then send it again." in cut
    assert (cut.reason, cut.to) == ("partition", "b")
    sim.heal()
    sim.network.loss = 1.0
    name = sent(sim, a, note("b"))
    chance = sim.diagnose(name)
    assert "the network dropped it at random (network.loss)." in chance
    assert chance.reason == "loss"
    sim.network.loss = 0.0
    sim.kill("b")
    name = sent(sim, a, note("b"))
    down = sim.diagnose(name)
    assert "its receiver was down, or had left. Restart it, and send it again." in down
    assert down.to == "b"
    return [cut, chance, down]


@shows("no_responders", "never_sent")
def test_a_message_to_nobody_says_so(agents):
    sim, a, b = agents
    call = a.send_to_agent(note("nobody"))
    with pytest.raises(af.NoResponders):
        call.result(5)
    never = sim.diagnose("a/77")
    assert never.startswith(
        "The trace has no message 'a/77': it was refused, has not left its sender yet, or is older"
    )
    assert never.message == "a/77"
    # It was there when the message was written, and had left the bus when it was sent.
    sim.pause("a")
    call = a.send_to_agent(note("b"))
    b.close()
    sim.run_for(1)
    sim.resume("a")
    name = call.result(5)
    sim.run_for(1)
    gone = sim.diagnose(name)
    assert "there is no such agent. agent.peers lists the names." in gone
    with pytest.raises(af.InvalidConfig, match="pass the id that send_to_agent returned"):
        sim.diagnose(note("b"))
    return [never, gone]


@shows("mailbox_full", "expired", "undelivered", "dead_letters")
def test_a_message_that_its_receiver_let_go_says_why():
    gate = threading.Event()
    with af.Cluster(masters=1, workers=0) as cluster:
        a, b = cluster.agent("a"), cluster.agent("b", capacity=2)
        begun = threading.Event()

        @b.on("notification", "task_request")
        def hold(message):
            begun.set()
            gate.wait(SOON)

        def diagnosed(name, cause):
            until(lambda: cluster.diagnose(name).cause == cause, lambda: cluster.diagnose(name))
            return cluster.diagnose(name)

        a.send_to_agent(note("b")).result(SOON)
        assert begun.wait(SOON)
        brief = a.send_to_agent(note("b", ttl=1)).result(SOON)
        requests = [
            a.send_to_agent(af.AgentMessage("task_request", i, to="b")).result(SOON) for i in range(8)
        ]
        until(lambda: any(cluster.diagnose(each).cause == "mailbox_full" for each in requests))
        full = next(said for said in map(cluster.diagnose, requests) if said.cause == "mailbox_full")
        assert "its receiver's mailbox was full. Give it a larger capacity=, or send more slowly." in full
        assert (full.source, full.to) == ("a", "b")
        late = cluster.now + 0.01
        until(lambda: cluster.now > late)
        gate.set()
        expired = diagnosed(brief, "expired")
        assert "it expired before a handler started on it." in expired
        assert expired.reason == "expired"

        def without_handler():
            # The mailbox may still be full of the requests.
            unknown = a.send_to_agent(af.AgentMessage("heartbeat", to="b")).result(SOON)
            until(lambda: cluster.diagnose(unknown).cause in ("undelivered", "mailbox_full"))
            said = cluster.diagnose(unknown)
            return said if said.cause == "undelivered" else without_handler()

        undelivered = without_handler()
        assert "its receiver has no handler for it. agent.on(...) registers one." in undelivered
        lately = cluster.diagnose()
        assert "of agent 'b' were not delivered recently (" in lately
        assert "cluster.agent('b').dead_letters lists them" in lately
        assert lately.agent == "b"
        assert {"expired", "unhandled"} <= set(lately.reasons)
        return [full, expired, undelivered, lately]


# --- the explanation itself -------------------------------------------------------------------------------------


def test_agents_of_the_kernels_own_bus_are_asked_themselves():
    with af.AgentCommunication("explaining-a") as a, af.AgentCommunication("explaining-b") as b:
        b.on("notification")(lambda message: None)
        name = a.send_to_agent(note("explaining-b")).result(SOON)
        until(lambda: a.explain(name).cause == "handled")
        assert a.explain(name).to == "explaining-b"


def test_a_task_without_workers_is_nothing_that_is_well(sim):
    for worker in list(sim.workers):
        sim.remove_worker(worker)
    assert sim.diagnose().cause == "well"
    sim.submit(int)
    assert sim.diagnose().cause == "no_worker"


def test_without_any_master_workers_are_not_said_to_be_unregistered(sim):
    for master in sim.masters:
        sim.kill(master)
    assert sim.diagnose().causes == ("lost_quorum",)


def test_an_explanation_is_a_text_with_facts(sim):
    said = sim.submit(int, group="gpu").explain("int")
    assert isinstance(said, str)
    assert isinstance(said, af.Explanation)
    assert repr(said) == said
    assert copy.copy(said).group == pickle.loads(pickle.dumps(said)).group == "gpu"
    with pytest.raises(AttributeError, match="its facts are: task, waited_s, group, groups"):
        said.worker  # noqa: B018
    sim.kill("worker-1")
    sim.kill("worker-2")
    lines = sim.diagnose()
    assert len(lines.splitlines()) == len(lines.findings) == 2
    assert pickle.loads(pickle.dumps(lines)) == lines
    words = [Finding("lock", "No answer:\nthe database is gone.", {}), Finding("lock", "Look there.", {})]
    assert pickle.loads(pickle.dumps(af.Explanation(words))) == af.Explanation(words)


def with_machines(sim, **facts):
    """Diagnose a healthy simulation as if a client had found this about its processes."""
    sim.run_for(1)
    return diagnose(msgspec.structs.replace(snapshot_of(sim._backend), machines=Machines(**facts)))


@shows("no_answer", "disk_full", "unwritable", "out_of_files", "node_failed")
@pytest.mark.parametrize("node", ["master-1", "worker-1"])
def test_trouble_of_a_process_or_its_machine_is_named_and_is_not_called_well(sim, node):
    troubles = [
        ("no_answer", f"{node} is not responding", {"unanswered": [node]}),
        ("disk_full", f"The disk of {node} is full. Free some space", {"free_bytes": {node: 4096}}),
        (
            "disk_full",
            "The disk of /h is full (Quota)",
            {"unwritable": {"/h": OSError(errno.EDQUOT, "Quota")}},
        ),
        (
            "unwritable",
            "Cannot write to /h (Read-only)",
            {"unwritable": {"/h": OSError(errno.EROFS, "Read-only")}},
        ),
        ("out_of_files", f"Too many open files in {node}", {"out_of_files": [node]}),
        ("node_failed", f"{node} exited with an error: OSError: no.", {"last_errors": {node: "OSError: no"}}),
    ]
    told = [with_machines(sim, **facts) for _, _, facts in troubles]
    for said, (cause, beginning, _) in zip(told, troubles, strict=True):
        assert said.causes == (cause,)
        assert said.startswith(beginning)
        assert "restart" not in said
    return told


def test_a_worker_that_only_the_leader_hears_is_named_as_not_checked_until_it_falls_silent(sim):
    said = with_machines(sim, unreached=["worker-1"])
    assert said.cause == "well"
    assert "Not checked: worker-1 (the leader receives its heartbeats" in said
    sim.pause("worker-1")
    sim.run_for(sim._backend.deployment.health.suspect_after_secs)
    scene = msgspec.structs.replace(snapshot_of(sim._backend), machines=Machines(unreached=["worker-1"]))
    sim.resume("worker-1")
    assert diagnose(msgspec.structs.replace(scene, now=scene.now + 1)).causes == ("no_answer",)


def test_a_cluster_in_the_kernel_does_not_vouch_for_a_store_or_a_database_outside(tmp_path):
    with af.Cluster(
        masters=1, workers=1, objects=tmp_path, locks=f"sqlite:///{tmp_path}/locks.db"
    ) as cluster:
        assert cluster.read(lambda: snapshot_of(cluster._backend)).unchecked == (
            "the object store",
            "the lock database",
        )


@shows("other_history", "lost_disk", "other_founders", "waiting_for_masters", "other_objects")
def test_a_node_that_is_left_out_is_named_with_its_way_back(sim):
    sim.run_for(1)
    ways = {
        "other_history": "correct the addresses",
        "lost_disk": "cluster.remove_master('m9')",
        "other_founders": "the same --peers",
        "waiting_for_masters": "Start the missing masters",
        "other_objects": "the right --objects",
    }
    told = []
    for cause, way in ways.items():
        scene = msgspec.structs.replace(
            snapshot_of(sim._backend), objections={"m9": Objection(cause, "is out")}
        )
        told.append(diagnose(scene))
        assert told[-1].causes == (cause,)
        assert told[-1].startswith("m9 is out. ")
        assert way in told[-1]
    return told


def test_every_cause_of_the_table_is_produced_above():
    assert set(CAUSES) == SHOWN


def test_where_nodes_are_started_by_people_the_advice_is_their_command(monkeypatch):
    sim = af.Simulation(masters=3, workers=1, seed=7)
    sim.run_until(lambda s: s.leader and s.frames.workers().status.eq("active").all())
    monkeypatch.setattr(type(sim._backend.deployment), "starts_nodes", False)
    run = sim.submit(abs, -1, group="gpu")
    sim.run_for(1)
    assert run.explain("abs").endswith("`agentflow worker ... --group gpu` on another machine adds one.")
    sim.kill("master-1")
    sim.kill("master-2")
    sim.run_for(10)
    assert sim.diagnose().startswith("There is no leader")
    assert "`agentflow master master-2 ...` on its machine" in sim.diagnose()
    sim.restart("master-2")
    sim.kill("worker-1")
    sim.run_for(1)
    assert "`agentflow worker worker-1 ...` on its machine brings it back" in sim.diagnose()


def test_a_worker_on_another_machine_that_went_silent_is_not_only_said_to_be_down(sim, monkeypatch):
    monkeypatch.setattr(type(sim._backend.deployment), "starts_nodes", False)
    for master in map(sim._backend.deployment.master, sim._backend.deployment.master_ids):
        master.config = msgspec.structs.replace(master.config, sees_connections=True)
    sim.run_for(1)
    sim.kill("worker-1")
    assert "interpreter lock" not in sim.diagnose()
    assert "its process may still be running" in sim.run_for(20).diagnose()
