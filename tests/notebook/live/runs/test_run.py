"""The view of a run: nothing is told twice, every task is in one box, and a task says why it stands where it does."""

import json
import re
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

import agentflow as af
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.cluster.runs.run import progress_of
from agentflow.core.control.runs import StateCode
from agentflow.notebook.live.frontend import module, text_of
from agentflow.notebook.live.runs.run import ROWS, RunScene, folded, lengths
from agentflow.notebook.live.runs.task_graph import RunGraph, spans
from agentflow.notebook.live.scene import ClusterReading, Pace
from agentflow.notebook.live.tail import Tail
from agentflow.observe.status.runs import run_status
from agentflow.observe.tables.schemas import ATTEMPT_STATES

HOSTILE = "<img src=x onerror=alert(1)>\"'&</script>\x00\u202e" + "w" * 300


def unrolled(runs):
    return [state for state, length in zip(runs[::2], runs[1::2], strict=True) for _ in range(length)]


def members(runs):
    return [
        n for first, length in zip(runs[::2], runs[1::2], strict=True) for n in range(first, first + length)
    ]


@given(st.binary(max_size=400))
def test_states_survive_being_shortened(states):
    assert unrolled(lengths(states)) == list(states)


@given(st.sets(st.integers(0, 500)))
def test_positions_survive_being_shortened(numbers):
    assert members(spans(sorted(numbers))) == sorted(numbers)


def unfolded(names):
    return [
        name
        for each in names
        for name in (
            [each] if isinstance(each, str) else [f"{each[0]}[{each[1] + i}]" for i in range(each[2])]
        )
    ]


@given(st.lists(st.sampled_from(["a", "a[0]", "a[1]", "a[2]", "a[01]", "b[1]", "a[]", "[1]", "a[1][2]"])))
def test_names_survive_being_folded(names):
    assert unfolded(folded(names)) == names


@pytest.mark.parametrize("size", [0, 1, 39, 2000])
def test_every_task_is_in_exactly_one_box(size):
    ids = [f"part[{i}]" for i in range(size)]
    graph = RunGraph(ids, [() for _ in ids]).drawn
    assert sorted(n for box in graph["boxes"] for n in members(box["tasks"])) == list(range(size))
    assert len(graph["boxes"]) <= 70


@pytest.fixture
def sim():
    sim = af.Simulation(masters=3, workers=2, seed=1, config=af.RaftConfig.fast())
    sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    return sim


def look(scene, sim):
    reading = ClusterReading(sim, Tail())
    fixed = scene.fixed(reading)
    data = scene.snapshot(reading)
    json.dumps([fixed, data])
    return fixed, data


def test_an_attempt_is_told_once(sim):
    flow = af.Workflow("many")
    flow.map(abs, range(40), duration=0.1)
    run = sim.submit(flow)
    scene = RunScene(run)
    told = []
    while not run.done:
        sim.run_for(0.2)
        _, data = look(scene, sim)
        assert data["from"] == (0 if run.done else len(told))
        told[data["from"] :] = data["rows"]
    assert sorted(row[0] for row in told) == list(range(40))
    assert [row for piece in scene.history() for row in piece["rows"]] == told


@pytest.mark.slow
def test_the_last_snapshot_of_a_run_needs_nothing_that_was_sent_before(sim):
    """A page that was loaded anew gets that one alone."""
    flow = af.Workflow("many")
    parts = flow.map(abs, range(2 * ROWS))
    flow.add(sum, parts, id="total")
    run = sim.submit(flow)
    early = RunScene(run)
    look(early, sim)
    run.wait(600)
    for scene in (early, RunScene(run)):
        fixed, data = look(scene, sim)
        assert len(fixed["graph"]["boxes"]) == 2
        assert (data["from"], len(data["rows"])) == (0, 2 * ROWS + 1)
        assert data["attempts"] == 2 * ROWS + 1


@pytest.mark.slow
def test_attempts_that_wait_to_be_sent_leave_no_gap_in_the_timeline(sim):
    flow = af.Workflow("fast")
    flow.map(abs, range(ROWS + 300), duration=0.002)
    flow.add(abs, 0, duration=600)
    run = sim.submit(flow)
    assert sim.run_until(lambda _: progress_of(run).left == 1)
    scene = RunScene(run)
    (_, first), (_, second) = look(scene, sim), look(scene, sim)
    assert len(first["busy"]) < len(second["rows"]) == 300
    for _, worker, start, length, *_ in second["rows"]:
        assert any(row == worker and a <= start and start + length <= b for row, a, b in first["busy"])
    assert not second["busy"]


def test_a_cancelled_and_an_empty_run_are_shown(sim):
    flow = af.Workflow("long")
    flow.map(abs, range(20), duration=10)
    run = sim.submit(flow)
    sim.run_for(1)
    run.cancel()
    sim.run_for(1)
    _, data = look(RunScene(run), sim)
    assert data["counts"][6] == 20
    assert {ATTEMPT_STATES[row[4]] for row in data["rows"]} == {"CANCELLED"}
    fixed, data = look(RunScene(sim.submit(af.Workflow("empty")).wait(60)), sim)
    assert fixed["graph"]["boxes"] == data["rows"] == []
    assert data["done"]


def test_the_legend_says_where_each_function_ran():
    flow = af.Workflow("job")
    flow.add(str, flow.add(abs, 1, executor="processes"))
    with af.Cluster(masters=1, workers=1) as cluster:
        mixed, plain = cluster.submit(flow).wait(), cluster.map(abs, range(4), chunksize=2).wait()
        for run, words in (mixed, "abs: processes,"), (mixed, "str: threads,"), (plain, "abs: threads,"):
            _, data = look(RunScene(run), cluster)
            assert any(f"{name} {rest}".startswith(words) for _, name, rest in data["legend"])
            assert words in run.plot.view().svg()
        assert "abs: threads" not in cluster.submit(lambda: flow).wait().plot.view().svg()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("secs", "last", "is_shown"), [(2, "1", True), (0.1, "1", False), (2, "x", False)])
def test_only_a_long_run_without_failures_has_a_sentence_under_its_bar(sim, secs, last, is_shown):
    run = sim.map(int, ["1"] * 59 + [last], duration=secs).wait()
    (fact,) = [f"{each}." for each in run.explain().split(". ") if each.startswith("Tasks waited")]
    _, data = look(RunScene(run), sim)
    picture = run.plot.view().svg()
    assert data["verdict"] == (fact if is_shown else "")
    assert (fact in picture) == is_shown
    assert "max_tasks=" not in picture


def test_states_and_counts_agree(sim):
    run = sim.submit(af.Workflow("two", tasks=[("a", []), ("b", ["a"])]))
    scene = RunScene(run)
    for _ in range(6):
        _, data = look(scene, sim)
        states = unrolled(data["states"])
        assert [states.count(state) for state in range(8)] == data["counts"]
        sim.run_for(0.05)


def test_the_graph_is_laid_out_once(sim):
    run = sim.submit(af.Workflow("two", tasks=[("a", []), ("b", ["a"])]))
    scene = RunScene(run)
    first, _ = look(scene, sim)
    assert first["graph"] is None, "the names come first, since laying out takes a while"
    second, _ = look(scene, sim)
    assert len(second["graph"]["boxes"]) == 2
    assert look(scene, sim)[0] is None
    scene.resend_fixed()
    assert look(scene, sim)[0]["graph"] == second["graph"]


def test_expensive_work_waits_for_its_share_and_does_not_delay_the_snapshots(sim):
    reading, pace = ClusterReading(sim, Tail()), Pace(share=1e-9)
    assert pace.is_due
    with pace.spending(reading):
        began = time.thread_time()
        while time.thread_time() == began:
            pass
    assert (pace.is_due, reading.paced_secs > 0) == (False, True)


def boom():
    raise ValueError(HOSTILE)


def test_a_failure_brings_its_traceback_and_says_why(sim):
    flow = af.Workflow(HOSTILE)
    flow.add(boom, id=HOSTILE)
    run = sim.submit(flow)
    run.wait()
    scene = RunScene(run)
    _, data = look(scene, sim)
    assert data["causes"][0]["type"] == "ValueError"
    action = scene.action("explain", {"task": 0})
    answer = action.call()
    assert "boom" in answer["traceback"]
    assert "failed" in answer["text"]
    assert action.line == f"cluster.runs['run-1'].explain({HOSTILE!r})"


@pytest.mark.parametrize("task", [-1, 1, "0", None, True, 1.5])
def test_a_task_that_is_not_there_is_refused(sim, task):
    run = sim.submit(pow, 2, 3)
    with pytest.raises(af.NoSuchTask):
        RunScene(run).action("explain", {"task": task})


def test_a_run_that_the_masters_forgot_is_shown_all_the_same(sim):
    run = sim.submit(pow, 2, 3)
    run.wait()
    before = RunScene(run)
    _, seen = look(before, sim)
    run.release()
    sim.run_for(60)
    _, data = look(RunScene(run), sim)
    assert not data["known"]
    assert not data["timed"], "how long it took is no longer available"
    assert data["marks"] == []
    assert data["counts"][3] == 1
    _, data = look(before, sim)
    assert data["now"] == seen["now"], "but a view that knew it goes on to say so"


def test_what_happened_to_the_cluster_is_marked_in_the_time_of_the_run(sim):
    flow = af.Workflow("long")
    flow.map(abs, range(40), duration=0.5)
    run = sim.submit(flow)
    sim.run_for(0.7)
    old = sim.leader
    sim.kill(old)
    sim.kill("worker-2")
    sim.run_until(lambda s: s.leader)
    sim.restart("worker-2")
    run.wait(600)
    tail = Tail()
    tail.look(sim.trace)
    data = RunScene(run).snapshot(ClusterReading(sim, tail))
    marks = [(at, kind, worker >= 0, until) for at, kind, _, worker, until in data["marks"]]
    killed_at = marks[0][0]
    assert marks[0] == (killed_at, "crash", False, None)
    (begin, _, _, end) = next(mark for mark in marks if mark[1] == "leaderless")
    assert begin == killed_at < end
    assert (killed_at, "crash", True, None) in marks, "in the row of its worker"
    assert any(said.startswith("no leader for ") for _, _, said, _, _ in data["marks"])
    lost = [row for row in data["rows"] if row[4] == ATTEMPT_STATES.index("LOST") and row[2] < killed_at]
    assert lost
    assert {round(row[2] + row[3]) for row in lost} == {killed_at}, "what was lost ended with its worker"


def test_a_running_batch_is_one_bar_in_the_view_and_in_the_picture():
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.run_until(lambda s: s.leader)
    sim._backend.deployment.add_worker(WorkerSpec(max_tasks=2, executor="threads"))
    flow = af.Workflow("brief")
    flow.map(abs, range(2000), duration=0.002)
    run = sim.submit(flow)
    sim.run_for(1.0)
    _, data = look(RunScene(run), sim)
    assert len(sim.plane().live) > 50
    assert len(data["running"]) == data["counts"][StateCode.RUNNING] == 2
    assert sum(each.finished is None for each in run_status(progress_of(run)).tries) == 2


def test_attempts_of_one_place_never_overlap(sim):
    """Rounded apart, a beginning and a length may reach into the next attempt."""
    flow = af.Workflow("short")
    flow.map(abs, range(300), duration=0.00123)
    run = sim.submit(flow)
    run.wait(60)
    _, data = look(RunScene(run), sim)
    for worker in range(2):
        instants = [
            each
            for row in data["rows"]
            if row[1] == worker
            for each in ((row[2], 1), (row[2] + row[3] - 0.001, -1))
        ]
        busy = [sum(change for at, change in instants if at <= now) for now, _ in instants]
        assert max(busy) <= 4


@pytest.mark.parametrize("name", ["run.js", "cluster.js", "player.js", "table.js"])
def test_no_two_files_of_a_view_declare_the_same_name(name):
    """They become one module, in which a second declaration is an error."""
    found = re.findall(r"^(?:const|let|function|class) (\w+)", module(name), re.MULTILINE)
    assert len(found) > 10
    assert len(found) == len(set(found))


def test_browser_and_kernel_number_the_ends_of_attempts_alike():
    listed = text_of("task.js").split("const ATTEMPT = [")[1].split("]")[0]
    assert tuple(word.strip(' "').upper() for word in listed.split(",")) == ATTEMPT_STATES


def test_a_snapshot_of_ten_thousand_tasks_is_small_and_soon_made(sim):
    flow = af.Workflow("huge")
    flow.map(abs, range(10_000))
    run = sim.submit(flow)
    scene = RunScene(run)
    for _ in range(3):
        look(scene, sim)
    spent = []
    for _ in range(3):
        began = time.process_time()
        _, data = look(scene, sim)
        assert len(json.dumps(data)) < 20_000
        spent.append(time.process_time() - began)
    assert min(spent) < 0.5


def test_a_list_of_failures_has_the_calls_and_errors_of_one_cause_or_of_all(sim):
    def parse(text):
        if text.startswith("-"):
            raise ValueError("negative")
        return float(text)

    run = sim.map(parse, ["1", "2,5", "-3", "4,5", "-5"]).wait()
    scene = RunScene(run)
    look(scene, sim)

    def listed(**cause):
        table = scene.action("tasks", {"list": "failures", "filter": "", **cause}).call()["table"]
        return [
            tuple(row[table["columns"].index(name)] for name in ("call", "error")) for row in table["rows"]
        ]

    assert listed(task=2) == [
        ("parse('-3')", "ValueError: negative"),
        ("parse('-5')", "ValueError: negative"),
    ]
    assert [call for call, _ in listed(task=1)] == ["parse('2,5')", "parse('4,5')"]
    assert len(listed()) == 4
