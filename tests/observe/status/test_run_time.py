"""A run names its bottleneck. Times are simulated or written down, so the machine's load cannot change a verdict."""

import random
import re
import threading
import time
from contextlib import closing

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.backends.waiting import Cause, Reason, Stretch, Wait
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import progress_of
from agentflow.core.control.runs import StateCode
from agentflow.execution.admission.gate import AdmissionGate
from agentflow.execution.global_state.calls import TURN
from agentflow.execution.telemetry.losses import Losses
from agentflow.observe.status import AttemptStatus, RunStatus, run_status
from agentflow.observe.status.run_time.measures import Setting
from agentflow.observe.status.run_time.timeline import critical_secs
from agentflow.observe.status.run_time.verdict import explained


def started():
    sim = af.Simulation(masters=1, workers=2, seed=1)
    sim.run_for(10)
    return sim


def flow_of(durations, *, is_chain=False, **options):
    flow, steps = af.Workflow("job"), []
    for at, secs in enumerate(durations):
        steps.append(
            flow.add(int, id=f"t{at}", duration=secs, after=steps[-1:] if is_chain else [], **options)
        )
    return flow


def flaky(failures):
    if af.current_task().number <= failures:
        raise ConnectionError("reset")


def behind(sim, durations, **options):
    sim.submit(flow_of(durations))
    sim.run_for(0.1)
    return sim.map(abs, range(4), duration=1, **options)


def on_gpus(sim, count):
    for _ in range(count):
        sim.add_worker(resources={"gpu": 1})
    return sim.submit(flow_of([1] * 6, resources={"gpu": 1}))


def with_workers(sim, more):
    for _ in range(more):
        sim.add_worker()
    return sim.submit(flow_of([1] * 40))


PLANTED = [
    ("straggler", "'t20' took 30 s", lambda sim, x: sim.submit(flow_of([1] * 20 + x)), [30], [5] * 6),
    ("chain", "from 't0' to 't5'", lambda sim, x: sim.submit(flow_of([1] * 6, is_chain=x)), True, False),
    (
        "retries",
        "reset",
        lambda sim, x: sim.map(flaky, [x, 0], duration=2, retries=3, backoff=af.Backoff(base_secs=0.1)),
        3,
        0,
    ),
    (
        "retries",
        "backoff=",
        lambda sim, x: sim.map(flaky, [2, 0], duration=1, retries=3, backoff=af.Backoff(base_secs=x)),
        9,
        1,
    ),
    (
        "other_run",
        "run-1 (job). With prio",
        lambda sim, x: behind(sim, [1] * 80, priority=x),
        "medium",
        "urgent",
    ),
    ("other_run", "cancelling that one", behind, [20] * 8, [0]),
    ("rate_limit", "rate_limit=", lambda sim, x: sim.map(abs, range(6), rate_limit=x), "1/s", "4/s"),
    ("max_running", "max_running=", lambda sim, x: sim.map(abs, range(8), duration=1, max_running=x), 2, 8),
    ("resource", "gpu=1", on_gpus, 1, 2),
    ("slots", "workers=2, max_tasks=16", with_workers, 0, 6),
]


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("name", "words", "job", "slow", "advised"), PLANTED, ids=[each[0] for each in PLANTED]
)
def test_a_planted_bottleneck_is_named_and_its_remedy_helps(name, words, job, slow, advised):
    before, after = (job(started(), each).wait() for each in (slow, advised))
    said = before.explain()
    assert said.bottleneck == name, said
    assert words in said
    assert status_of(after).elapsed < 0.8 * status_of(before).elapsed


@pytest.mark.parametrize(
    ("ahead", "advice"), [("medium", 'priority="urgent"'), ("urgent", "cancelling that one")]
)
def test_a_priority_is_advised_behind_an_old_backlog_unless_that_is_urgent(ahead, advice):
    sim = started()
    sim.submit(flow_of([10] * 120)).reprioritize(ahead)
    sim.run_for(85)
    assert advice in sim.submit(abs, 1).wait().explain()


def generated_flow(seed):
    """Return stages of any width, whose tasks need some or all of the stage before."""
    rng, flow, before = random.Random(seed), af.Workflow("job"), []
    for _ in range(rng.randint(1, 4)):
        width, secs = rng.choice([1, 1, 3, 12, 30]), rng.choice([0.2, 0.5, 2])
        needed = min(len(before), rng.choice([1, 30]))
        durations = [secs * rng.choices([1, 6], [15, 1])[0] for _ in range(width)]
        before = [flow.add(int, duration=each, after=rng.sample(before, needed)) for each in durations]
    return flow


@pytest.mark.slow
def test_what_is_said_about_more_slots_holds_when_a_generated_graph_gets_them():
    seen = set()
    for seed in (*range(30), 63):  # the last has a chain that more slots shorten
        sims = [af.Simulation(masters=1, workers=count, seed=1).run_for(2) for count in (2, 8)]
        few, many = (status_of(sim.submit(generated_flow(seed)).wait()) for sim in sims)
        has_helped = many.elapsed < 0.9 * few.elapsed
        if has_helped:
            assert not re.search(r"would not|\bNo [^.]*would", few.explanation), seed
        else:
            assert few.verdict.bottleneck != "slots", seed
        seen.add((few.verdict.bottleneck, has_helped))
    assert seen >= {("slots", True), ("chain", True), ("straggler", True), ("chain", False)}


def status_of(run):
    return run_status(progress_of(run))


def measured(count, secs, cpu_secs, *, lanes=1, every=None, waits=Reason.SLOTS, **setting):
    """Explain a map whose calls ran in so many lanes, by default on the threads of a machine with 8 cores."""
    starts = [at // lanes * (every or secs) for at in range(count)]
    tries = [
        AttemptStatus(i, 1, "w", "COMPLETED", at, at + secs, cpu_s=cpu_secs) for i, at in enumerate(starts)
    ]
    ids, end = tuple(f"f[{at}]" for at in range(count)), starts[-1] + secs
    tasks = ids, bytes([StateCode.COMPLETED]) * count, ((),) * count, tuple(tries)
    run = RunStatus("run-1", "f", end, *tasks, finished=end, done=True, functions=("f",) * count)
    stretch = Stretch(0, starts[-1], count * secs / end, (Wait(Cause(waits), count / 2),))
    machine = {"executor": "threads", "workers": 4, "slots": 16, "cores": 8, "gils": 1, "limit": waits.value}
    return explained(run, Setting(stretches=[stretch], **machine | setting))


def test_pure_python_on_threads_is_sent_to_processes():
    assert measured(410, 0.1, 0.1, waits=Reason.GIL).explanation == (
        '41 s. The calls hold the GIL, so they used an average of 1.0 of 8 cores. af.Cluster(executor="processes") would use them all.'
    )


def test_calls_that_share_one_core_in_many_slots_keep_those_slots_on_processes():
    assert (
        '"processes", workers=4, max_tasks=4)' in measured(160, 2, 0.125, lanes=16, limit="gil").explanation
    )


def test_calls_that_wait_on_processes_are_sent_to_threads():
    said = measured(40, 1, 0, lanes=2, executor="processes", workers=2, slots=2, cores=2, gils=0).explanation
    assert 'executor="threads", workers=2, max_tasks=4 would run 8' in said


def test_calls_that_compute_on_every_core_get_no_more_slots_while_a_process_starts():
    done = AttemptStatus(0, 1, "w1", "COMPLETED", 1.18, 1.2, cpu_s=0.02)
    starting = AttemptStatus(1, 1, "w2", "RUNNING", 0.0, None)
    states = bytes([StateCode.COMPLETED, StateCode.RUNNING, *[StateCode.READY] * 98])
    tasks = tuple(f"f[{at}]" for at in range(100)), states, ((),) * 100
    stretch = Stretch(0, 1.2, 1, (Wait(Cause(Reason.SLOTS), 98),))
    setting = Setting(stretches=[stretch], executor="processes", workers=2, slots=2, cores=2)

    def said(*tries):
        return explained(RunStatus("run-1", "f", 1.2, *tasks, tries, functions=("f",) * 100), setting)

    assert said(done, starting).verdict.bottleneck != "slots"
    assert "may include starting the processes" in said(starting).explanation


def test_processes_that_were_running_are_not_said_to_start():
    tries = (AttemptStatus(0, 1, "w", "COMPLETED", 7.0, 7.1, cpu_s=0.1),)
    tasks = ("f",), bytes([StateCode.COMPLETED]), ((),), tries
    run = RunStatus("run-2", "f", 7.1, *tasks, finished=7.1, done=True, functions=("f",))
    stretches = [Stretch(0, 7, 0, (Wait(Cause(Reason.STARTING), 1),))]
    for is_warm, words in (False, "Starting the processes"), (True, "initializer="):
        setting = Setting(stretches=stretches, executor="processes", is_warm=is_warm)
        assert words in explained(run, setting).explanation


def test_a_full_executor_needs_more_cores_only_if_its_calls_compute():
    for cpu_secs, words in ((0, "More threads"), (1, "a core of its own")):
        assert words in measured(40, 1, cpu_secs, lanes=2, executor="other", cores=0, gils=0).explanation


def test_overhead_is_named_instead_of_the_gil_and_the_slots_that_it_occupies():
    tiny = measured(20_000, 2e-6, 2e-6, every=1e-4, waits=Reason.GIL)
    assert "chunksize=1000 would" in tiny.explanation
    copying = measured(100, 0.1, 0.1, waits=Reason.GIL, losses=Losses(copy_secs=8))
    assert copying.verdict.bottleneck == "copying"
    turns = measured(160, 1.6, 0, lanes=16, losses=Losses(0, 240, "uses pyplot", "Figure()"))
    assert "Writing Figure() would" in turns.explanation


@pytest.mark.parametrize(
    ("calls", "setting"),
    [
        pytest.param((100, 0.1, 0.1), {"waits": Reason.GIL, "cores": 1}, id="one core"),
        pytest.param((30, 0.01, 0.01), {"waits": Reason.GIL}, id="shorter than the start of processes"),
        pytest.param((100, 0.1, 0.1), {"waits": Reason.GIL, "result_bytes": 1e10}, id="large results"),
        pytest.param((80, 1, 1), {"lanes": 8, "waits": Reason.CORES}, id="all cores busy"),
        pytest.param((80, 1, 0.12), {"lanes": 8, "waits": Reason.CORES}, id="other programs have the cores"),
        pytest.param((80, 1, 1), {"lanes": 8, "waits": Reason.MAX_RUNNING}, id="a limit at the cores"),
        pytest.param(
            (80, 1, 0.5), {"lanes": 8, "slots": 8, "executor": "processes", "gils": 0}, id="processes"
        ),
        pytest.param((2, 9, 4.5), {"lanes": 2, "limit": "cores"}, id="NumPy on the one free core"),
        pytest.param((16, 1, 0), {"lanes": 16}, id="all at once"),
        pytest.param((1, 9, 9), {}, id="one call"),
    ],
)
def test_a_change_that_would_not_help_is_not_recommended(calls, setting):
    verdict = measured(*calls, **setting).verdict
    assert verdict.bottleneck == "none", verdict


def test_a_run_without_any_worker_is_told_to_add_one_until_it_has_started():
    sim = af.Simulation(masters=1, workers=0)
    run = sim.map(abs, range(3))
    sim.run_for(5)
    assert "The run is waiting for a worker." in run.explain()
    assert "cluster.add_worker() adds one." in run.explain()
    sim.add_worker()
    assert "add_worker" not in run.wait().explain()


def test_a_run_that_was_dropped_says_so_and_gets_no_advice():
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        chunks = cluster.map(abs, range(4), chunksize=2).wait()
        run = cluster.map(abs, range(3), group="none")
    said = run.explain()
    assert said.cause == "closed"
    assert "dropped 3 unfinished tasks" in said
    assert "add_worker" not in said
    assert "/all" not in chunks.explain()


def test_a_running_call_is_timed_from_its_admission_and_not_from_its_assignment(monkeypatch):
    is_admitted, began, may_end = threading.Event(), threading.Event(), threading.Event()
    advance = AdmissionGate.advance
    monkeypatch.setattr(AdmissionGate, "advance", lambda gate: is_admitted.is_set() and advance(gate))
    with af.Cluster(masters=1, workers=1) as cluster:
        run, launcher = (
            cluster.submit(lambda: began.set() or may_end.wait(SOON)),
            backend_of(cluster).launcher,
        )
        until(lambda: launcher.queued)
        held_until = cluster.now
        is_admitted.set()
        advance(launcher._gate)
        assert began.wait(SOON)
        (attempt,) = status_of(run).tries
        may_end.set()
        run.wait()
    assert attempt.started >= held_until


def test_the_critical_path_includes_failed_attempts():
    flow = af.Workflow("job")
    download = flow.add(flaky, 3, id="download", duration=1, retries=3, backoff=af.Backoff(base_secs=0.1))
    flow.add(int, id="join", after=[download, flow.add(int, id="other", duration=2)])
    status = status_of(started().submit(flow).wait())
    assert [status.ids[task] for task in status.critical] == ["download", "join"]


def test_the_time_until_a_manual_retry_is_folded():
    sim = started()
    run = sim.map(flaky, [0, 2], duration=1).wait()
    for _ in range(2):
        sim.run_for(120)
        run.retry().wait()
    assert status_of(run).elapsed == pytest.approx(3, abs=0.1)
    assert "retried 2 min later" in run.gantt().svg()
    assert run.explain().bottleneck == "none"


def test_a_retry_while_another_task_waits_folds_nothing():
    sim, flow = started(), flow_of([1], group="gpu")
    flow.add(flaky, 1)
    run = sim.submit(flow)
    sim.run_for(10)
    run.retry()
    assert status_of(run).pauses == ()


def test_a_finished_run_shows_why_it_waited(tmp_path):
    run = started().map(abs, range(6), rate_limit="1/s").wait()
    assert [each.label for each in status_of(run).idle] == ["waiting for the rate limit of abs"]
    assert "waiting for the rate limit of abs" in run.gantt().svg()
    assert "Tasks waited" in run.plot.view().svg()
    assert run.explain() in run.report(tmp_path / "run.html").read_text("utf-8")


@pytest.mark.ci_cases(2)
def test_every_kind_of_run_has_an_explanation(everywhere):
    cluster, dynamic = everywhere, af.Workflow("dynamic")
    dynamic.map(abs, dynamic.add(range, 3))
    maps = [cluster.map(abs, range(count), **more) for count in (0, 5) for more in ({}, {"chunksize": 2})]
    for run in (*maps, *map(cluster.submit, (int, dynamic, flow_of([0, 0])))):
        assert run.wait(SOON).explain().cause == "completed"
    assert "1 of 2 tasks failed" in cluster.map(int, ["1", "x"]).wait(SOON).explain()
    stuck = cluster.map(abs, range(3), group="gpu")
    assert stuck.explain().cause == "no_group"
    stuck.cancel()
    assert stuck.wait(SOON).explain().cause == "cancelled"
    stuck.release()
    assert stuck.explain()


def test_waiting_for_the_turn_is_recorded_and_outlasts_the_cluster():
    seeded = []

    def draw(seed):
        random.seed(seed)
        seeded.append(seed)
        until(lambda: TURN._line or len(seeded) == 2)
        since = time.monotonic()
        until(lambda: time.monotonic() > since)  # the clock of Windows is coarse

    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        run = cluster.map(draw, range(2)).wait(SOON)
    assert progress_of(run).backend.telemetry().losses(run.id).turn_use == "calls random.seed()"
    assert run.explain().cause == "completed"


def test_the_gil_is_not_blamed_for_a_tenth_of_a_core():
    said = measured(100, 0.1, 0.01, waits=Reason.GIL).explanation
    assert "GIL" not in said
    assert said.endswith(
        "computing on an average of 0.1 of 8 cores. Other work may have kept the machine busy."
    )


@pytest.mark.parametrize("cores_used", [1.3, 2])
def test_calls_that_fill_the_cores_together_are_not_advised_more_slots(cores_used):
    said = measured(160, 1, cores_used / 16, lanes=16, cores=2).explanation
    assert said.endswith(f"computing on an average of {cores_used:.1f} of 2 cores.")


def test_advice_for_more_slots_states_its_condition():
    assert measured(160, 1, 0, lanes=16).explanation.endswith(
        "if what the calls wait for can serve that many."
    )
    assert measured(160, 1, 1, lanes=2, slots=2).explanation.endswith("if cores are free.")


def test_a_chain_has_the_same_length_in_the_verdict_and_in_the_graph():
    tries = tuple(AttemptStatus(at, 1, "w", "COMPLETED", 1.2 * at, 1.2 * at + 1) for at in range(4))
    tasks = tuple("abcd"), bytes([StateCode.COMPLETED]) * 4, ((), (0,), (1,), (2,)), tries
    run = RunStatus("run-1", "f", 4.6, *tasks, finished=4.6, done=True, functions=("f",) * 4)
    run = explained(run, Setting(executor="threads", slots=16))
    assert critical_secs(run) == pytest.approx(4.6)
    assert "each needing the one before, took 4.6 s" in run.explanation


def test_the_slots_of_drained_and_dedicated_workers_are_not_counted():
    sim = started()
    sim.add_worker(group="api", dedicated=True)
    sim.drain("worker-1")
    sim.run_for(10)
    assert "of which there are 4." in sim.map(abs, range(40), duration=1).wait().explain()


def test_a_straggler_that_still_runs_is_not_said_to_have_finished():
    sim = af.Simulation(masters=1, workers=2)
    run = sim.submit(flow_of([1] * 20 + [300]))
    sim.run_for(60)
    assert "'t20' has been running for" in str(run.explain())


def test_processes_are_not_advised_for_tiny_calls_that_a_busy_machine_stretches():
    stretched = measured(40_000, 4e-4, 3e-5, lanes=10, waits=Reason.GIL, cores=16)
    assert "processes" not in stretched.explanation


def test_only_an_option_that_saves_half_of_the_time_is_passed_to_the_progress_line():
    few, many = (measured(100, 0.1, 0.1, waits=Reason.GIL, cores=cores).verdict for cores in (2, 8))
    assert (few.bottleneck, few.halving_option) == ("gil", "")
    assert many.halving_option == 'af.Cluster(executor="processes")'
    in_kernel = measured(100, 0.1, 0.1, waits=Reason.GIL, cores=8, has_call_option=True)
    assert in_kernel.verdict.halving_option == 'executor="processes"'
    limited = started().map(abs, range(8), duration=1, max_running=1).wait()
    assert run_status(progress_of(limited)).verdict.halving_option == ""


def verdict_on_processes(tries, secs, **setting):
    """Explain a finished map of `f` on two cores."""
    latest = {each.task: each for each in tries}
    states = bytes(StateCode[each.state] for each in latest.values())
    ids = tuple(f"f[{task}]" for task in latest)
    status = RunStatus(
        id="run-1",
        name="map",
        now=secs,
        submitted=0.0,
        finished=secs,
        done=True,
        ids=ids,
        states=states,
        needs=((),) * len(ids),
        functions=("f",) * len(ids),
        tries=tuple(tries),
    )
    return explained(status, Setting(executor="processes", cores=2, slots=2, **setting)).verdict.text


def test_the_cancelled_rest_of_a_batch_does_not_count_as_calls():
    done = [AttemptStatus(at, 1, "w", "COMPLETED", at / 100, (at + 1) / 100, cpu_s=0.01) for at in range(200)]
    rest = [AttemptStatus(at, 1, "w", "CANCELLED", 1.0, 2.0, batch=7) for at in range(200, 300)]
    assert "200 calls of f (10 ms on average)" in verdict_on_processes(done + rest, 2.0)


def test_a_lost_batch_counts_once_and_its_error_is_whole():
    error = (
        "BatchLost: its batch of 50 tasks failed (the process of pool-2 that ran this died with exit code 1)"
    )
    lost = [AttemptStatus(at, 1, "w", "LOST", 0.0, 4.0, error, batch=7) for at in range(50)]
    again = [AttemptStatus(at, 2, "w", "COMPLETED", 4 + at / 50, 4.02 + at / 50) for at in range(50)]
    said = verdict_on_processes(lost + again, 5.0)
    assert said.startswith(f"1 lost batch cost 4 s. The error was {error}. ")


@pytest.mark.parametrize(("core_wait_secs", "words"), [(0.0, "mostly waiting"), (1.8, "had no core")])
def test_calls_that_waited_for_a_core_are_not_said_to_wait(core_wait_secs, words):
    done = [AttemptStatus(at, 1, "w", "COMPLETED", at / 10, (at + 1) / 10, cpu_s=0.01) for at in range(20)]
    assert words in verdict_on_processes(done, 2.0, losses=Losses(core_wait_secs=core_wait_secs))
