"""A run with large intermediate results frees some, and never mixes them with those of another execution."""

import asyncio
import contextlib
import dataclasses
import random
import uuid
import warnings

import pytest
from cached import observing

import agentflow as af
from agentflow.cluster.freeing.freed import FreedResult, restored_id
from agentflow.cluster.runs.run import progress_of
from agentflow.execution.submission.compile import compile_flow


@dataclasses.dataclass
class Block:
    number: int
    nbytes: int


def make(number, nbytes=30_000_000):
    return Block(number, nbytes)


def double(block):
    block.number *= 2
    return block


def total(block):
    return block.number


def chains(count=6, nbytes=30_000_000, duration=0.01, **options):
    flow = af.Workflow("chains")
    made = [flow.add(make, i, nbytes, id=f"make{i}", duration=duration, **options) for i in range(count)]
    doubled = [flow.add(double, each, id=f"double{i}", duration=0.01) for i, each in enumerate(made)]
    flow.add(sum, [flow.add(total, each) for each in doubled])
    return flow


def freed(run):
    return set(run.tasks) - run.values_made().keys()


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1)


@pytest.fixture(autouse=True)
def small_allowance(monkeypatch):
    monkeypatch.setattr("agentflow.execution.submission.compile.ALLOWANCE_BYTES", 1_000_000)


def test_below_the_allowance_a_run_keeps_everything_however_large_its_final_results(sim):
    flow = chains(nbytes=80_000)
    flow.map(make, range(50))
    assert not freed(sim.submit(flow).wait())


def test_above_the_allowance_a_run_frees_only_its_largest_results(sim):
    assert freed(sim.submit(chains()).wait()) == {
        f"{name}{i}" for name in ("make", "double") for i in range(6)
    }
    assert len(freed(sim.submit(chains(nbytes=200_000)).wait())) == 8


def test_the_chunks_and_late_items_of_a_final_map_are_kept(sim):
    assert len(sim.map(make, range(4), chunksize=2).results()) == 2
    assert len(sim.map(make, sim.submit(list, range(4))).results()) == 4


def draw():
    return make(uuid.uuid4().int)


def fit_in_a_workflow(block):
    inner = af.Workflow("inner")
    inner.add(abs, block.number)
    return inner


def agree(model, block, version=1):
    return model == block.number


def pipeline(fit=total, evaluate=agree, version=1):
    flow = af.Workflow("model")
    block = flow.add(draw)
    flow.add(evaluate, flow.add(fit, block, id="fit"), block, version, id="evaluate")
    return flow


def attempts(run):
    return list(run.frames.attempts().task)


@pytest.mark.slow
@pytest.mark.parametrize("keep", [None, False, ["fit"]])
@pytest.mark.parametrize("error", [ValueError(), af.NotYet(), af.TaskSkipped("not today")])
def test_a_reader_that_did_not_complete_keeps_its_inputs(sim, keep, error):
    errors = [error]

    def evaluate(model, block, version):
        if errors:
            raise errors.pop()
        return agree(model, block)

    run = sim.submit(pipeline(evaluate=evaluate), keep=keep).wait()
    assert run.retry().result()
    assert attempts(run) == ["draw", "fit", "evaluate", "evaluate"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("keep", [None, False, ["fit"]])
@pytest.mark.parametrize("fit", [total, fit_in_a_workflow])
def test_a_retry_or_reuse_that_needs_a_freed_result_runs_its_readers_again_and_says_so(
    sim, fit, keep, caplog
):
    observing(sim)
    run = sim.submit(pipeline(fit), keep=keep).wait()
    tasks = list(run.tasks)
    assert run.retry(tasks="evaluate").result()
    assert list(run.tasks) == tasks
    assert "'fit'" in caplog.messages[0]
    assert sim.submit(pipeline(fit, version=2), reuse=run, keep=keep).result()
    assert len(caplog.messages) == 2
    assert "'fit'" in caplog.messages[1]
    assert sim.check()


@pytest.mark.parametrize("nbytes", [10, 30_000_000])
def test_maps_follow_a_list_whose_length_changes_at_each_retry(sim, nbytes):
    lengths, flow = [3, 0, 1, 4, 2], af.Workflow("lengths")
    flow.map(total, flow.map(make, flow.add(lambda: range(lengths.pop()), id="source"), nbytes=nbytes))
    run = sim.submit(flow, keep=True).wait()
    for length in lengths[::-1]:
        assert run.retry(tasks="source").result() == list(range(length))
        assert len(run.results()) == 3 + 2 * length
    assert "from new inputs" in str(run.explain("make[3]"))
    assert sim.check()


@pytest.mark.parametrize("nbytes", [10, 30_000_000])
@pytest.mark.parametrize("texts", ["x12", "12x"])
def test_a_failed_item_of_a_late_map_stops_only_its_own_chain_whatever_the_size(sim, texts, nbytes):
    flow = af.Workflow("chains")
    blocks = flow.map(lambda text: make(int(text), nbytes), flow.add(list, texts))
    flow.map(total, flow.map(double, blocks))
    results = sim.submit(flow).results(errors="skip")
    assert [value for task, value in results.items() if task.startswith("total")] == [2, 4]


def test_reuse_computes_a_freed_result_only_if_it_is_needed_or_to_be_kept(sim):
    first = sim.submit(chains()).wait()
    second = sim.submit(chains(), reuse=first).wait()
    assert attempts(second) == []
    with pytest.warns(FreedResult):
        assert second.result("double2").number == 4
    assert len(attempts(sim.submit(chains(), reuse=second, keep=["make1"]).wait())) == 4


def make_aloud(number):
    print("making", number)
    return make(number)


async def make_aloud_later(number):
    await asyncio.sleep(0)
    return make_aloud(number)


@pytest.mark.parametrize("function", [make_aloud, make_aloud_later])
def test_what_a_call_for_a_read_prints_is_shown_like_the_output_of_its_task(capsys, function):
    flow = af.Workflow()
    made = flow.add(function, 7)
    flow.add(total, made)
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(flow).wait()
        assert capsys.readouterr() == ("", "making 7\n")

        async def read():  # as in a notebook, whose thread runs a loop
            return run.result(made)

        with pytest.warns(FreedResult):
            assert asyncio.run(read()).number == 7
        print("own")
    assert capsys.readouterr() == ("own\n", "making 7\n")


def test_a_value_that_was_computed_for_a_read_never_meets_the_old_readers(sim):
    run = sim.submit(pipeline()).wait()
    with pytest.warns(FreedResult):
        assert run.result("draw").number != run.result("fit")
    with pytest.warns(FreedResult, match="Calling total again"):
        assert sim.submit(agree, run.output("fit"), run.output("draw")).result()
    assert sim.submit(pipeline(version=2), reuse=run).result()


def test_another_run_cannot_take_a_freed_result_with_an_unfinished_one_that_is_derived_from_it(sim):
    flow = af.Workflow("slow")
    flow.add(abs, flow.add(abs, flow.add(total, flow.add(draw)), duration=100), id="fit")
    run = sim.submit(flow)
    sim.run_until(lambda _: progress_of(run).released)
    other = sim.submit(agree, run.output("fit"), run.output("draw"))
    with pytest.raises(af.UpstreamFailed, match="retry"):
        other.result()
    assert run.wait().retry(tasks="draw").result()
    assert other.retry().result()


def executions(item, name, nbytes, inputs):
    """Return a block that lists this call, and all calls that its inputs were derived from."""
    return make({((name, item), uuid.uuid4())}.union(*map(total, inputs)), nbytes)


def executions_in_a_workflow(*args):
    inner = af.Workflow("inner")
    inner.add(executions, *args)
    return inner


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
@pytest.mark.parametrize("seed", range(30))
def test_whatever_was_read_before_a_read_has_one_execution_of_each_task(sim, seed):
    rng, flow, tasks, maps = random.Random(seed), af.Workflow("draws"), [], []
    has_workflows = seed % 3 == 0
    for name in "abcdef":
        function = executions_in_a_workflow if has_workflows and rng.random() < 0.3 else executions
        inputs = rng.sample(tasks, min(len(tasks), 3))
        arguments = name, rng.choice([10, 400_000, 400_000, 30_000_000]), inputs
        maps.append(flow.map(lambda item, f=function, *, a: f(item, *a), range(2), a=arguments, id=name))
        tasks.extend(maps[-1])
    flow.add(len, tasks)
    run = sim.submit(flow).wait()
    for _ in range(12):
        task, whole = rng.choice(tasks), rng.choice(maps)
        try:
            blocks = run.result(whole) if rng.random() < 0.5 else [run.result(task)]
        except af.ObjectLost:
            assert has_workflows
            continue
        calls = set().union(*map(total, blocks))
        assert len(calls) == len(dict(calls))
    other = sim.submit(executions, 0, "other", 10, list(map(run.output, rng.sample(tasks, 3)))).wait()
    if other.ok or not has_workflows:
        calls = other.result().number
        assert len(calls) == len(dict(calls))
    other.release()
    run.release()
    assert not len(progress_of(run).backend.calls.objects)


@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
def test_runs_that_share_a_freed_result_do_not_replace_each_others_reads(sim):
    first = sim.submit(pipeline()).wait()
    second = sim.submit(pipeline(), reuse=first).wait()
    block = first.result("draw")
    assert second.result("draw") != block == first.result("draw")


@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
def test_another_run_takes_a_result_that_is_freed_during_its_submission(sim):
    run = sim.submit(chains(1))
    sim.run_until(lambda _: sim.plane().runs[run.id].released)
    assert not progress_of(run).released
    assert sim.submit(total, run.output("make0")).result() == 0
    assert len(sim.runs) == 2


def test_an_input_may_be_freed_during_a_read(sim):
    flow = af.Workflow("slow")
    source = flow.add(make, 3)
    flow.add(total, flow.add(double, source))
    flow.add(total, source, duration=100)
    run = sim.submit(flow)
    sim.run_until(lambda _: progress_of(run).released)
    assert "make" not in freed(run)
    with warnings.catch_warnings(action="always"):
        warnings.showwarning = lambda *_: run.wait()  # this comes between the plan and its calls
        assert run.result("double").number == 6


def test_a_rerun_gets_inputs_of_one_execution(sim):
    run = sim.submit(pipeline()).wait()
    with pytest.warns(FreedResult, match="draw, total"):
        assert run.rerun("evaluate")


@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
def test_a_read_does_not_replace_a_value_that_another_run_has_taken(sim):
    flow = af.Workflow("split")
    block = flow.add(draw)
    flow.add(Block.__eq__, flow.add(double, block, id="train"), flow.add(double, block), id="same")
    run = sim.submit(flow).wait()
    other = sim.submit(total, run.output("train")).wait()
    assert run.rerun("same")
    assert sim.submit(total, run.output("train")).result() == other.rerun("total") == other.result()


def test_a_freed_result_whose_variables_have_changed_is_refused(sim):
    flow, rate = af.Workflow("rates"), 1
    flow.add(total, flow.add(lambda: make(rate), id="block"))
    run = sim.submit(flow).wait()
    rate = 2
    with pytest.raises(af.ObjectLost, match="has changed"):
        run.result("block")


def test_a_view_computes_nothing_and_neither_does_a_read_whose_warning_is_an_error(sim):
    run = sim.submit(chains()).wait()
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert "make1" not in run.values_so_far()
        assert isinstance(run.results(errors="return")["make1"], af.ObjectLost)
        assert "released" in run.table().error["make1"]
        for _ in range(2):
            with pytest.raises(FreedResult):
                run.result("make1")
    assert not progress_of(run).restored.stored


def test_releasing_a_run_deletes_the_values_that_were_computed_for_reads(sim):
    run = sim.submit(chains()).wait()
    with pytest.warns(FreedResult):
        assert run.result("make1") != run.result("double2")
    run.retry(tasks="make1").wait().release()
    progress = progress_of(run)
    assert not any(
        ("value", restored_id(run.id, each)) in progress.backend.calls.objects
        for each in progress.restored.stored
    )


@pytest.mark.parametrize("keep", [None, False])
def test_a_freed_result_is_read_from_the_cache_without_a_warning(tmp_path, keep):
    flow = af.Workflow("late")
    blocks = flow.map(bytes, flow.add(list, [2_000_000, 3_000_000]))
    flow.map(len, blocks)
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster, warnings.catch_warnings():
        warnings.simplefilter("error", FreedResult)
        run = cluster.submit(flow, keep=keep).wait(60)
        assert blocks.id in freed(run)
        assert len(run.results()["bytes[1]"]) == 3_000_000
        assert list(map(len, run.result(blocks))) == [2_000_000, 3_000_000]
        assert cluster.submit(len, run.output("bytes[0]")).result(timeout=60) == 2_000_000


@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
@pytest.mark.parametrize("where", ["final map", "returned workflow", "workflow returned in a lean run"])
def test_reading_repeats_no_side_effects_of_tasks_that_are_added_at_run_time(sim, where):
    sent = []

    def send(number):
        sent.append(number)
        return make(number)

    def sending():
        flow = af.Workflow("sending")
        flow.add(send, 4, cache=False, duration=0.01)
        flow.map(send, flow.add(list, range(4)), cache=False, duration=0.01)
        return flow

    late = chains()
    late.add(sending, after="sum")
    run = sim.submit({"final map": sending(), "returned workflow": sending}.get(where, late))
    for task in freed(run.wait()):
        with contextlib.suppress(af.ObjectLost):
            run.result(task)
    assert sorted(sent) == [0, 1, 2, 3, 4]


def test_an_explicit_keep_is_obeyed(sim):
    assert not freed(sim.submit(chains(), keep=True).wait())
    with pytest.raises(af.ObjectLost):
        sim.submit(chains(), keep=False).wait().result("make1")


def test_reading_warns_at_the_callers_line_whenever_it_calls_and_leaves_the_run_as_it_was(sim):
    run = sim.submit(chains()).wait()
    with pytest.warns(FreedResult, match="keep=True") as caught:
        assert [run.result(f"double{i}").number for i in (2, 3, 2)] == [4, 6, 4]
    assert [each.filename for each in caught] == [__file__] * 2
    assert run.ok
    assert len(sim.plane().runs[run.id].history) == len(run.tasks)


@pytest.mark.parametrize(
    "read",
    [
        lambda sim, run: run.result("double2").number,
        lambda sim, run: run.rerun("double2").number,
        lambda sim, run: sim.submit(total, run.output("double2")).result(),
    ],
    ids=["result", "rerun", "another run"],
)
def test_a_reader_that_names_a_freed_result_gets_it(sim, read):
    run = sim.submit(chains()).wait()
    with pytest.warns(FreedResult):
        assert read(sim, run) == 4


def test_the_freed_results_of_maps_that_expand_at_run_time_are_recomputed(sim):
    flow = af.Workflow("late")
    doubled = flow.map(double, flow.map(make, flow.add(list, range(6))))
    flow.add(sum, flow.map(total, doubled))
    run = sim.submit(flow).wait()
    with pytest.warns(FreedResult):
        assert [each.number for each in run.result(doubled)] == [0, 2, 4, 6, 8, 10]


@pytest.mark.parametrize(
    "where",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_real_workers_recompute_results_that_are_read_during_and_after_the_run(where, tmp_path):
    flow, size = af.Workflow("bytes"), 8_000_000
    made = [flow.add(bytes.upper, flow.add(bytes, size + i)) for i in range(12)]
    flow.add(sum, [flow.add(len, each) for each in made])
    options = {"home": tmp_path / "home"} if where == "home" else {"executor": where}
    with af.Cluster(masters=1, workers=1, max_tasks=1, **options) as cluster, warnings.catch_warnings():
        warnings.simplefilter("ignore", FreedResult)
        try:
            run = cluster.submit(flow)
            assert len(run.result(made[4], timeout=60)) == size + 4
            assert cluster.submit(len, run.output(made[7])).result(timeout=60) == size + 7
            assert run.wait(60).result() == 12 * size + 66
            assert progress_of(run).released
            assert [len(run.result(each, timeout=60)) - size for each in made] == list(range(12))
        finally:
            cluster.shutdown()


def closed_run(flow, **options):
    with af.Cluster(masters=1, workers=1, **options) as cluster:
        try:
            return cluster.submit(flow).wait(60)
        finally:
            cluster.shutdown()


@pytest.mark.parametrize(
    "where",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_after_closing_a_freed_result_is_recomputed_and_kept_without_its_ancestors(where, tmp_path):
    flow, size = af.Workflow("bytes"), 8_000_000
    made = [flow.add(bytes.upper, flow.add(bytes, size + i)) for i in range(6)]
    flow.add(sum, [flow.add(len, each) for each in made])
    run = closed_run(flow, **({"home": tmp_path / "home"} if where == "home" else {"executor": where}))
    before, objects = freed(run), progress_of(run).backend.calls.objects
    with pytest.warns(FreedResult) as caught:
        assert [len(run.result(each)) - size for each in made] == list(range(6))
    assert {each.filename for each in caught} == {__file__}
    assert freed(run) == before
    assert sum(
        ("value", restored_id(run.id, each)) in objects for each in progress_of(run).restored.stored
    ) == len(made)


@pytest.mark.parametrize(
    "read",
    [
        lambda run: run.result("double2"),
        lambda run: run.rerun("double2"),
    ],
    ids=["result", "rerun"],
)
def test_a_reader_that_names_a_freed_result_gets_it_after_closing(read):
    run = closed_run(chains())
    with pytest.warns(FreedResult):
        assert read(run).number == 4


def test_late_maps_returned_workflows_and_coroutines_are_recomputed_after_closing_on_a_running_loop():
    async def fetch(number):
        assert af.current_task() is not None
        return make(number)

    def grow(block):
        inner = af.Workflow("inner")
        inner.add(double, inner.add(make, block.number))
        return inner

    async def read():
        return [[each.number for each in run.result(blocks)] for blocks in (doubled, fetched)]

    flow = af.Workflow("late")
    fetched = flow.map(fetch, flow.add(list, range(4)))
    doubled = flow.map(grow, fetched)
    flow.add(sum, flow.map(total, doubled))
    run = closed_run(flow)
    with pytest.warns(FreedResult):
        assert asyncio.run(read()) == [[0, 2, 4, 6], [0, 1, 2, 3]]


def test_a_result_that_cannot_be_recomputed_after_closing_says_why_and_leaves_the_others(tmp_path):
    path, flow = tmp_path / "input", chains()
    path.write_text("7")
    flow.add(total, flow.add(double, flow.add(lambda: make(int(path.read_text())), id="load"), id="last"))
    flow.add(total, flow.add(make, 1, id="locked", locks=["a"]))
    run = closed_run(flow)
    path.unlink()
    with pytest.warns(FreedResult), pytest.raises(af.ObjectLost, match="locks"):
        run.result("locked")
    with pytest.warns(FreedResult), pytest.raises(af.ObjectLost, match="FileNotFoundError"):
        run.result("last")
    path.write_text("7")
    assert run.ok
    with pytest.warns(FreedResult):
        assert run.result("last").number == 14


@pytest.mark.slow
def test_reading_after_closing_does_not_bring_back_a_deleted_folder_of_results(tmp_path):
    flow = af.Workflow("bytes")
    flow.map(len, flow.map(bytes, [8_000_000] * 10))
    run = closed_run(flow, objects=tmp_path)
    assert freed(run)
    assert not run.results(errors="skip")
    assert not list(tmp_path.iterdir())


def read_block(folder):
    with open(f"{folder}/{'SALES'.lower()}") as file:
        return bytes([int(file.read())]) * 2_000_000


def plan_reading(folder):
    flow = af.Workflow("reading")
    flow.add(read_block, folder)
    return flow


@pytest.mark.parametrize(("load", "keep"), [(read_block, None), (plan_reading, True)])
def test_reuse_with_a_cache_sees_an_edited_file_behind_a_freed_result_or_a_workflow(tmp_path, load, keep):
    flow, run = af.Workflow("sales"), None
    flow.add(max, flow.add(load, str(tmp_path)))
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        for number in (1, 20):
            (tmp_path / "sales").write_text(str(number))
            run = cluster.submit(flow, reuse=run, keep=keep)
            assert run.wait().result() == number


def test_retry_takes_the_handle_of_a_map_in_a_list(sim):
    flow = af.Workflow("ids")
    ids = flow.map(lambda _: uuid.uuid4(), range(2))
    run = sim.submit(flow)
    assert set(run.result()).isdisjoint(run.retry(tasks=[ids]).result())


@pytest.mark.parametrize(("memory_bytes", "allowance"), [(2_000_000, 500_000), (8_000_000, 1_000_000)])
def test_the_allowance_is_smaller_on_a_small_machine(memory_bytes, allowance):
    command, _ = compile_flow(
        af.Workflow("one", tasks=["a"]), key="k", payload="k", memory_bytes=memory_bytes
    )
    assert command.budget == allowance


# --- Rows of a map with batch_size= ------------------------------------------------------------------------------


def make_all(numbers):
    return [[number, bytes(1_000_000)] for number in numbers]


def double_all(blocks):
    return [[2 * number, data] for number, data in blocks]


async def double_later(blocks):
    return double_all(blocks)


def rows(fn, *, is_dynamic):
    flow = af.Workflow()
    made = flow.map(make_all, flow.add(list, range(6)) if is_dynamic else range(6), batch_size=4)
    doubled = flow.map(fn, made, batch_size=4, id="doubled")
    flow.add(sum, flow.map(len, doubled))
    return flow


@pytest.mark.parametrize("is_dynamic", [False, True])
@pytest.mark.parametrize("fn", [double_all, double_later])
def test_a_freed_row_is_computed_again_in_a_list_of_one_and_the_warning_says_so(sim, fn, is_dynamic):
    run = sim.submit(rows(fn, is_dynamic=is_dynamic)).wait()
    assert "doubled[5]" in freed(run)
    with pytest.warns(FreedResult, match="batch_size=, which is called with a list of one item"):
        assert run.result("doubled[5]")[0] == 10


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_rerun_of_a_row_restores_its_freed_item(sim, is_dynamic):
    run = sim.submit(rows(double_all, is_dynamic=is_dynamic)).wait()
    with pytest.warns(FreedResult):
        assert run.rerun("doubled[5]")[0] == 10


def test_a_rerun_of_a_failed_row_opens_the_debugger_on_its_own_item(sim, monkeypatch):
    def invert(numbers):
        return [1 / number for number in numbers]

    debugged = []
    monkeypatch.setattr("agentflow.cluster.runs.run.post_mortem", debugged.append)
    run = sim.map(invert, [2, 0, 4], batch_size=3).wait()
    assert run.rerun("invert[2]") == 0.25
    with pytest.raises(ZeroDivisionError) as raised:
        run.rerun("invert[1]", debug=True)
    assert debugged == [raised.value]
    assert [entry.locals["numbers"] for entry in raised.traceback if entry.name == "invert"] == [[0]]
