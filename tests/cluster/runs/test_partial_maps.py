"""Law: a map over a task's result and a map over the same list give their readers the same, whichever items fail."""

import json
import re
import threading
from contextlib import closing
from typing import NamedTuple

import pytest
from cached import observing
from hypothesis import example, given, settings
from hypothesis import strategies as st
from polling import SOON

import agentflow as af
from agentflow.core.control.rules import RULES
from agentflow.errors import TaskSkipped, UpstreamFailed

BOTH = pytest.mark.parametrize("is_dynamic", [False, True], ids=["list", "result"])
WAITING_RULES = ["all_success", "all_done", "all_failed", "none_failed", "none_failed_min_one_success"]
EARLY_RULES = ["one_success", "one_failed"]
"""A task with one of these starts before all items have settled, so what it receives depends on the timing."""


class Unreadable(Exception):
    pass


def read(name):
    if name == "bad" or (name == "flaky" and af.current_task().number == 1):
        raise Unreadable(name)
    if name == "skip":
        raise af.TaskSkipped("empty")
    return name * RULES.large_bytes if name == "L" else name


def read_all(names):
    if "bad" in names:
        raise Unreadable("bad")
    return names


def described(value):
    if isinstance(value, list):
        return list(map(described, value))
    if isinstance(value, af.Missing):
        return f"{value.task} is {value.state}"
    if isinstance(value, BaseException):
        return "TaskSkipped" if isinstance(value, TaskSkipped) else repr(value)
    return value[:40]


def describe_all(values):
    return described(values)


def source(flow, names, *, is_dynamic):
    return flow.add(list, names) if is_dynamic else names


class Plan(NamedTuple):
    names: list[str]
    returns_exceptions: bool = False
    rule: str = "all_done"
    stages: list[tuple[str, bool]] = []  # noqa: RUF012
    """The trigger rule and `return_exceptions` of each further map."""
    batch_size: int | None = None
    is_returned: bool = False

    def flow(self, *, is_dynamic):
        flow = af.Workflow()
        if self.is_returned:
            flow.add(lambda: self._replace(is_returned=False).flow(is_dynamic=is_dynamic), id="report")
            return flow
        parts = flow.map(
            read_all if self.batch_size else read,
            source(flow, self.names, is_dynamic=is_dynamic),
            id="read",
            batch_size=self.batch_size,
            return_exceptions=self.returns_exceptions,
        )
        for at, (rule, returns) in enumerate(self.stages):
            fn, size = (describe_all, self.batch_size) if self.batch_size else (described, None)
            parts = flow.map(
                fn, parts, id=f"stage{at}", when=rule, return_exceptions=returns, batch_size=size
            )
        flow.add(bool if self.rule in EARLY_RULES else described, parts, id="report", when=self.rule)
        return flow


def outcome(run):
    """Return the outcomes of the report and of the items that have run."""
    found = {}
    for task, value in run.results(errors="return", timeout=1000).items():
        if task == "report" or (task.endswith("]") and not isinstance(value, UpstreamFailed | Unreadable)):
            found[task] = type(value).__name__ if isinstance(value, UpstreamFailed) else described_once(value)
    return found


def described_once(value):
    return value if isinstance(value, bool) else described(value)


plans = st.builds(
    Plan,
    names=st.lists(st.sampled_from(["a", "b", "L", "bad", "flaky", "skip"]), min_size=1, max_size=4),
    returns_exceptions=st.booleans(),
    rule=st.sampled_from(WAITING_RULES + EARLY_RULES),
    stages=st.lists(
        st.tuples(st.sampled_from(["all_success", "all_done", "none_failed", "one_success"]), st.booleans()),
        max_size=2,
    ),
    batch_size=st.sampled_from([None, None, 2]),
    is_returned=st.booleans(),
)


@pytest.mark.parametrize("examples", [15, pytest.param(150, marks=pytest.mark.slow)])
def test_both_kinds_of_map_agree_before_and_after_a_retry(examples):
    def outcomes(plan, keep, seed, *, is_dynamic):
        sim = af.Simulation(masters=1, workers=2, seed=seed)
        run = sim.submit(plan.flow(is_dynamic=is_dynamic), keep=keep)
        found = [outcome(run), outcome(run.retry()), outcome(run.retry(failed_only=False))]
        assert sim.check()
        return [each["report"] for each in found] if keep is False else found

    @settings(max_examples=examples)
    @example(plan=Plan(["skip", "L"], stages=[("all_success", False)]), keep=None, seed=0)
    @given(plan=plans, keep=st.sampled_from([None, False]), seed=st.integers(0, 3))
    def agree(plan, keep, seed):
        assert outcomes(plan, keep, seed, is_dynamic=True) == outcomes(plan, keep, seed, is_dynamic=False)

    agree()


@pytest.mark.ci_cases(1)
@BOTH
@pytest.mark.parametrize(
    ("plan", "expected"),
    [
        (Plan(["a", "bad", "skip"]), ["a", "read[1] is FAILED", "read[2] is SKIPPED"]),
        (Plan(["a", "skip"], rule="none_failed"), ["a", "read[1] is SKIPPED"]),
        (Plan(["bad", "bad"], rule="all_failed"), ["read[0] is FAILED", "read[1] is FAILED"]),
        (Plan(["a", "bad", "skip"], True, "all_success"), ["a", "Unreadable('bad')", "TaskSkipped"]),
        (Plan(["a", "bad", "b"], True, "all_success", batch_size=2), ["a", "Unreadable('bad')", "b"]),
        (Plan(["bad", "a"], stages=[("all_done", False)]), ["read[0] is FAILED", "a"]),
        (Plan(["bad", "a"], stages=[("one_failed", False)]), ["read[0] is FAILED", "stage0[1] is SKIPPED"]),
        (Plan(["bad", "a"], True, "all_success", [("all_success", False)]), ["Unreadable('bad')", "a"]),
        (Plan(["bad", "a"], False, "all_success", [("all_success", True)]), ["Unreadable('bad')", "a"]),
    ],
)
def test_a_reader_gets_the_good_results_on_every_kind_of_cluster(cluster, is_dynamic, plan, expected):
    assert cluster.submit(plan.flow(is_dynamic=is_dynamic)).result(timeout=SOON) == expected


@pytest.fixture(scope="module", params=["threads", "processes", "cache", "home"])
def cluster(request, tmp_path_factory):
    if request.param == "home":
        yield request.getfixturevalue("at_home")
        return
    options = (
        {"cache": tmp_path_factory.mktemp("cache")}
        if request.param == "cache"
        else {"executor": request.param}
    )
    with closing(af.Cluster(masters=1, workers=1, max_tasks=2, **options)) as made:
        # This starts its threads, so that the leak check does not count them.
        made.map(abs, made.submit(list, range(4))).wait(SOON)
        yield made


def load(path):
    return int(path.read_text())


def total(parts):
    return sum(part for part in parts if isinstance(part, int))


@pytest.mark.ci_cases(1)
@BOTH
@pytest.mark.parametrize("returns_exceptions", [False, True])
@pytest.mark.parametrize("memory", ["cache", "reuse"])
def test_a_sum_that_lacked_an_item_is_neither_stored_nor_served(
    tmp_path, is_dynamic, returns_exceptions, memory
):
    paths = [tmp_path / name for name in "abc"]
    flow = af.Workflow()
    parts = flow.map(load, source(flow, paths, is_dynamic=is_dynamic), return_exceptions=returns_exceptions)
    rule = "all_success" if returns_exceptions else "all_done"
    flow.add(total, flow.map(lambda part: part, parts, when=rule), when=rule, id="chained")
    flow.add(total, parts, when=rule)
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache" if memory == "cache" else None) as cluster:
        observing(cluster)
        run, sums = None, []
        for texts in (["1", "x", "100"], ["1", "10", "100"], ["xx", "10", "100"], ["1", "xxx", "100"]):
            for path, text in zip(paths, texts, strict=True):
                path.write_text(text)
            run = cluster.submit(flow, reuse=run if memory == "reuse" else None).wait(SOON)
            sums.append((run.result("total"), run.result("chained")))
    assert sums == [(101, 101), (111, 111), (110, 110), (101, 101)]


@BOTH
def test_a_retry_of_one_item_replaces_its_exception_for_the_readers(sim, is_dynamic):
    run = sim.submit(Plan(["flaky", "bad"], True, "all_success").flow(is_dynamic=is_dynamic)).wait()
    assert run.result() == ["Unreadable('flaky')", "Unreadable('bad')"]
    assert run.retry(tasks="read[0]").wait().result() == ["flaky", "Unreadable('bad')"]
    assert run.rerun("report") == run.result()
    assert sim.check()


def test_reuse_recomputes_a_reader_after_a_retry_of_the_item_that_it_lacked(sim):
    observing(sim)
    flow = Plan(["a", "flaky"]).flow(is_dynamic=True)
    run = sim.submit(flow).wait().retry(tasks="read[1]").wait()
    assert run.result() == ["a", "read[1] is FAILED"]
    assert sim.submit(flow, reuse=run).result() == ["a", "flaky"]


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("later", [["a"], ["bad"], ["a", "bad", "b", "c"], []])
@pytest.mark.parametrize("keep", [None, False])
def test_a_reader_follows_a_list_that_changes_in_a_retry(sim, later, keep):
    flow = af.Workflow()
    names = flow.add(lambda: ["a", "bad", "b"] if af.current_task().number == 1 else later, id="names")
    parts = flow.map(described, flow.map(read, names), when="all_done")
    flow.add(described, parts, when="all_done", id="report")
    run = sim.submit(flow, keep=keep).wait().retry(failed_only=False).wait()
    assert run.result() == [
        f"read[{at}] is FAILED" if name == "bad" else name for at, name in enumerate(later)
    ]


def test_a_task_after_all_items_waits_for_those_that_follow_a_failure(sim):
    flow = af.Workflow()
    parts = flow.map(read, flow.add(list, ["bad", *"abcdefghijklmnop"]))
    flow.add(int, after=parts, when="all_done", id="clean up")
    attempts = sim.submit(flow).wait().frames.attempts().set_index("task")
    assert attempts.started_s["clean up"] >= attempts.finished_s.drop("clean up").max()


def test_one_success_waits_for_the_whole_list_while_no_item_fails(sim):
    flow = af.Workflow()
    flow.add(described, flow.map(read, flow.add(list, "abcdefghijklmnop")), when="one_success")
    assert sim.submit(flow).result() == list("abcdefghijklmnop")


@pytest.mark.parametrize("returns_exceptions", [False, True])
def test_a_map_that_never_got_its_items_is_missing_as_a_whole(sim, returns_exceptions):
    flow = af.Workflow()
    parts = flow.map(str, flow.add(read, "bad"), return_exceptions=returns_exceptions)
    lenient, strict = flow.add(described, parts, when="all_done"), flow.add(described, parts)
    run = sim.submit(flow)
    assert run.result(lenient) == "str is SKIPPED"
    for handle in (parts, strict):
        with pytest.raises(UpstreamFailed, match="Unreadable"):
            run.result(handle)


@pytest.mark.ci_cases(1)
@BOTH
@pytest.mark.parametrize("chunksize", [None, 2])
def test_the_program_reads_what_cluster_map_returns(sim, is_dynamic, chunksize):
    names, flow = ["a", "bad", "skip", "b"], af.Workflow()
    items = sim.submit(list, names) if is_dynamic else names
    expected = described(sim.map(read, items, chunksize=chunksize, return_exceptions=True).result())
    parts = flow.map(read, source(flow, names, is_dynamic=is_dynamic), return_exceptions=True)
    run = sim.submit(flow)
    returned = sim.submit(lambda: flow)
    for values in (run.result(), run.result(parts), sim.submit(list, run).result(), returned.result()):
        assert described(values) == expected == ["a", "Unreadable('bad')", "TaskSkipped", "b"]
    assert isinstance(run.results()["read[1]"], Unreadable)
    assert (run.ok, run.counts["FAILED"]) == (False, 1)
    flow.add(print, parts)
    assert described(sim.submit(parts).result()) == expected


@BOTH
def test_an_unread_returned_exception_is_only_logged_when_the_program_leaves(is_dynamic, caplog):
    flow = af.Workflow()
    flow.map(read, source(flow, ["bad"], is_dynamic=is_dynamic), return_exceptions=True)
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.submit(flow)
    assert "never read the error" in caplog.text


def test_each_reader_has_its_own_copy_of_an_exception_with_the_traceback(live):
    def annotate(errors):
        errors[0].add_note("seen")
        return errors[0].__notes__, errors[0].__traceback__ is not None

    flow = af.Workflow()
    parts = flow.map(read, ["bad"], return_exceptions=True)
    second = flow.add(annotate, parts, after=flow.add(annotate, parts))
    assert live.submit(flow).result(second) == (["seen"], True)


@BOTH
def test_a_timeout_is_returned_as_an_exception(live, is_dynamic):
    release, flow = threading.Event(), af.Workflow()
    items = source(flow, [SOON], is_dynamic=is_dynamic)
    flow.add(
        lambda errors: type(errors[0]),
        flow.map(lambda secs: release.wait(secs), items, timeout=0.05, return_exceptions=True),
    )
    try:
        assert live.submit(flow).result(timeout=SOON) is af.TimedOut
    finally:
        release.set()


def test_a_function_that_takes_the_keyword_receives_it_unless_it_is_wrapped(sim):
    def call(name, return_exceptions=False):
        return read(name), return_exceptions

    flow = af.Workflow()
    passed = flow.map(call, ["a"], return_exceptions=True)
    wrapped = flow.map(call, ["a", "bad"], return_exceptions=af.Option(True))
    run = sim.submit(flow)
    assert run.result(passed) == [("a", True)]
    assert repr(run.result(wrapped)) == "[('a', False), Unreadable('bad')]"


@BOTH
def test_a_workflow_as_data_keeps_the_option(sim, is_dynamic):
    flow = af.Workflow()
    flow.add(total, flow.map(int, source(flow, ["1", "x"], is_dynamic=is_dynamic), return_exceptions=True))
    data = json.loads(json.dumps(flow.to_dict()))
    functions = {f"{total.__module__}:total": total}
    assert sim.submit(af.Workflow.from_dict(data, functions=functions)).result() == 1


@BOTH
def test_the_advice_of_the_warning_about_zipping_works(sim, is_dynamic):
    flow = af.Workflow()
    xs = source(flow, [2, 3], is_dynamic=is_dynamic)
    names = {"flow": flow, "f": pow, "xs": xs, "ys": flow.map(abs, xs)}
    with pytest.warns(UserWarning, match="does not zip") as caught:
        flow.map(max, xs, names["ys"])
    (advice,) = re.findall(r"write (.*)\. To give", str(caught[0].message))
    assert sim.submit(eval(advice, names)).result() == [4, 27]


@pytest.mark.parametrize(
    ("map_options", "rule"), [({}, "all_done"), ({"return_exceptions": True}, "all_success")]
)
def test_the_items_of_a_map_that_only_waits_for_a_failed_one_do_not_depend_on_its_items(
    sim, map_options, rule
):
    flow = af.Workflow()
    names = flow.add(list, ("flaky", *"abcdefghi"))
    flow.map(len, names, after=flow.map(read, names, **map_options), when=rule, id="late")
    run = sim.submit(flow).wait()
    for _ in range(2):
        assert run.result("late") == [5, *[1] * 9]
        state = sim.plane().runs[run.id]
        assert len(state.dependencies[state.position["late[3]"]]) == 3
        run.retry().wait()
    assert run.ok
    assert sim.check()
