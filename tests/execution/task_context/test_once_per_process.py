from __future__ import annotations

import contextlib
import functools
import gc
import sys
import threading
import types
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.errors import InvalidConfig
from agentflow.execution.task_context.once_per_process import MAX_FAILURES
from agentflow.serialization.packing import pack
from agentflow.serialization.pickling import unpack

MODEL = """
import agentflow as af

@af.once_per_process
def model(name="small"):
    loads.append(name)
    return [name, VERSION]

def classify(text):
    return text, model()
"""


def notebook(loads, version=1, source=MODEL):
    """Run a cell; every call is a notebook of its own, of the same name."""
    space = {"__name__": "__main__", "loads": loads, "VERSION": version}
    exec(source, space)
    return types.SimpleNamespace(**space)


@pytest.fixture
def loads():
    made = []
    yield made
    notebook(made).model.release()


def test_calls_at_the_same_time_load_once(loads):
    begun, may_end = threading.Barrier(4, timeout=60), threading.Event()

    @af.once_per_process
    def model():
        loads.append("model")
        may_end.wait(60)
        return object()

    def call():
        begun.wait()
        return model()

    with ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(call) for _ in range(4)]
        until(lambda: loads)  # the function reads the event, so setting it earlier may begin a new version
        may_end.set()
        assert len({id(each.result()) for each in calls}) == 1
    assert loads == ["model"]


def test_each_task_of_another_process_finds_what_the_first_one_loaded(loads):
    """There a function arrives anew with every task."""
    classify = pack(notebook(loads).classify, "the call")
    values = [unpack(classify)(text) for text in "abc"]
    assert [text for text, _ in values] == ["a", "b", "c"]
    assert values[0][1] is values[1][1] is values[2][1]


def test_the_same_cell_run_again_finds_the_model_and_an_edited_one_loads_its_own(loads):
    first = notebook(loads).model()
    assert notebook(loads).model() is first
    second = notebook(loads, version=2).model()
    assert second == ["small", 2]
    assert notebook(loads).model() is not first, "an earlier edition is dropped, so that two need not fit"


def test_each_argument_has_a_value_of_its_own(loads):
    model = notebook(loads).model
    assert model("large") is model("large") is not model("small")
    assert model(name="large") == ["large", 1]
    with pytest.raises(InvalidConfig, match=r"model\(\) keeps its values by its arguments"):
        model(["large"])
    with pytest.raises(InvalidConfig, match="must be hashable"):
        model(name=["large"])


def test_release_makes_the_next_call_load_again(loads):
    model = notebook(loads).model
    model()
    model.release()
    model()
    assert loads == ["small", "small"]


def test_a_load_that_failed_is_tried_again():
    tries = []

    @af.once_per_process
    def model():
        tries.append(1)
        if len(tries) == 1:
            raise OSError("the hub cannot be reached")
        return "model"

    with pytest.raises(OSError, match="hub"):
        model()
    assert model() == model() == "model"
    assert len(tries) == 2


def test_lambdas_and_partials_do_not_drop_one_another():
    loads = []
    first, second = (af.once_per_process(functools.partial(loads.append, n)) for n in (1, 2))
    third = af.once_per_process(lambda: loads.append(3))
    fourth = af.once_per_process(lambda: loads.append(4))
    for _ in range(2):
        for each in (first, second, third, fourth, unpack(pack(first, "it"))):
            each()
    assert loads == [1, 2, 3, 4]


def test_what_an_inner_function_made_goes_with_it_if_no_other_can_find_it():
    def load(session):
        @af.once_per_process
        def model():
            return weakref.WeakSet([session])

        return weakref.ref(model())

    made = [load(threading.local()) for _ in range(3)]  # nobody can compare these
    gc.collect()
    assert [each() for each in made] == [None] * 3


def test_a_function_of_a_module_is_sent_by_name(monkeypatch):
    module = types.ModuleType("af_models")
    monkeypatch.setitem(sys.modules, "af_models", module)
    exec("import agentflow as af\n@af.once_per_process\ndef model(): return object()", vars(module))
    assert unpack(pack(module.model, "it")) is module.model


@pytest.mark.parametrize(
    "source", ["async def load(): ...", "def load(): yield 1", "async def load(): yield 1"]
)
def test_what_can_be_used_only_once_is_refused(source):
    space = {}
    exec(source, space)
    with pytest.raises(InvalidConfig, match=r"load\(\) makes a .*; return the value itself"):
        af.once_per_process(space["load"])


def test_what_is_no_function_is_refused():
    with pytest.raises(InvalidConfig, match="needs a function that makes the value, not 'gpt2'"):
        af.once_per_process("gpt2")


# --- a change to what the loader reads --------------------------------------------------------------------------

LOADER = """
import os, socket, threading, types
import numpy as np
import agentflow as af

class Settings:
    name = "small"

NAME, CONFIG, settings = "small", {{"name": "small", "connection": threading.local()}}, Settings()
TABLE, WORDS, rng = np.zeros(100_000), {{"name": "small", "all": list(range(200_000))}}, np.random.default_rng(1)
count, counts, lazy = 0, {{"model": []}}, None

def helper():
    return "small"

@af.once_per_process
def model():
    global count, lazy
    loads.append(1)
    {body}

def classify(text):
    return model()
"""

CHANGES = {
    "global": ("return NAME", "NAME = 'large'"),
    "helper": ("return helper()", "def helper(): return 'large'"),
    "environment": ("return os.environ.get('AF_MODEL', 'small')", "os.environ['AF_MODEL'] = 'large'"),
    "class attribute": ("return settings.name", "Settings.name = 'large'"),
    "attribute": ("return settings.name", "settings.name = 'large'"),
    "beside an incomparable item": ("return CONFIG['name']", "CONFIG['name'] = 'large'"),
    "beside a large item": ("return WORDS['name']", "WORDS['name'] = 'large'"),
    "beside a large global": ("return TABLE.size and NAME", "NAME = 'large'"),
    "large global": ("return 'large' if TABLE[0] else 'small'", "TABLE = np.ones(100_000)"),
    "beside any variable": ("return globals() and NAME", "NAME = 'large'"),
    "beside a counter": ("count += 1; return count and NAME", "NAME = 'large'"),
    "beside a nested log": ("counts['model'].append(1); return NAME", "NAME = 'large'"),
    "beside a generator": ("return rng.random() and NAME", "NAME = 'large'"),
    "beside the global generator": ("return np.random.rand() and NAME", "NAME = 'large'"),
    "beside what it assigns": ("lazy = lazy or [1]; return NAME", "NAME = 'large'"),
    "beside what it exports": ("os.environ['AF_MODEL'] = 'any'; return NAME", "NAME = 'large'"),
}


@pytest.fixture
def space(loads, monkeypatch):
    monkeypatch.setenv("AF_MODEL", "")
    monkeypatch.delenv("AF_MODEL")
    return {"__name__": "__main__", "loads": loads}


@pytest.mark.parametrize(("body", "change"), CHANGES.values(), ids=CHANGES)
def test_it_loads_again_after_a_change_to_what_it_reads_and_only_then(space, body, change):
    exec(LOADER.format(body=body), space)
    answers = [space["model"]() for _ in range(2)]
    exec("rng.random(); np.random.rand()", space)
    answers.append(space["model"]())
    exec(change, space)
    answers += [space["model"]() for _ in range(2)]
    assert (answers, len(space["loads"])) == (["small"] * 3 + ["large"] * 2, 2)


@pytest.mark.parametrize(
    "change", ["TABLE = np.zeros(100_000)", "del TABLE", "loads.clear(); loads.append(1)"]
)
def test_equal_or_deleted_data_does_not_make_it_load_again(space, change):
    exec(LOADER.format(body="return [TABLE.size]"), space)
    first = space["model"]()
    exec(change, space)
    assert space["model"]() is first


@pytest.mark.parametrize("name", ["NAME", "plain['name']", "plain.get('name')", "options.name"])
def test_a_change_during_a_load_is_not_taken_for_the_loaders_own(space, name):
    exec(LOADER.format(body=f"name = {name}; wait(); return name"), space)
    space |= {"plain": {"name": "small"}, "options": types.SimpleNamespace(name="small")}
    begun, may_end = threading.Event(), threading.Event()
    space["wait"] = functools.partial(next, (begun.set() or may_end.wait(60) for _ in range(2)))
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(space["model"])
        assert begun.wait(60)
        exec("NAME = plain['name'] = options.name = 'large'", space)
        may_end.set()
    assert (first.result(), space["model"]()) == ("small", "large")


def test_a_retry_after_correcting_a_name_uses_the_other_model(space):
    exec(LOADER.format(body="return NAME") + "def check(): assert model() == 'large'; return 1", space)
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(space["check"]).wait()
        space["NAME"] = "large"
        assert run.retry().result() == 1


# --- a loader that fails ----------------------------------------------------------------------------------------

FLAKY = """
import os
import agentflow as af

class HubDown(OSError):
    pass

@af.once_per_process
def model(name="small"):
    with open(LOG, "a") as log:
        log.write("x")
    if os.path.getsize(LOG) <= FAILURES:
        raise HubDown("no hub") from KeyError(name)
    return 10

def classify(number):
    return model() + number
"""


@pytest.fixture
def flaky(tmp_path):
    """Make a notebook whose loader fails so many times, and which counts its loads in all processes."""

    def make(failures):
        log = tmp_path / "loads"
        space = {"__name__": "__main__", "LOG": str(log), "FAILURES": failures}
        exec(FLAKY, space)
        return types.SimpleNamespace(**space, loads=lambda: log.stat().st_size)

    return make


@pytest.fixture(params=["threads", "processes"])
def one_process(request):
    workers = 3 if request.param == "threads" else 1
    with contextlib.closing(
        af.Cluster(masters=1, workers=workers, max_tasks=1, executor=request.param)
    ) as cluster:
        yield cluster


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("failures", [1, MAX_FAILURES - 1])
@pytest.mark.parametrize("is_async", [False, True], ids=["function", "coroutine"])
def test_each_of_a_few_failures_of_a_loader_fails_one_call(one_process, flaky, failures, is_async):
    cell = flaky(failures)
    classify = cell.classify

    async def classify_later(number):
        return classify(number)

    run = (
        one_process.map(classify_later, range(30), concurrency=4)
        if is_async
        else one_process.map(classify, range(30))
    )
    results = run.results(errors="return", timeout=SOON).values()
    assert sum(isinstance(each, cell.HubDown) for each in results) == failures
    assert cell.loads() == failures + 1


@pytest.mark.ci_cases(1)
def test_a_run_gives_up_on_a_loader_that_keeps_failing_and_each_task_gets_its_own_error(one_process, flaky):
    cell = flaky(failures=MAX_FAILURES)
    errors = one_process.map(cell.classify, range(30)).results(errors="return", timeout=SOON).values()
    assert cell.loads() == MAX_FAILURES
    notes = [" ".join(getattr(error.__cause__, "__notes__", ())) for error in errors]
    assert sum("model() has failed 5 times in a row" in each for each in notes) == 30 - MAX_FAILURES
    for error in errors:
        assert isinstance(error, cell.HubDown)
        assert isinstance(error.__cause__.__cause__, KeyError)
        assert ", in model" in error.traceback
    assert len({id(error.__cause__) for error in errors}) == 30
    assert one_process.map(cell.classify, range(3)).result(timeout=SOON) == [10, 11, 12]


@pytest.mark.ci_cases(1)
def test_a_run_gives_up_on_a_loader_for_the_rows_of_all_chunks(one_process, flaky):
    cell = flaky(failures=100)
    one_process.apply(cell.classify, af.grid(number=range(12)), chunksize=4).wait(SOON)
    assert cell.loads() == MAX_FAILURES


@pytest.mark.ci_cases(1)
def test_retries_run_a_loader_that_was_given_up_once_for_each_attempt_number(one_process, flaky):
    cell = flaky(failures=1000)
    one_process.map(cell.classify, range(20), retries=2, retry_on=cell.HubDown).wait(SOON)
    assert MAX_FAILURES <= cell.loads() <= MAX_FAILURES + 2


@pytest.mark.ci_cases(1)
def test_a_task_outlasts_as_many_failures_of_a_loader_as_it_has_retries(one_process, flaky):
    cell = flaky(failures=MAX_FAILURES + 1)
    run = one_process.submit(
        cell.classify, 1, retries=MAX_FAILURES + 1, retry_on=cell.HubDown, backoff=af.Backoff(base_secs=0)
    )
    assert run.result(timeout=SOON) == 11


@pytest.mark.ci_cases(1)
def test_each_retry_of_a_run_tries_a_loader_that_was_given_up(one_process, flaky):
    cell = flaky(failures=2 * MAX_FAILURES + 1)
    run = one_process.map(cell.classify, range(8)).wait(SOON)
    assert not run.retry().wait(SOON).ok
    assert cell.loads() == 2 * MAX_FAILURES
    run.retry(tasks=["classify[0]"]).wait(SOON)
    assert run.retry(tasks=["classify[1]"]).result("classify[1]", timeout=SOON) == 11


@pytest.mark.ci_cases(1)
def test_a_task_that_catches_the_error_of_a_loader_can_try_it_again(one_process, flaky):
    cell = flaky(failures=MAX_FAILURES + 1)
    model = cell.model
    tries = MAX_FAILURES + 1

    def patient(number):
        for _ in range(tries):
            with contextlib.suppress(OSError):
                return model() + number
        return model() + number

    assert one_process.map(patient, range(6)).result(timeout=SOON) == list(range(10, 16))


def test_a_failed_loader_still_runs_for_other_arguments_and_for_the_program(flaky):
    cell = flaky(failures=2 * MAX_FAILURES)
    with contextlib.closing(af.Cluster(masters=1, workers=1)) as cluster:
        cluster.map(cell.model, ["small", "large"] * 8).wait(SOON)
    assert cell.loads() == 2 * MAX_FAILURES
    assert cell.model("small") == 10


@pytest.mark.parametrize("make", [af.Cluster, af.Simulation])
def test_the_same_run_on_another_cluster_runs_a_failed_loader_again(flaky, make):
    cell = flaky(failures=MAX_FAILURES)
    outcomes = []
    for _ in range(2):
        with make(masters=1, workers=1) as cluster:
            outcomes.append(cluster.map(cell.classify, range(MAX_FAILURES)).wait(SOON).ok)
    assert outcomes == [False, True]


def test_a_loader_that_is_not_ready_yet_is_asked_again():
    answers = iter([False, True])

    @af.once_per_process
    def model():
        if not next(answers):
            raise af.NotYet("the download", wait_secs=0.01)
        return "model"

    with af.Cluster(masters=1, workers=1) as cluster:
        assert cluster.submit(lambda: model()).result(timeout=SOON) == "model"


def test_a_loader_that_is_found_by_name_sees_a_change_between_two_clusters():
    names = {"__name__": "__main__", "af": af}
    exec("@af.once_per_process\ndef load(): return SIZE\ndef use(name): return eval(name)()", names)
    for names["SIZE"] in (1, 2):
        with af.Cluster(masters=1, workers=1) as cluster:
            assert cluster.submit(names["use"], "load").result(timeout=SOON) == names["SIZE"]


def test_a_failed_loader_keeps_none_of_its_variables_alive():
    made = weakref.WeakSet()

    @af.once_per_process
    def model():
        weights = threading.Event()
        made.add(weights)
        raise OSError("no hub")

    def classify(number):
        with contextlib.suppress(OSError):
            model()

    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.map(classify, range(3)).result(timeout=SOON)
        gc.collect()
        assert not made


def test_a_result_from_the_copy_of_a_loaders_error_is_not_reused_once_the_file_exists(tmp_path):
    path = tmp_path / "model.txt"

    @af.once_per_process
    def model():
        return path.read_text()

    def classify(number):
        try:
            return model()
        except FileNotFoundError:
            return "default"

    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        assert cluster.map(classify, range(9)).result(timeout=SOON) == ["default"] * 9
        path.write_text("trained")
        assert cluster.map(classify, range(9)).result(timeout=SOON) == ["trained"] * 9
