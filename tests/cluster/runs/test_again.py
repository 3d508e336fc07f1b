"""What a person does with a run after, or beside, its first end: again, onward, and let go."""

import threading

import pytest
from cached import observing
from polling import SOON, until

import agentflow as af
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.messages import Progress
from agentflow.execution.cache.unchanged import ComputedAgain, unchanged


class Flaky:
    """Fails until it is mended; a folder has its state, so that it is the same in every process."""

    def __init__(self, folder):
        self._calls, self._mended = folder / "calls", folder / "mended"

    def __call__(self, name, *values):
        with open(self._calls, "a") as file:
            file.write(name)
        if name == "b" and not self._mended.exists():
            raise ValueError("not yet")
        return name + "".join(values)

    def mend(self):
        self._mended.touch()

    @property
    def calls(self):
        return list(self._calls.read_text())


@pytest.fixture
def flaky(tmp_path):
    return Flaky(tmp_path)


@pytest.fixture
def mended(flaky):
    flaky.mend()
    return flaky


def chain(work):
    flow = af.Workflow("chain")
    a = flow.add(work, "a", id="a")
    b = flow.add(work, "b", a, id="b")
    flow.add(work, "c", b, id="c")
    return flow


# --- retry ------------------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(2)
def test_a_retry_goes_on_where_the_run_failed(everywhere, flaky):
    run = everywhere.submit(chain(flaky)).wait()
    assert run.counts == {"COMPLETED": 1, "FAILED": 1, "SKIPPED": 1, "CANCELLED": 0, "unsettled": 0}
    flaky.mend()
    assert run.retry() is run
    assert not run.done
    assert run.result() == "cba"
    assert flaky.calls == ["a", "b", "b", "c"]
    assert run.frames.errors().empty
    assert len(run.frames.attempts()) == 4


def test_a_retry_of_everything_computes_everything(anywhere, mended):
    run = anywhere.submit(chain(mended)).wait(SOON)
    assert run.retry(failed_only=False).result(timeout=SOON) == "cba"
    assert mended.calls == ["a", "b", "c"] * 2
    assert list(run.as_completed(SOON)) == ["a", "b", "c"] * 2


@pytest.mark.ci_cases(2)
def test_a_retry_where_nothing_failed_is_nothing(everywhere):
    run = everywhere.submit(pow, 2, 3).wait()
    assert run.retry().done


@pytest.mark.ci_cases(2)
def test_a_retry_of_named_tasks_and_of_tasks_that_are_not_there(everywhere, mended):
    run = everywhere.submit(chain(mended)).wait()
    assert run.retry(tasks=["b"]).wait().result("b") == "ba"
    assert mended.calls == ["a", "b", "c", "b", "c"]
    with pytest.raises(af.NoSuchTask):
        run.retry(tasks=["z"])


@pytest.mark.ci_cases(2)
def test_a_value_that_was_let_go_is_computed_again_and_stays(everywhere, mended):
    run = everywhere.submit(chain(mended), keep=False).wait()
    with pytest.raises(af.ObjectLost, match=r"run.retry\(tasks=\['a'\]\) computes it again"):
        run.result("a")
    with pytest.raises(af.ObjectLost, match=r"run.retry\(tasks=\['a'\]\) computes it again"):
        run.rerun("b")
    assert run.retry(tasks=["a"]).result("a") == "a"
    run.wait()
    assert run.result("a") == "a"
    assert run.rerun("b") == "ba"


@pytest.mark.slow
def test_a_value_is_there_again_though_all_news_of_its_task_came_at_once(mended):
    run = af.Simulation(masters=1, workers=1, seed=1).submit(chain(mended), keep=False).wait()
    with pytest.raises(af.ObjectLost, match="was released"):
        run.result("a")
    completed, value = bytes([StateCode.COMPLETED]), run._progress.attempts[-1]
    run._progress.update(
        Progress(run.id, run._progress.version, (0,), completed, (value,), {}, {}, len(run), (), True)
    )
    assert run.result("a") == run.result(run.tasks[-1])


def test_a_value_that_was_lost_is_not_said_to_be_released(everywhere):
    run = everywhere.submit(pow, 2, 3).wait()
    everywhere.discard(run.values_made()["pow"])
    with pytest.raises(af.ObjectLost, match=r"run.retry\(tasks=\['pow'\]\)"):
        run.result()
    assert run.retry(tasks=["pow"]).result() == 8


@pytest.mark.slow
def test_a_retry_survives_the_leader(sim, flaky):
    run = sim.submit(chain(flaky)).wait()
    flaky.mend()
    run.retry()
    sim.kill(sim.leader)
    assert run.result() == "cba"


@pytest.mark.slow
def test_a_late_map_has_all_its_results_or_none_whatever_its_rule(everywhere, flaky):
    flow = af.Workflow("late")
    made = flow.map(flaky, flow.add(list, "abc"), when="all_done")
    flow.add(len, made)
    run = everywhere.submit(flow).wait()
    with pytest.raises(af.UpstreamFailed):
        run.result(made)
    flaky.mend()
    assert run.retry().result() == 3


def test_the_items_of_a_late_map_see_what_is_missing(everywhere):
    flow = af.Workflow("late")
    broken = flow.add(int, "one", id="broken")
    flow.map(lambda name, more: (name, more), flow.add(list, "ab"), broken, when="all_done")
    run = everywhere.submit(flow).wait(60)
    assert run.result() == [(name, af.Missing("broken", "FAILED")) for name in "ab"]


# --- here, in this thread -----------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
def test_a_task_is_called_again_here_with_its_real_inputs(anywhere, flaky):
    run = anywhere.submit(chain(flaky)).wait(SOON)
    with pytest.raises(ValueError, match="not yet"):
        run.rerun("b")
    flaky.mend()
    assert run.rerun("b") == "ba"
    assert run.counts["FAILED"] == 1, "the run itself is as it was"
    with pytest.raises(af.Refused, match="its dependency 'b' has no value"):
        run.rerun("c")


def test_debugging_opens_where_it_was_raised(anywhere, monkeypatch, flaky):
    run = anywhere.submit(chain(flaky)).wait(SOON)
    seen = []
    monkeypatch.setattr("pdb.post_mortem", lambda tb: seen.append(tb))
    with pytest.raises(ValueError, match="not yet"):
        run.rerun("b", debug=True)
    last = seen[0]
    while last.tb_next is not None:
        last = last.tb_next
    assert last.tb_frame.f_code.co_name == "__call__"


@pytest.mark.ci_cases(2)
def test_coroutines_and_items_of_a_late_map_are_called_here_too(everywhere):
    async def double(x):
        return 2 * x

    flow = af.Workflow("late")
    flow.map(double, flow.add(list, (1, 2), id="items"), id="doubled")
    run = everywhere.submit(flow)
    assert run.result() == [2, 4]
    assert run.rerun("doubled[1]") == 4
    assert run.rerun("doubled") == [2, 4]


# --- what is kept ---------------------------------------------------------------------------------------------------


def wide(sim, keep):
    flow = af.Workflow("sizes")
    a = flow.add(bytes, 1000, id="a")
    b = flow.add(bytearray, a, id="b")
    flow.add(len, b, id="c")
    return sim.submit(flow, keep=keep).wait()


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("keep", "values"),
    [(None, "abc"), (True, "abc"), (False, "c"), ("a", "ac"), (["b"], "bc"), ([], "c")],
)
def test_keep_says_whose_values_stay(everywhere, keep, values):
    run = wide(everywhere, keep)
    there = {task for task in "abc" if not isinstance(run.results("return")[task], af.ObjectLost)}
    assert there == set(values)
    assert list(run.results("skip")) == list(values)


def test_a_value_that_went_says_how_to_get_it_and_that_works(everywhere):
    run = wide(everywhere, False)
    with pytest.raises(af.ObjectLost, match=r"retry\(tasks=\['b'\]\)"):
        run.result("b")
    assert run.retry(tasks=["c"]).wait().result("c") == 1000


def test_memory_counts_what_is_held_and_what_went(sim):
    wide(sim, True)
    wide(sim, False)
    memory = sim.memory()
    assert list(memory["values"]) == [3, 1]
    assert list(memory["released"]) == [0, 2]
    assert memory["bytes"][0] > 2000 > memory["bytes"][1] > 0
    before = len(sim._backend.calls.objects)
    sim.runs["run-1"].release()
    assert before - len(sim._backend.calls.objects) == 4, "three values and the calls"


def test_keeping_what_is_not_there_is_refused(everywhere, flaky):
    with pytest.raises(af.NoSuchTask, match="keep names 'z'"):
        everywhere.submit(chain(flaky), keep=["z"])
    with pytest.raises(af.InvalidConfig):
        everywhere.submit(chain(flaky), keep=7)


@pytest.mark.slow
def test_a_value_that_left_the_store_is_computed_again(sim, mended):
    flow = chain(mended)
    flow.add(mended, "d", flow["a"], flow["b"], id="d", duration=5)
    run = sim.submit(flow)
    sim.run_until(lambda s: run.counts["COMPLETED"] == 3)
    for task in ("a", "b"):
        sim.discard(run.values_made()[task])
    assert run.wait().result("d") == "daba"
    assert sorted(mended.calls) == ["a", "a", "b", "b", "c", "c", "d"]
    assert not sim.check().violations()


def test_a_result_that_is_too_large_is_refused_by_name():
    with af.Cluster(masters=1, workers=1, max_result_bytes=1000) as cluster:
        run = cluster.submit(bytes, 2000)
        with pytest.raises(af.TaskFailed, match="max_result_bytes is 1,000") as caught:
            run.result(timeout=SOON)
        assert isinstance(caught.value.__cause__, af.ResultTooLarge)
        assert cluster.submit(bytes, 200).result(timeout=SOON) == bytes(200)
    with pytest.raises(af.InvalidConfig):
        af.Cluster(max_result_bytes=-1)


# --- reuse ----------------------------------------------------------------------------------------------------------------


def numbers(calls, factor):
    def base():
        calls.append("base")
        return 10

    def scaled(value, by):
        calls.append("scaled")
        return value * by

    flow = af.Workflow("numbers")
    flow.add(scaled, flow.add(base, id="base"), factor, id="scaled")
    return flow


def test_reuse_takes_over_what_did_not_change(sim):
    flow = af.Workflow("one")
    calls = []
    base = flow.add(lambda: calls.append(1) or 10, id="base")
    flow.add(pow, base, 2, id="squared")
    first = sim.submit(flow)
    assert first.result() == 100
    again = sim.submit(flow, reuse=first)
    assert again.result() == 100
    assert calls == [1]
    assert again.frames.attempts().empty
    first.release()
    assert again.result("base") == 10, "what another run took over stays"
    assert not sim.check().violations()


@pytest.mark.ci_cases(1)
def test_a_cell_run_again_makes_the_same_functions_and_other_arguments_other_tasks(everywhere):
    def flow(power):
        made = af.Workflow("cell")

        def base():
            return 10

        made.add(pow, made.add(base, id="base"), power, id="raised")
        return made

    assert list(unchanged(flow(2), flow(2))) == ["base", "raised"]
    assert list(unchanged(flow(2), flow(3))) == ["base"]
    first = everywhere.submit(flow(2)).wait()
    second = everywhere.submit(flow(3), reuse=first)
    assert second.result() == 1000
    assert list(second.frames.attempts()["task"]) == ["raised"]


def test_a_map_over_more_items_computes_only_the_new_ones(sim):
    def embed(text):
        return text.upper()

    first = sim.map(embed, ["a", "b"]).wait()
    second = sim.map(embed, ["a", "b", "c"], reuse=first, idempotency_key="embed")
    assert second.result() == ["A", "B", "C"]
    assert list(second.frames.attempts()["task"]) == ["embed[2]"]
    assert sim.map(embed, ["a", "b", "c"], idempotency_key="embed") is second
    pairs = sim.map(max, [1, 2], [2, 1]).wait()
    assert sim.map(max, [1, 2], [2, 1], reuse=pairs).wait().frames.attempts().empty


@pytest.mark.slow
def test_what_was_gathered_without_a_failed_task_is_not_taken_over(sim, tmp_path):
    observing(sim)
    mended = tmp_path / "mended"

    def load(part):
        if part == 1 and not mended.exists():
            raise OSError("not yet")
        return part

    def gather(parts):
        return [part for part in parts if not isinstance(part, af.Missing)]

    flow = af.Workflow("parts")
    table = flow.add(gather, flow.map(load, range(3)), id="table", when="all_done")
    flow.add(len, table, id="length")
    first = sim.submit(flow).wait()
    assert first.result("length") == 2
    mended.touch()
    again = sim.submit(flow, reuse=first).wait()
    assert (again.result("table"), again.result("length")) == ([0, 1, 2], 3)
    assert sorted(again.frames.attempts()["task"]) == ["length", "load[1]", "table"]
    first.retry().wait()
    after = sim.submit(flow, reuse=first).wait()
    assert (after.result("table"), after.result("length")) == ([0, 1, 2], 3)


def test_reuse_does_not_compute_a_freed_value_that_no_task_needs(sim):
    flow = af.Workflow("sum")
    flow.add(sum, flow.add(list, (1, 2), id="load"), id="total")
    run = sim.submit(flow, keep=False).wait()
    for _ in range(2):
        run = sim.submit(flow, keep=False, reuse=run).wait()
        assert run.frames.attempts().empty


def test_reuse_runs_the_uncached_tasks_of_returned_workflows_again(sim):
    def sending(number):
        inner = af.Workflow("inner")
        inner.add(abs, number, cache=False, id="send")
        return inner

    flow = af.Workflow("outer")
    flow.add(sending, 1, id="one")
    flow.map(sending, flow.add(list, [2]), id="many")
    again = sim.submit(flow, reuse=sim.submit(flow).wait()).wait()
    assert {"one/send", "many[0]/send"} <= set(again.frames.attempts().task)


def test_an_error_is_named_after_passing_through_several_runs(sim):
    with pytest.raises(af.UpstreamFailed, match="ValueError"):
        sim.submit(abs, sim.submit(abs, sim.submit(int, "x"))).result()


def test_a_task_after_one_that_its_rule_skips_is_taken_over(sim):
    flow = af.Workflow("nightly")
    load = flow.add(list, (1, 2), id="load")
    alarm = flow.add(print, load, id="alarm", when="one_failed")
    flow.add(repr, [load, alarm], id="report", when="none_failed")
    run = sim.submit(flow).wait()
    assert run.frames.tasks().set_index("task").state["alarm"] == "SKIPPED"
    assert sim.submit(flow, reuse=run).wait().frames.attempts().empty


def test_what_keeps_a_result_from_being_taken_over_is_named(sim):
    session = threading.local()  # like a model, it cannot be written out

    def encode(text):
        return text.upper(), session

    def embed(text):
        return encode(text)[0]

    first = sim.map(embed, ["a", "b"]).wait()
    with pytest.warns(
        ComputedAgain, match=r"'embed\[0\]' .*: 'session' \(a _local\), which encode\(\) reads, cannot"
    ):
        again = sim.map(embed, ["a", "b"], reuse=first)
    assert again.result() == ["A", "B"]
    assert len(again.frames.attempts()) == 2


def test_a_task_that_has_other_inputs_is_computed_again_without_a_warning(sim):
    session = threading.local()

    def embed(text):
        return text.upper(), bool(session)

    def flow(text, argument):
        made = af.Workflow("texts")
        made.add(embed, made.add(str, text, id="text"), id="first")
        made.add(embed, argument, id="second")
        return made

    run = sim.submit(flow("a", "b")).wait()
    again = sim.submit(flow("c", "d"), reuse=run).wait()  # a warning would fail the test
    assert again.result("second") == ("D", True)


def test_a_maps_function_keeps_its_own_parameters(sim):
    def clean(text, keep):
        return text[:keep]

    assert sim.map(clean, ["abc"], keep=2).result() == ["ab"]


def test_only_a_run_of_this_cluster_is_reused(everywhere):
    with pytest.raises(af.InvalidConfig, match="is not a run of this cluster"):
        everywhere.submit(pow, 2, 3, reuse="run-0")


def test_the_id_of_a_run_is_told_apart_from_the_run(everywhere):
    first = everywhere.submit(pow, 2, 3)
    with pytest.raises(af.InvalidConfig, match=rf"write reuse=cluster\.attach\('{first.id}'\)"):
        everywhere.submit(pow, 2, 3, reuse=first.id)


# --- tasks that add tasks, and runs that feed runs --------------------------------------------------------------------------


def explore(depth):
    """A tree of tasks that nobody knew of before."""
    if not depth:
        return 1
    flow = af.Workflow("deeper")
    flow.add(sum, [flow.add(explore, depth - 1), flow.add(explore, depth - 1)], id="both")
    return flow


def test_a_task_that_returns_a_workflow_is_worth_what_that_is(sim):
    flow = af.Workflow("tree")
    root = flow.add(explore, 3, id="root")
    flow.add(str, root, id="shown")
    run = sim.submit(flow)
    assert run.result("shown") == "8"
    assert "root/explore/explore/both" in run.tasks
    assert not sim.check().violations()
    run.release()
    assert len(sim._backend.calls.objects) == 0


@pytest.mark.ci_cases(2)
def test_a_workflow_with_several_ends_is_a_dict_and_one_with_none_is_none(everywhere):
    def grow(*names):
        flow = af.Workflow("ends")
        for name in names:
            flow.add(str.upper, name, id=name)
        return flow

    def spread():
        flow = af.Workflow("map")
        flow.map(abs, [-1, -2], id="each")
        return flow

    def late():
        flow = af.Workflow("late")
        flow.map(abs, flow.add(list, (-3,), id="items"), id="each")
        return flow

    assert everywhere.submit(grow, "x", "y").result() == {"x": "X", "y": "Y"}
    assert everywhere.submit(grow).result() is None
    assert everywhere.submit(spread).result() == [1, 2]
    assert everywhere.submit(late).result() == [3]


def test_what_fails_in_an_added_task_is_named(anywhere):
    def grow():
        flow = af.Workflow("bad")
        flow.add(int, "x", id="parse")
        return flow

    run = anywhere.submit(grow)
    with pytest.raises(af.UpstreamFailed) as caught:
        run.result(timeout=SOON)
    assert caught.value.root == "grow/parse"
    with pytest.raises(ValueError, match="invalid literal"):
        raise caught.value.__cause__.__cause__


def test_a_workflow_that_cannot_be_fails_the_task_that_returned_it(anywhere):
    run = anywhere.submit(lambda: af.Workflow("bad", tasks=[("a", ["b"]), ("b", ["a"])]))
    with pytest.raises(af.TaskFailed, match="CycleInWorkflow"):
        run.result(timeout=SOON)


@pytest.mark.ci_cases(1)
def test_a_run_is_the_input_of_another_before_and_after_its_end(anywhere, gate):
    passed = gate.passed
    first = anywhere.submit(lambda: passed() and 20)
    flow = af.Workflow("second")
    flow.add(max, [first, 1, first.output()], id="top")
    flow.map(abs, anywhere.submit(list, (-1, 2)), id="each")
    second = anywhere.submit(flow)
    assert not second.done
    gate.open()
    assert second.result("top", timeout=SOON) == 20
    assert second.result("each", timeout=SOON) == [1, 2]
    third = af.Workflow("third")
    third.add(sum, anywhere.map(abs, [-1, -2]))
    assert anywhere.submit(third).result(timeout=SOON) == 3


def test_a_run_of_another_cluster_is_no_input(live, sim):
    flow = af.Workflow("strange")
    flow.add(abs, sim.submit(int, 1))
    with pytest.raises(af.InvalidConfig, match="another cluster"):
        live.submit(flow)


def test_a_run_that_failed_is_named_by_the_run_it_feeds(everywhere):
    first = everywhere.submit(int, "x")
    flow = af.Workflow("second")
    flow.add(abs, first, id="size")
    run = everywhere.submit(flow).wait()
    with pytest.raises(af.UpstreamFailed) as caught:
        run.result("size")
    assert caught.value.root == f"{first.id}/int"
    assert "invalid literal" in str(caught.value.__cause__)


# --- cancelling -----------------------------------------------------------------------------------------------------------


def test_cancelling_names_the_functions_that_run_on(expendable, gate, tmp_path):
    def stuck():
        begun.touch()
        passed()

    begun, passed = tmp_path / "begun", gate.passed
    flow = af.Workflow("stuck")
    flow.add(stuck, id="stuck")
    flow.add(pow, 2, 3, id="after", after=["stuck"])
    run = expendable.submit(flow)
    until(begun.exists)
    cancelled = run.cancel()
    assert cancelled == 2
    assert len(cancelled.still_running) == 1
    assert f"'stuck' of {run.id}" in cancelled.still_running[0]
    assert "still running" in repr(cancelled)
    assert expendable.diagnose().leaked
    gate.open()
    until(lambda: not hasattr(expendable.diagnose(), "leaked"))
    assert repr(run.cancel()) == "<0 tasks cancelled>"


def test_a_value_asked_for_after_release_is_told_by_the_name_of_its_task(anywhere):
    run = anywhere.submit(pow, 2, 3).wait(60)
    run.release()
    with pytest.raises(af.ObjectLost, match=f"the value of 'pow' of {run.id} is gone: the run was released"):
        run.result()


# --- keys of submissions -------------------------------------------------------------------------------------------------


def scaled(values, by=1):
    return [value * by for value in values]


def test_a_key_stands_for_one_function_and_its_arguments(everywhere):
    first = everywhere.submit(scaled, ["a", "b"], by=2, idempotency_key="k")
    known, again = len(everywhere.runs), ("ab"[0], "".join(["b"]))
    assert everywhere.submit(scaled, list(again), by=2, idempotency_key="k") is first
    with pytest.raises(
        af.InvalidConfig, match=rf"belongs to {first.id} \('scaled'\), where 'scaled' has other arguments"
    ):
        everywhere.submit(scaled, ["a", "c"], by=2, idempotency_key="k")

    def other(values, by):
        return values

    with pytest.raises(af.InvalidConfig, match="has another function; give other work another key"):
        everywhere.submit(other, ["a", "b"], by=2, id="scaled", idempotency_key="k")
    assert len(everywhere.runs) == known


def test_what_a_function_reads_may_change_between_two_tries_to_submit_it(sim):
    seen = []

    def work():
        return len(seen)

    first = sim.submit(work, idempotency_key="k")
    seen.append(1)
    assert sim.submit(work, idempotency_key="k") is first


@pytest.mark.ci_cases(2)
def test_one_task_is_named_without_a_list(everywhere):
    run = everywhere.submit(scaled, [1])
    run.wait()
    assert run.retry(tasks="scaled").result() == [1]
    assert run.retry(tasks=run.flow["scaled"]).result() == [1]
    assert run.rerun() == [1]
    assert run.explain().cause == "completed"
    assert len(run.frames.attempts()) == 3


def test_a_retry_may_clear_the_shipped_calls_while_a_worker_ships_them():
    class ClearedAtOnce(dict):
        def setdefault(self, key, default):
            return default

    with af.Cluster(masters=1, workers=0, executor="processes") as cluster:
        run = cluster.submit(abs, -1)
        cluster._backend.calls.objects.get(("payload", run.key)).shipped = ClearedAtOnce()
        cluster.add_worker(max_tasks=1)
        assert run.result(timeout=SOON) == 1
