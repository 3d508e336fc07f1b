"""A cluster observes no files until it has a cache or `reuse=`, and nothing takes that for proof that its calls use none."""

import calendar
import contextlib
import dataclasses
import filecmp
import functools
import gc
import importlib
import math
import os
import re
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from cached import Notebook, observing
from fresh_process import fresh_process, in_fresh_process
from polling import SOON

import agentflow as af
from agentflow._util.diverting import original_of
from agentflow.execution.cache.unchanged import ComputedAgain


def read(path):
    return Path(path).read_text()


@pytest.fixture
def path(tmp_path):
    (path := tmp_path / "input.txt").write_text("old")
    return str(path)


def computed(run):
    return sorted(run.wait(SOON).frames.attempts()["task"])


# --- No hooks ---------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def process():
    """Other tests keep hooks in place in this process."""
    with fresh_process(int) as pool:
        yield pool


def is_hooked(*_):
    return type(open) is not type(len) or type(os.stat) is not type(len)


def returns_workflow():
    flow = af.Workflow()
    flow.add(is_hooked)
    return flow


@af.once_per_process
def is_loader_hooked():
    return is_hooked()


def is_hooked_after_shell():
    af.shell("exit 0")
    return is_hooked()


@pytest.mark.slow
@pytest.mark.smoke
@in_fresh_process
def test_no_way_to_submit_hooks_files():
    for cluster in (
        af.Simulation(workers=1),
        threads := af.Cluster(masters=1, workers=1),
        processes := af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes"),
    ):
        assert cluster.map(is_hooked, [1, 2], chunksize=2).result() == [False, False]
        assert cluster.map(is_hooked, cluster.map(abs, [1])).result() == [False]
        assert list(cluster.apply(is_hooked, pd.DataFrame({"x": [1]})).result()) == [False]
        assert list(cluster.imap(is_hooked, [1])) == [False]
        for task in (returns_workflow, is_loader_hooked, is_hooked_after_shell):
            assert cluster.submit(task).result() is False
        assert not is_hooked()
    with threads, processes:
        earlier = processes.submit(abs, 1).wait(SOON)
        assert processes.submit(is_hooked, reuse=earlier).result(timeout=SOON) is True
        assert processes.submit(is_hooked).result(timeout=SOON) is True
    assert not is_hooked()


# --- Reuse of a run that was not observed -----------------------------------------------------------------------


@dataclasses.dataclass
class Point:
    x: float


@functools.cache
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def imports_inside(text):
    import json

    return json.loads(text)


COMPUTING = {
    "built-in": (sorted, [2, 1]),
    "standard packages": (lambda text: math.sqrt(len(re.findall("a", text))), "banana"),
    "import inside": (imports_inside, "[1]"),
    "own class": (lambda point: point.x, Point(1.0)),
    "memo of its arguments": (fibonacci, 10),
    "function as an argument": (functools.reduce, lambda a, b: a + b, [1, 2]),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", COMPUTING)
def test_a_call_that_only_computes_is_reused_without_a_warning(sim, way):
    first = sim.submit(*COMPUTING[way]).wait()
    assert computed(sim.submit(*COMPUTING[way], reuse=first)) == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "options", [{"chunksize": 2}, {"task_seed": 1}, {"return_exceptions": True}], ids=str
)
def test_the_options_of_a_map_do_not_hide_that_it_only_computes(sim, options):
    first = sim.map(fibonacci, range(4), **options).wait()
    assert computed(sim.map(fibonacci, range(4), reuse=first, **options)) == []


class Document:
    def __init__(self, name):
        self.name = name

    def __len__(self):
        return len(read(self.name))


def imports_reader_inside(path):
    import codecs

    with codecs.open(path) as file:
        return file.read()


def readers(path):
    file, copy = Path(path), Path(f"{path}.copy")
    copy.write_text("old")
    return {
        "no word for files": (lambda: filecmp.cmp(path, str(copy), shallow=False),),
        "numpy": (lambda: np.fromregex(path, r"(\w+)", [("word", "U9")]).tolist(),),
        "import inside": (imports_reader_inside, path),
        "argument": (lambda given: given.read_text(), file),
        "deep in an argument": (lambda rows: rows[-1]["file"].read_text(), [*range(5_000), {"file": file}]),
        "variable": (lambda: file.read_text(),),
        "default": (lambda given=file: given.read_text(),),
        "own class": (len, Document(path)),
        "ignored argument": (af.cache_key(ignore="given")(lambda given: given.read_text()), file),
    }


WAYS = [
    "no word for files",
    "numpy",
    "import inside",
    "argument",
    "deep in an argument",
    "variable",
    "default",
]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", [*WAYS, "own class", "ignored argument"])
def test_any_other_call_is_computed_again_once_and_then_follows_its_file(sim, path, way):
    fn, *args = readers(path)[way]
    first = sim.submit(fn, *args).wait()
    Path(path).write_text("newer")
    with pytest.warns(ComputedAgain, match="cache=") as shown:
        second = sim.submit(fn, *args, reuse=first)
    assert (len(shown), second.result()) == (1, fn(*args))
    assert computed(sim.submit(fn, *args, reuse=second)) == []
    Path(path).write_text("old")
    assert sim.submit(fn, *args, reuse=second).result() == first.result() != second.result()


def test_a_call_may_get_a_reader_from_a_dependency(sim, path):
    flow = af.Workflow()
    flow.add(abs, -1)
    flow.map(len, flow.add(lambda: [Document(path)], id="documents"), id="sizes")
    first = sim.submit(flow, keep=True).wait()
    Path(path).write_text("newer")
    with pytest.warns(ComputedAgain, match="cache=") as shown:
        second = sim.submit(flow, reuse=first, keep=True)
    assert (len(shown), second.result("sizes"), "abs" in computed(second)) == (1, [5], False)


def test_a_call_may_get_a_reader_from_the_initializer(tmp_path, path):
    source = f"""
        from pathlib import Path
        SOURCE = None
        def set_up():
            global SOURCE
            SOURCE = Path({path!r})
        def task(): return SOURCE.read_text()
    """
    names = Notebook(tmp_path).restart(source)
    with af.Cluster(masters=1, max_tasks=1, executor="processes", initializer=names["set_up"]) as cluster:
        first = cluster.submit(names["task"]).wait(SOON)
        Path(path).write_text("newer")
        with pytest.warns(ComputedAgain, match="cache="):
            assert cluster.submit(names["task"], reuse=first).result(timeout=SOON) == "newer"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_live", [False, True])
def test_a_freed_result_of_an_observed_run_stands_until_its_file_changes(sim, path, is_live):
    flow = af.Workflow()
    flow.add(np.char.upper, flow.add(np.array, flow.add(read, path)), id="last")
    flow.add(np.sum, flow.add(np.ones, 3))
    with af.Cluster(masters=1, workers=1) if is_live else contextlib.nullcontext(sim) as cluster:
        run = observing(cluster).submit(flow, keep=False).wait(SOON)
        for _ in range(2):
            assert computed(run := cluster.submit(flow, keep=False, reuse=run)) == []
            gc.collect()
        Path(path).write_text("newer")
        assert cluster.submit(flow, keep=False, reuse=run).result("last", timeout=SOON) == "NEWER"


def test_a_map_with_effects_runs_again_without_a_warning(sim, path):
    flow = af.Workflow()
    flow.map(read, flow.add(list, [path]), cache=False)
    first = sim.submit(flow, keep=True).wait()
    Path(path).write_text("newer")
    assert sim.submit(flow, reuse=first).result() == ["newer"]


# --- Helpers that were filled before the first reuse= -----------------------------------------------------------

HELPERS = {
    "reads": "def model(given): return np.fromregex(PATH, r'(\\w+)', [('word', 'U9')]).tolist()[0][0]",
    "is given a reader": "def model(given): return given.read_text()",
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("helper", HELPERS)
@pytest.mark.parametrize("memoize", ["functools.cache", "af.once_per_process"])
def test_an_answer_that_a_helper_remembers_from_an_unobserved_run_is_never_reused(
    everywhere, tmp_path, path, memoize, helper
):
    names = Notebook(tmp_path).restart(
        f"import functools, pathlib, numpy as np\nPATH = {path!r}\n@{memoize}\n{HELPERS[helper]}\n"
        "def task(): return model(pathlib.Path(PATH))"
    )
    # A shared cluster may observe already, and a stream is never observed.
    assert list(everywhere.imap(lambda _, task=names["task"]: task(), range(8))) == ["old"] * 8
    second = observing(everywhere).submit(names["task"]).wait(SOON)
    Path(path).write_text("newer")
    (names["model"].cache_clear if memoize == "functools.cache" else names["model"].release)()
    with pytest.warns(ComputedAgain, match="when its files were not observed"):
        third = everywhere.submit(names["task"], reuse=second)
    assert third.result(timeout=SOON) == "newer"
    assert computed(everywhere.submit(names["task"], reuse=third)) == []


def test_a_helper_that_remembers_an_earlier_variable_does_more_than_compute(sim, tmp_path):
    source = (
        "import functools\nRATE = 1\n@functools.cache\ndef rate(): return RATE\ndef task(): return rate()"
    )
    names = Notebook(tmp_path).restart(source)
    names["rate"]()
    names["RATE"] = 2
    first = sim.submit(names["task"]).wait()
    names["rate"].cache_clear()
    with pytest.warns(ComputedAgain):
        assert (first.result(), sim.submit(names["task"], reuse=first).result()) == (1, 2)


# --- Readers that were taken before the first reuse= ------------------------------------------------------------


class Source:
    def __init__(self, reader):
        self.reader = reader


HELD = {
    "task": lambda held, folder: (held, folder),
    "closure": lambda held, folder: (lambda: held(folder),),
    "attribute of an argument": lambda held, folder: (lambda source: source.reader(folder), Source(held)),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", HELD)
def test_a_native_reader_without_its_hook_is_called_again(sim, tmp_path, way):
    call = HELD[way](original_of(os.listdir), str(tmp_path))
    first = observing(sim).submit(*call).wait()
    (tmp_path / "new").touch()
    with pytest.warns(ComputedAgain, match=r"call listdir\(\) by its name"):
        assert sim.submit(*call, reuse=first).result() == ["new"]


def test_the_built_in_open_has_its_hook_in_a_simulation(sim, path):
    def task():
        with open(path) as file:
            return file.read()

    first = observing(sim).submit(task).wait()
    assert computed(sim.submit(task, reuse=first)) == []


# --- Tasks with cache=False ---------------------------------------------------------------------------------


def test_a_cached_task_sees_the_file_that_a_task_with_effects_has_written(tmp_path, path):
    def export(text):
        Path(path).write_text(text)
        return path

    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        for text in ("first", "second"):
            flow = af.Workflow()
            flow.add(read, flow.add(export, text, cache=False))
            assert cluster.submit(flow).result(timeout=SOON) == text


LOOKUP = """
_texts = {}

def text(name):
    if name not in _texts:
        with open(f"{name}.txt") as file:
            _texts[name] = file.read()
    return _texts[name]

def next_name(name):
    text(name)
    return {"other": "input"}.get(name, name)
"""


def test_a_cache_knows_the_file_with_which_a_task_with_effects_has_filled_the_dict_of_a_module(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("text_lookup.py").write_text(LOOKUP)
    Path("other.txt").write_text("other")
    for contents in ("old", "newer"):
        Path("input.txt").write_text(contents)
        lookup, flow = importlib.import_module("text_lookup"), af.Workflow()
        name = flow.add(lookup.next_name, flow.add(lookup.next_name, "other"), cache=False)
        flow.add(lookup.text, name)
        try:
            with af.Cluster(masters=1, workers=1, cache="cache") as cluster:
                assert cluster.submit(flow).result(timeout=SOON) == contents
        finally:
            del sys.modules["text_lookup"]  # as after a restart


# --- Checks -----------------------------------------------------------------------------------------------------


def plan(path):
    flow = af.Workflow()
    flow.add(read, path)
    return flow


def dynamic_map(path):
    flow = af.Workflow()
    flow.map(len, flow.add(lambda: [Document(path)]))
    return flow


@pytest.mark.parametrize(
    "submit",
    [
        lambda cluster, path: cluster.map(read, [path]),
        lambda cluster, path: cluster.map(read, [path], chunksize=2),
        lambda cluster, path: cluster.submit(dynamic_map(path), keep=True),
        lambda cluster, path: cluster.submit(plan, path),
    ],
    ids=["map", "chunks", "dynamic map", "returned workflow"],
)
def test_a_check_cannot_tell_whether_a_file_has_changed(sim, path, submit):
    run = submit(sim, path).wait(SOON)
    assert run.check()
    Path(path).write_text("newer")
    verdict = run.check()
    assert verdict.outcome == "unknown", verdict.explanation
    assert "files, which were not recorded" in " ".join(verdict.explanation.split())


def test_a_check_still_finds_a_violation_in_code_that_only_computes(sim):
    run = sim.submit(lambda: calendar.monthcalendar(2000, 3)[0]).wait()
    calendar.setfirstweekday(calendar.SUNDAY)
    try:
        assert run.check().outcome == "violated"
    finally:
        calendar.setfirstweekday(calendar.MONDAY)
