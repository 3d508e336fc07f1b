"""What the cache serves, what it computes again, and what it says about both."""

import decimal
import gc
import os
import threading
from pathlib import Path

import numpy as np
import pytest
from cached import Notebook, cached_tasks, reasons
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from polling import SOON, until

import agentflow as af

pytestmark = pytest.mark.filterwarnings("ignore:.* is not stored in the cache")


@pytest.fixture(scope="module", params=["IPython", "script"])
def shared(tmp_path_factory, request):
    book = Notebook(tmp_path_factory.mktemp("book"), in_ipython=request.param == "IPython")
    with book.lasting_cluster() as cluster:
        yield book, cluster


@pytest.fixture
def book(shared):
    shared[1].cache.clear()
    shared[0].calls()
    return shared[0]


@pytest.fixture
def cluster(shared, book):
    return shared[1]


@pytest.fixture
def run_all(book, cluster):
    """Restart, submit `flow`, and return the calls."""

    def run(source, **edits):
        cluster.submit(book.restart(source, **edits)["flow"]).wait(SOON)
        return book.calls()

    return run


@pytest.fixture
def why(book, cluster):
    return lambda source, **edits: reasons(cluster, book.restart(source, **edits)["flow"])


CHAIN = """
    RATE = 2
    START = 1
    def helper(x): return x * RATE
    def load(start): called("load"); return [start, 2]
    def clean(rows): called("clean"); return [helper(row) for row in rows]
    def total(rows): called("total"); return sum(rows)
    def other(): called("other"); return 0
    flow = af.Workflow("chain")
    flow.add(total, flow.add(clean, flow.add(load, START)))
    flow.add(other)
"""

# --- edits ----------------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("edit", "task", "reason", "calls"),
    [
        ({"helper": "def helper(x): return RATE * x"}, "clean", "`helper` changed", ["clean"]),
        ({"RATE": "RATE = 3"}, "clean", "`RATE` changed", ["clean", "total"]),
        ({"START": "START = 1.0"}, "load", "the argument `start` changed", ["clean", "load", "total"]),
        ({"other": "def other(): called('other'); return 1"}, "other", "`other` changed", ["other"]),
    ],
)
def test_outdated_names_an_edit_and_only_what_it_changes_runs(run_all, why, edit, task, reason, calls):
    assert set(why(CHAIN).values()) == {"it has no result in the cache"}
    assert run_all(CHAIN) == ["clean", "load", "other", "total"]
    assert next(iter(why(CHAIN, **edit).items())) == (task, reason)
    assert run_all(CHAIN, **edit) == calls
    assert (run_all(CHAIN, **edit), run_all(CHAIN), why(CHAIN)) == ([], [], {})


def test_outdated_is_not_certain_of_the_tasks_after_an_edited_one(book, cluster, run_all):
    run_all(CHAIN)
    table = cluster.outdated(book.restart(CHAIN, RATE="RATE = 3")["flow"])
    assert table.to_numpy().tolist() == [
        ["clean", "`RATE` changed", True],
        ["total", "it runs if the result of 'clean' changes", False],
    ]
    assert list(cluster.outdated(af.Workflow())) == ["task", "reason", "certain"]


def test_ids_options_and_the_order_of_items_do_not_count(run_all):
    source = """
        ITEMS = [1, 2]
        def double(x): called(f"double{x}"); return 2 * x
        def show(x): called(f"show{x}"); return 0
        flow = af.Workflow(str(ITEMS))
        flow.map(show, flow.map(double, ITEMS, id=f"d{len(ITEMS)}", retries=len(ITEMS)))
    """
    run_all(source)
    assert run_all(source, ITEMS="ITEMS = [3, 2, 1]") == ["double3", "show6"]


def test_a_dynamic_map_computes_only_its_new_items(run_all, why):
    source = """
        def items(): return [1, 2]
        def double(x, by): called(f"double{x}"); return by * x
        def show(x): called(f"show{x}"); return x
        flow = af.Workflow()
        flow.add(sum, flow.map(show, flow.map(double, flow.add(items), by=flow.add(int, "2"))))
    """
    run_all(source)
    assert why(source) == {}
    assert why(source, show="def show(x): return x")["show[1]"] == "`show` changed"
    assert why(source, items="def items(): return []")["double"] == "it runs for new items of 'items'"
    assert run_all(source, items="def items(): return [3, 2, 1]") == ["double3", "show6"]
    assert run_all(source, items="def items(): return []") == []


def test_chunks_are_cached_one_by_one(book, cluster):
    def mapped(count):
        double = book.restart("def double(x): called(x); return 2 * x")["double"]
        assert cluster.map(double, range(count), chunksize=2).result() == list(range(0, 2 * count, 2))
        return book.calls()

    assert (mapped(4), mapped(4), mapped(6)) == (["0", "1", "2", "3"], [], ["4", "5"])


def test_equal_calls_of_one_workflow_stay_separate_results(book, cluster):
    source = """
        import os
        def draw(_): return os.urandom(8)
        flow = af.Workflow()
        flow.add(list, [*flow.map(draw, [0, 0]), flow.map(draw, flow.add(list, (1, 1)))], id="all")
    """
    first, second = (cluster.submit(book.restart(source)["flow"]).result("all") for _ in range(2))
    assert first == second
    assert len({first[0], first[1], *first[2]}) == 4


def _in_a_stream(cluster):
    return list(cluster.imap(os.urandom, [8] * 6, buffersize=2))


def _in_an_executor(cluster):
    with cluster.as_executor() as executor:
        return [executor.submit(os.urandom, 8).result(SOON) for _ in range(6)]


def _after_equal_calls(cluster):
    flow = af.Workflow()
    flow.add(list, [flow.add(os.urandom, flow.add(abs, 8)) for _ in range(6)])
    return cluster.submit(flow).result(timeout=SOON)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("draw", [_in_a_stream, _in_an_executor, _after_equal_calls])
def test_equal_calls_of_one_job_stay_separate_results(cluster, draw):
    first = draw(cluster)
    assert len(set(first)) == 6
    assert draw(cluster) == first


def test_a_returned_workflow_does_not_take_the_results_of_its_own_run(book, cluster):
    source = """
        def poll(left):
            flow = af.Workflow()
            asked = flow.add(lambda: called("ask") or 0)
            if left: flow.add(poll, left - 1, after=asked)
            return flow
    """
    cluster.submit(book.restart(source)["poll"], 2).wait(SOON)
    assert book.calls() == ["ask"] * 3


def test_the_tasks_of_a_returned_workflow_are_cached(run_all):
    source = """
        def part(x): called("part"); return x
        def after(parts): called("after"); return 0
        def grow():
            called("grow")
            inner = af.Workflow()
            inner.map(part, [1, 2])
            return inner
        flow = af.Workflow()
        flow.add(after, flow.add(grow))
    """
    assert (run_all(source), run_all(source)) == (["after", "grow", "part", "part"], ["grow"])


def test_library_settings_are_part_of_the_key(book, cluster):
    source = "from decimal import Decimal\ndef third(): return Decimal(1) / 3\nflow = af.Workflow()\nflow.add(third)"
    for digits in (3, 4, 3):
        with decimal.localcontext(prec=digits):
            names = book.restart(source)
            if digits == 4:
                assert reasons(cluster, names["flow"]) == {"third": "the decimal context changed"}
            for _ in range(2):
                assert str(cluster.submit(names["third"]).result()) == "0." + "3" * digits


# --- effects and failures -------------------------------------------------------------------------------------

EFFECT = """
    VALUE = 1
    CACHE = False
    def fetch(): called("fetch"); return VALUE
    def parse(value): called("parse"); return 0
    def read_back(): called("read_back"); return 0
    flow = af.Workflow()
    fetched = flow.add(fetch, cache=CACHE)
    flow.add(parse, fetched)
    flow.add(read_back, after=flow.add_task("barrier", ["fetch"]))
"""


def test_an_effect_runs_every_time_and_so_does_what_only_waits_for_it(run_all, why):
    run_all(EFFECT)
    assert why(EFFECT)["fetch"] == "it has cache=False"
    assert run_all(EFFECT) == ["fetch", "read_back"]
    assert run_all(EFFECT, VALUE="VALUE = 2") == ["fetch", "parse", "read_back"]


def test_a_task_that_waits_for_a_cached_one_runs_whenever_that_does(run_all, why):
    run_all(EFFECT, CACHE="CACHE = True")
    assert (why(EFFECT, CACHE="CACHE = True"), run_all(EFFECT, CACHE="CACHE = True")) == ({}, [])
    edit = "def fetch(): called('fetch'); return 1"
    assert run_all(EFFECT, CACHE="CACHE = True", fetch=edit) == ["fetch", "read_back"]


def test_cache_false_holds_for_a_function_that_receives_it_and_for_reuse(book, cluster):
    send = book.restart("def send(**headers): called('send'); return headers")["send"]
    run = cluster.submit(send, cache=False).wait(SOON)
    assert cluster.submit(send, cache=False, reuse=run).result() == {"cache": False}
    assert book.calls() == ["send", "send"]
    assert cluster.cache.entries().empty


def test_a_scheduled_function_and_uncached_chunks_leave_no_entry(tmp_path):
    with Notebook(tmp_path).cluster() as cluster:
        schedule = cluster.schedule(lambda: "report", every=0.05)
        until(lambda: schedule.last is not None and schedule.last.done)
        assert cluster.map(lambda x: x, range(3), chunksize=2, cache=False).result() == [0, 1, 2]
        assert cluster.cache.entries().empty


def test_failures_skips_and_what_ran_despite_them_are_not_cached(run_all):
    source = """
        def fail(): called("fail"); raise ValueError
        def skip(): called("skip"); raise af.TaskSkipped("nothing")
        def tidy(part): called("tidy"); return 0
        flow = af.Workflow()
        flow.add(tidy, flow.add(fail), when="all_done")
        flow.add(skip)
    """
    assert run_all(source) == run_all(source) == ["fail", "skip", "tidy"]


def test_a_result_that_the_cluster_refuses_is_not_cached(tmp_path):
    with Notebook(tmp_path).cluster(max_result_bytes=1000) as cluster:
        assert [cluster.submit(bytes, 2000).wait(SOON).ok for _ in range(2)] == [False, False]


def test_a_retry_computes_a_cached_task_and_replaces_its_entry(book, cluster):
    draw = book.restart("import os\ndef draw(): return os.urandom(8)")["draw"]
    first = cluster.submit(draw).result()
    run = cluster.submit(draw)
    assert run.result() == first
    fresh = run.retry(tasks="draw").result()
    assert (fresh != first, cached_tasks(run), cluster.submit(draw).result()) == (True, [], fresh)


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("import random\ndef task(): called(0); return random.random()", "global generator of random"),
        ("def task(): called(0); return eval('1')", "uses eval"),
        ("import threading\ndef task(): called(0); return threading.Lock()", "cannot be pickled"),
    ],
)
def test_what_is_not_understood_is_computed_again_and_explained(book, cluster, source, reason):
    task = book.restart(source)["task"]
    for _ in range(2):
        assert reason in cluster.submit(task).wait(SOON).explain().why
    assert book.calls() == ["0", "0"]


def test_a_function_that_seeds_the_global_generator_is_cached(book, cluster):
    task = book.restart("import random\ndef task(): called(0); random.seed(1); return random.random()")[
        "task"
    ]
    assert cluster.submit(task).result() == cluster.submit(task).result()
    assert book.calls() == ["0"]


@pytest.mark.parametrize("change", ["RATES = [3]", "RATES[0] = 3", "def rate(): return 3", "SCALE = 3"])
@pytest.mark.filterwarnings("ignore:.* was assigned while calls")
def test_a_result_is_not_stored_if_its_code_changed_before_it_ran(book, cluster, change):
    source = "RATES = [1]\ndef rate(): return RATES[0]\ndef task(_): return rate()"
    source = "SCALE = 1\ndef task(_): return SCALE" if "SCALE" in change else source
    names, flow, go = book.restart(source), af.Workflow(), threading.Event()
    flow.add(names["task"], flow.add(go.wait, SOON, cache=False))
    run = cluster.submit(flow)
    exec(change, names)
    go.set()
    assert run.result() == 3
    assert run.explain().why.endswith("` changed after the task was submitted")
    assert cluster.cache.entries().empty


def test_a_change_inside_a_large_global_removes_the_results_since_the_last_check(book, cluster):
    names = book.restart("BIG = [1, bytes(10_000_000)]\ndef task(at, _): return BIG[0]")
    flow = af.Workflow()
    first = flow.add(names["task"], 0, None)
    edit = flow.add(lambda _: names["BIG"].__setitem__(0, 2), first, cache=False)
    flow.add(list, [flow.add(names["task"], at, edit) for at in (1, 2)], cache=False)
    assert cluster.submit(flow).result(timeout=SOON) == [2, 2]
    assert cluster.cache.entries().task.tolist() == [first.id]


# --- files ----------------------------------------------------------------------------------------------------

FILES = """
    from pathlib import Path
    def copy(source):
        called("copy")
        Path(FOLDER, "copy.txt").write_text(Path(source).read_text().strip())
        return {"made": af.File(Path(FOLDER, "copy.txt"))}
    def size(files): called("size"); return len(Path(files["made"]).read_text())
    flow = af.Workflow()
    flow.add(size, flow.add(copy, af.File(Path(FOLDER, "sales.csv"))))
"""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [1, 300_000])
def test_files_count_by_their_contents(book, run_all, why, size, monkeypatch):
    monkeypatch.setattr("agentflow.execution.file_facts.facts.HASH_BYTES_PER_SEC", 0)  # never time to spare
    sales, made = book.folder / "sales.csv", book.folder / "copy.txt"
    sales.write_text("a" * size)
    run_all(FILES)
    sales.write_text("a" * size)
    assert run_all(FILES) == []

    before = sales.stat()
    sales.write_text("b" * size)
    os.utime(sales, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert why(FILES)["copy"] == f"{sales} changed"
    assert run_all(FILES) == ["copy", "size"]

    made.unlink()
    assert why(FILES)["copy"] == f"its result {made} is missing"
    assert run_all(FILES) == ["copy"]
    made.write_text("spoilt")
    assert run_all(FILES) == ["copy"]


def test_a_folder_counts_by_the_files_in_it(cluster, tmp_path):
    def read(folder):
        return Path(folder, "2024", "part").read_text()

    (tmp_path / "2024").mkdir()
    for text in ("a", "b"):
        (tmp_path / "2024" / "part").write_text(text)
        assert cluster.submit(read, af.File(tmp_path)).result() == text


def test_a_folder_counts_by_the_names_of_its_files_too(cluster, tmp_path):
    def months(folder):
        return os.listdir(folder)

    (tmp_path / "may").write_text("the same")
    assert cluster.submit(months, af.File(tmp_path)).result() == ["may"]
    (tmp_path / "may").rename(tmp_path / "june")
    assert cluster.submit(months, af.File(tmp_path)).result() == ["june"]


# --- runs that the cache answers ------------------------------------------------------------------------------


def test_a_run_from_the_cache_is_an_ordinary_run(book, cluster):
    double = book.restart("def double(x): called(x); return 2 * x")["double"]
    before = int(cluster.submit(double, 1).wait(SOON).id[4:])
    assert [cluster.submit(double, 1).wait().result() for _ in range(3)] == [2, 2, 2]
    run, mapped = cluster.submit(double, 1), cluster.map(double, [1])
    assert (run.wait(SOON).ok, mapped.result()) == (True, [2])
    assert run.id == f"run-{before + 4}"
    assert cluster.runs[run.id] is run
    assert any(each is mapped for each in cluster.runs.values())
    assert (cached_tasks(run), cluster.submit(str, mapped).result()) == (["double"], "[2]")
    assert book.calls() == ["1"]


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize(
    "edit",
    [
        "STEP = 2",
        "def helper(x, by=0, *, plus=0): return x + 2",
        "helper.__defaults__ = (1,)",
        "helper.__kwdefaults__['plus'] = 1",
        "helper.__code__ = (lambda x, by=0, *, plus=0: x + 2).__code__",
        "settings.EXTRA = 1",
    ],
)
def test_a_repeated_call_notices_every_kind_of_assignment(book, cluster, edit):
    names = book.restart("""
        import types
        STEP, settings = 1, types.ModuleType("settings")
        settings.EXTRA = 0
        def helper(x, by=0, *, plus=0): return x + STEP + by + plus
        def task(x): return helper(x) + settings.EXTRA
    """)
    assert [cluster.submit(names["task"], 1).result() for _ in range(2)] == [2, 2]
    exec(edit, names)
    assert cluster.submit(names["task"], 1).result() == 3


def test_a_result_that_left_the_cache_is_computed_from_the_arguments_at_submission(book, cluster):
    repeat, text = book.restart("def repeat(text): return text[0] * 50_000")["repeat"], ["a"]
    cluster.submit(repeat, text).wait(SOON)
    run = cluster.submit(repeat, text)
    text[0] = "b"
    cluster.cache.clear()
    assert run.result(timeout=SOON) == "a" * 50_000


def test_every_reader_of_a_cached_result_gets_its_own_copy(cluster):
    cluster.submit(list, "ab").wait(SOON)
    run = cluster.submit(list, "ab")
    run.result().clear()
    assert cluster.map(lambda _, rows: rows.pop(), range(4), rows=run).result() == ["b"] * 4
    assert run.result() == ["a", "b"]


def test_cached_runs_that_were_dropped_are_in_the_tables_in_their_order(tmp_path):
    with Notebook(tmp_path).cluster() as cluster:
        for number in (1, 1, 2, 2):
            cluster.submit(abs, number).result(timeout=SOON)
        cluster.map(abs, [1, 2]).result(timeout=SOON)
        assert cluster.frames.tasks().cached.tolist() == [False, True, False, True, True, True]


def test_a_held_run_can_be_inspected_after_its_cluster_is_closed(tmp_path):
    with Notebook(tmp_path).cluster() as cluster:
        cluster.submit(abs, -1).wait(SOON)
        run = cluster.submit(abs, -1).wait(SOON)
    assert (run.result(), cached_tasks(run)) == (1, ["abs"])
    with pytest.raises(af.Closed):
        cluster.submit(abs, -1)


def test_nothing_of_a_cached_run_stays_in_memory_once_it_is_freed(tmp_path):
    book = Notebook(tmp_path)
    with book.cluster(keep_bytes=0) as cluster:
        store = cluster._backend.calls.objects
        for _ in range(2):
            cluster.submit(book.restart(CHAIN)["flow"]).wait(SOON)
        gc.collect()
        until(lambda: store.stats().count == 4)  # their small calls, and that they were observed


def test_a_released_run_leaves_nothing_in_the_store(book, cluster):
    store = cluster._backend.calls.objects
    before = store.stats().count
    for edit in ("RATE = 2", "RATE = 3"):
        cluster.submit(book.restart(CHAIN, RATE=edit)["flow"]).wait(SOON).release()
    assert store.stats().count <= before


def test_mistakes_are_refused(cluster, tmp_path):
    with pytest.raises(af.InvalidConfig, match="takes a Workflow"):
        cluster.outdated(abs)
    with af.Cluster(masters=1, workers=0) as plain, pytest.raises(af.InvalidConfig, match="has no cache"):
        plain.outdated(af.Workflow())
    with pytest.raises(TypeError, match="a simulation keeps nothing on disk"):
        af.Simulation(cache=tmp_path)


# --- against computing again ------------------------------------------------------------------------------------

BODIES = [
    "x + K{0}",
    "x * 2",
    "x + x",
    "x % 2",
    "abs(x - K{0})",
    "0",
    "h{1}(x) + 1",
    "Box(x).get()",
    "T[0] + x",
]
HELPERS, TASKS = 3, 5

programs = st.fixed_dictionaries(
    {
        "constants": st.lists(st.integers(0, 2), min_size=HELPERS + 2, max_size=HELPERS + 2),
        "helpers": st.lists(st.sampled_from(BODIES), min_size=HELPERS, max_size=HELPERS),
        "tasks": st.lists(
            st.tuples(
                st.integers(0, HELPERS - 1), st.sampled_from(["add", "map", "effect"]), st.integers(0, 30)
            ),
            min_size=TASKS,
            max_size=TASKS,
        ),
    }
)


def source_of(program):
    *constants, item, offset = program["constants"]
    lines = [f"K{at} = {value}" for at, value in enumerate(constants)]
    lines += [f"T = [{item}]", f"def h{HELPERS}(x): return x", "flow, made = af.Workflow(), []"]
    lines += ["class Box:", " def __init__(self, x): self.x = x", f" def get(self): return self.x + {offset}"]
    lines += [f"def h{at}(x): return {body.format(at, at + 1)}" for at, body in enumerate(program["helpers"])]
    for at, (helper, kind, inputs) in enumerate(program["tasks"]):
        taken = ", ".join(f"made[{each}]" for each in range(at) if inputs >> each & 1)
        if kind == "map" and at:
            lines += [
                f"def t{at}(x): return h{helper}(x)",
                f"made.append(flow.map(t{at}, made[{inputs % at}]))",
            ]
        else:
            lines += [
                f"def t{at}(*parts): return [h{helper}(sum(map(sum, parts))), {inputs % 3}]",
                f"made.append(flow.add(t{at}, *[{taken}], cache={kind != 'effect'}))",
            ]
    return "\n".join(lines)


@pytest.mark.slow
@settings(max_examples=8, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    programs,
    programs,
    st.lists(st.tuples(st.sampled_from(["constants", "helpers", "tasks"]), st.integers(0, 4)), max_size=4),
)
def test_the_cache_agrees_with_computing_again_under_random_edits(book, cluster, program, other, edits):
    for part, at in [("tasks", None), *edits, ("tasks", None)]:
        if at is not None:
            program[part][at % len(other[part])] = other[part][at % len(other[part])]
        names, expected = book.restart(source_of(program)), {}
        flow = names["flow"]
        for task, call in flow.calls.items():
            inputs = [expected[each.id] for each in call.args]
            expected[task] = list(map(call.fn, *inputs)) if task in flow.expansions else call.fn(*inputs)
        forecast = cluster.outdated(flow)
        run = cluster.submit(flow)
        assert {task: run.result(task, SOON) for task in expected} == expected
        tasks = run.wait(SOON).frames.tasks()
        computed = {task.partition("[")[0] for task in tasks.task[~tasks.cached & tasks.function.notna()]}
        named = forecast.task.map(lambda task: task.partition("[")[0])
        assert set(named[forecast.certain]) <= computed <= set(named)


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize(
    ("expression", "reads_all"),
    [
        ("os.environ['WANTED']", False),
        ("os.environ.get('WANTED', '')", False),
        ("getenv('WANTED')", False),
        ("os.environ['WANT' + rest]", True),
        ("os.path.expandvars('$WANTED')", True),
        ("os.getenv('WANTED' if rest else 'OTHER')", True),
        ("(lambda get, name: get('WANTED'))(os.getenv, 'OTHER')", True),
        ("(os.environ if not rest else {'OTHER': os.environ['WANTED']})['OTHER']", True),
    ],
)
def test_only_the_environment_variables_that_code_names_count(
    book, cluster, monkeypatch, expression, reads_all
):
    task = book.restart(f"import os\nfrom os import getenv\ndef task(rest): called(0); return {expression}")[
        "task"
    ]
    for wanted, other, calls in (("a", "a", ["0"]), ("a", "b", ["0"] * reads_all), ("b", "b", ["0"])):
        monkeypatch.setenv("WANTED", wanted)
        monkeypatch.setenv("OTHER", other)
        assert (cluster.submit(task, "ED").result(), book.calls()) == (wanted, calls)


def test_an_array_from_a_small_entry_is_writable_whichever_arrays_count_as_large(tmp_path, monkeypatch):
    monkeypatch.setattr("agentflow.objects.value_files.LARGE_BUFFER_BYTES", 64)
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        cluster.submit(np.ones, 50).wait(SOON)
        run = cluster.submit(np.ones, 50).wait(SOON)
        assert cached_tasks(run)
        assert run.result().flags.writeable
