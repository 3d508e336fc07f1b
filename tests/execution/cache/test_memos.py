"""A memoized loader never gets its old answer stored under a new key."""

import importlib
import sys
import threading
import warnings

import pytest
from cached import Notebook, cached_tasks, observing
from polling import SOON

import agentflow as af
from agentflow.execution.cache.unchanged import ComputedAgain

PRELUDE = """
import functools, os
import numpy as np
NAME, TABLE = "small", np.zeros(100_000)
def helper(): return "small"
"""
TASK = "\ndef task(x): return x, model()\n"

MEMOS = {
    "global": ("@functools.cache\ndef model(): return NAME", "NAME = 'large'", "model"),
    "helper": ("@functools.lru_cache(2)\ndef model(): return helper()", "helper = lambda: 'large'", "model"),
    "environment": (
        "@functools.cache\ndef model(): return os.getenv('AF_MODEL', 'small')",
        "os.environ['AF_MODEL'] = 'large'",
        "model",
    ),
    "renamed": ("model = functools.cache(lambda: NAME)", "NAME = 'large'", "model"),
    "closure": (
        "def make():\n  @functools.cache\n  def inner(): return NAME\n  return inner, lambda: inner()\nmemo, model = make()",
        "NAME = 'large'",
        "memo",
    ),
    "method": (
        "class Hub:\n  def which(self): return NAME\n  @functools.cache\n  def get(self): return self.which()\n"
        "hub = Hub()\ndef model(): return hub.get()",
        "NAME = 'large'",
        "Hub.get",
    ),
    "attribute": (
        "class Hub:\n  @functools.cache\n  def get(self): return self.name\n"
        "hub = Hub()\nhub.name = 'small'\ndef model(): return hub.get()",
        "hub.name = 'large'",
        "Hub.get",
    ),
    "class method": (
        "class Hub:\n  name = 'small'\n  @classmethod\n  @functools.cache\n  def get(cls): return cls.name\n"
        "def model(): return Hub.get()",
        "Hub.name = 'large'",
        "Hub.get",
    ),
}


@pytest.fixture
def book(tmp_path, monkeypatch):
    monkeypatch.setenv("AF_MODEL", "small")
    return Notebook(tmp_path)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


def answers(cluster, task, items=(1, 2)):
    """Return the models that have answered, how many answers came from the cache, and the warnings."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        run = cluster.map(task, items)
        models = {model for _, model in run.result()}
    return models, len(cached_tasks(run)), [str(each.message) for each in caught]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("source", "change", "memo"), MEMOS.values(), ids=MEMOS)
def test_an_old_answer_is_returned_as_in_a_loop_but_not_stored_until_it_is_cleared(
    book, cluster, source, change, memo
):
    names = book.restart(PRELUDE + source + TASK)
    assert [answers(cluster, names["task"]) for _ in range(2)] == [({"small"}, 0, []), ({"small"}, 2, [])]
    exec(change, names)
    models, hits, (warning,) = answers(cluster, names["task"])
    assert (models, hits) == ({"small"}, 0)
    assert "remembers a call from before" in warning
    assert "cache_clear()" in warning
    exec(f"{memo}.cache_clear()", names)
    assert [answers(cluster, names["task"]) for _ in range(2)] == [({"large"}, 0, []), ({"large"}, 2, [])]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("source", "change", "memo"), MEMOS.values(), ids=MEMOS)
def test_an_old_answer_is_not_reused_after_it_is_cleared(book, source, change, memo):
    names = book.restart(PRELUDE + source + TASK)
    flow = af.Workflow()
    flow.add(names["task"], 1)
    with observing(af.Cluster()) as cluster:
        first = cluster.submit(flow).wait(SOON)
        assert cluster.submit(flow, reuse=first).wait(SOON).frames.attempts().empty
        exec(change, names)
        stale = cluster.submit(flow).wait(SOON)
        exec(f"{memo}.cache_clear()", names)
        with pytest.warns(ComputedAgain, match="remembers a call from before"):
            fresh = cluster.submit(flow, reuse=stale)
        assert [each.result("task") for each in (stale, fresh)] == [(1, "small"), (1, "large")]
        assert cluster.submit(flow, reuse=fresh).wait(SOON).frames.attempts().empty


def test_a_memo_that_was_filled_before_the_cluster_is_trusted_only_if_it_reads_no_variable(book):
    pure = "\n@functools.cache\ndef fib(n): return n if n < 2 else fib(n - 1) + fib(abs(n - 2))\n"
    names = book.restart(PRELUDE + MEMOS["global"][0] + TASK + pure + "def other(x): return x, fib(9)")
    names["model"](), names["fib"](9)
    names["NAME"] = "large"
    with book.cluster() as cluster:
        assert "may have been different; call model.cache_clear()" in answers(cluster, names["task"])[2][0]
        assert answers(cluster, names["task"])[1] == 0
        assert [answers(cluster, names["other"])[1:] for _ in range(2)] == [(0, []), (2, [])]


def test_calls_in_the_notebook_are_harmless_unless_the_memo_was_cleared_for_them(book, cluster):
    names = book.restart(PRELUDE + "@functools.cache\ndef model(size=0): return NAME" + TASK)
    answers(cluster, names["task"])
    names["model"](1)
    assert answers(cluster, names["task"], [3])[2] == []
    exec("NAME = 'large'; model.cache_clear(); model(); NAME = 'small'", names)
    assert [answers(cluster, names["task"], [4])[:2] for _ in range(2)] == [({"large"}, 0)] * 2


@pytest.mark.filterwarnings("ignore:.*is not stored")
def test_a_memo_that_was_filled_after_a_change_during_the_run_is_not_trusted_when_that_is_undone(
    book, cluster
):
    names = book.restart(
        PRELUDE
        + MEMOS["global"][0]
        + "\n@af.cache_key(ignore='gate')\ndef task(x): gate.wait(60); return x, model()"
    )
    names["gate"] = threading.Event()
    run = cluster.submit(names["task"], 0)
    names["NAME"] = "large"
    names["gate"].set()
    run.result()
    names["NAME"] = "small"
    assert [answers(cluster, names["task"])[:2] for _ in range(2)] == [({"large"}, 0)] * 2


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("decorator", "clear"), [("functools.cache", "model.cache_clear()"), ("af.once_per_process", "")]
)
def test_a_loader_that_took_an_old_answer_from_another_stays_out(book, cluster, decorator, clear):
    source = f"@functools.cache\ndef inner(): return NAME\n@{decorator}\ndef model(): return inner()"
    names = book.restart(PRELUDE + source + TASK)
    answers(cluster, names["task"])
    exec(f"NAME = 'large'; {clear}", names)
    answers(cluster, names["task"])
    names["inner"].cache_clear()
    assert [answers(cluster, names["task"])[:2] for _ in range(2)] == [({"small"}, 0)] * 2
    exec(clear or "model.release()", names)
    assert answers(cluster, names["task"]) == ({"large"}, 0, [])


def test_a_loader_below_another_decorator_is_cached_and_loads_again(book, cluster):
    source = "@af.once_per_process\ndef inner(): return NAME\nmodel = functools.wraps(inner)(lambda: inner())"
    names = book.restart(PRELUDE + source + TASK)
    for names["NAME"] in ("small", "large"):
        assert [answers(cluster, names["task"]) for _ in range(2)] == [
            ({names["NAME"]}, hits, []) for hits in (0, 2)
        ]


def test_a_loader_notices_a_change_inside_a_large_global_that_the_key_has(book, cluster):
    names = book.restart(PRELUDE + "@af.once_per_process\ndef model(): return TABLE[-1]" + TASK)
    answers(cluster, names["task"])
    names["TABLE"][-1] = 1
    assert answers(cluster, names["task"]) == ({1}, 0, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("kind", "has_cache"),
    [
        ("threads", False),
        ("threads", True),
        ("processes", False),
        pytest.param("home", True, marks=pytest.mark.slow),
        pytest.param("processes", True, marks=pytest.mark.long),
        pytest.param("home", False, marks=pytest.mark.long),
    ],
)
def test_a_loader_loads_once_for_each_name(book, kind, has_cache):
    source = "@af.once_per_process\ndef model(): called(NAME); return TABLE.size and NAME"
    names = book.restart(PRELUDE + source + TASK)
    where = {"home": book.folder / "home"} if kind == "home" else {"executor": kind}
    with book.cluster(max_tasks=1, cache=book.cache if has_cache else None, **where) as cluster:
        try:
            for names["NAME"] in ("small", "large"):
                for items in ([1, 2], [3, 4]):
                    assert answers(cluster, names["task"], items) == ({names["NAME"]}, 0, [])
        finally:
            if kind == "home":
                cluster.shutdown()
    assert book.calls() == ["large", "small"]


MODULE = """
import functools, os
import agentflow as af

class Hub:
    @staticmethod
    @functools.cache
    def get(): return os.environ["AF_MODEL"]

@af.once_per_process
def model(): return os.environ["AF_MODEL"]

def by_memo(x): return x, Hub.get()
def by_loader(x): return x, model()
"""


@pytest.mark.slow
def test_a_worker_process_that_gets_a_new_environment_loads_again_or_stores_nothing(book, monkeypatch):
    (book.folder / "af_hub.py").write_text(MODULE)
    monkeypatch.syspath_prepend(book.folder)
    monkeypatch.delitem(sys.modules, "af_hub", raising=False)
    hub, names = importlib.import_module("af_hub"), book.restart(PRELUDE + MEMOS["environment"][0] + TASK)
    with book.cluster(executor="processes", max_tasks=1) as cluster:
        for task in (hub.by_memo, names["task"], hub.by_loader):
            assert [answers(cluster, task) for _ in range(2)] == [({"small"}, 0, []), ({"small"}, 2, [])]
        monkeypatch.setenv("AF_MODEL", "large")
        assert answers(cluster, hub.by_loader) == ({"large"}, 0, [])
        for task in (hub.by_memo, names["task"]):
            assert "AF_MODEL" in answers(cluster, task)[2][0]
            assert answers(cluster, task)[:2] == ({"small"}, 0)
        hub.Hub.get.cache_clear()
        assert [answers(cluster, hub.by_memo) for _ in range(2)] == [({"large"}, 0, []), ({"large"}, 2, [])]
    del sys.modules["af_hub"]


# --- files ------------------------------------------------------------------------------------------------------

DOWNLOAD = """
import tempfile
from pathlib import Path
@af.once_per_process
def model():
    weights = Path(FOLDER, "hub", "weights")
    if not weights.exists():
        weights.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=weights.parent) as part:
            Path(part, "part").write_text("small")
            assert Path(part, "part").exists()
            Path(part, "part").rename(weights)
    return weights.read_text()
"""


def test_what_a_loader_has_downloaded_counts_as_it_left_it(book, cluster):
    names = book.restart(DOWNLOAD + TASK)
    assert [answers(cluster, names["task"]) for _ in range(2)] == [({"small"}, 0, []), ({"small"}, 2, [])]
    (book.folder / "hub" / "weights").write_text("large")
    names["model"].release()
    assert answers(cluster, names["task"]) == ({"large"}, 0, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["method", "closure", "renamed"])
def test_a_file_that_any_kind_of_memo_read_counts_for_its_later_callers(book, cluster, kind):
    source, _, memo = MEMOS[kind]
    names = book.restart(
        PRELUDE
        + "from pathlib import Path\n"
        + source.replace("NAME", "Path(FOLDER, 'weights').read_text()")
        + TASK
    )
    for name in ("small", "large"):
        (book.folder / "weights").write_text(name)
        exec(f"{memo}.cache_clear()", names)
        assert [answers(cluster, names["task"], [x]) for x in (1, 2)] == [({name}, 0, [])] * 2
        assert answers(cluster, names["task"], [2])[1] == 1
        (book.folder / "weights").write_text("other")
        assert len(cluster.outdated(cluster.map, names["task"], [2])) == 1


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("decorator", "clear"), [("functools.cache", "cache_clear"), ("af.once_per_process", "release")]
)
def test_the_warning_about_a_changed_file_names_the_helper_and_its_advice_works(
    book, cluster, decorator, clear
):
    source = f"@{decorator}\ndef model(name): return Path(FOLDER, name).read_text()\ndef task(x): return x, model(x)"
    names = book.restart(f"{PRELUDE}from pathlib import Path\n{source}")
    for name in "ab":
        (book.folder / name).write_text("small")
    assert answers(cluster, names["task"], ["a"]) == ({"small"}, 0, [])
    (book.folder / "a").write_text("large")
    models, _, (warning,) = answers(cluster, names["task"], ["a"])
    assert models == {"small"}
    assert f"a from before it changed; call model.{clear}() first" in warning
    getattr(names["model"], clear)()
    assert [answers(cluster, names["task"], ["b"]) for _ in range(2)] == [
        ({"small"}, 0, []),
        ({"small"}, 1, []),
    ]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes"])
@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
def test_a_loaders_file_still_counts_after_its_cell_is_run_again(book, decorator, executor):
    source = f"{PRELUDE}from pathlib import Path\n@{decorator}\ndef model(): return Path(FOLDER, 'weights').read_text(){TASK}"
    (book.folder / "weights").write_text("small")
    with book.cluster(executor=executor, max_tasks=1) as cluster:
        for x in (1, 2):
            task = book.restart(source)["task"]
            assert answers(cluster, task, [x]) == ({"small"}, 0, [])
        (book.folder / "weights").write_text("large")
        assert len(cluster.outdated(cluster.map, task, [1, 2])) == 2


# --- loads in the background ------------------------------------------------------------------------------------

BACKGROUND = """
import functools, threading
from pathlib import Path
@af.cache_key(ignore=["began", "gate"])
def pause(): began.set(); gate.wait(60)
@{decorator}
def model(): pause(); return Path(FOLDER, "weights").read_text()
@af.cache_key(ignore=["began", "threads"])
def warm_up(): threads.append(threading.Thread(target=model)); threads[0].start(); return began.wait(60)
@af.cache_key(ignore="gate")
def task(x): gate.set(); return x, model()
began, gate, threads = threading.Event(), threading.Event(), []
"""


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.*is not stored")
@pytest.mark.parametrize(
    ("decorator", "clear"), [("functools.cache", "cache_clear"), ("af.once_per_process", "release")]
)
def test_a_load_in_a_thread_that_outlives_its_task_counts_as_unobserved(book, cluster, decorator, clear):
    names = book.restart(BACKGROUND.format(decorator=decorator))
    (book.folder / "weights").write_text("small")
    assert cluster.submit(names["warm_up"]).result()
    names["gate"].set()
    names["threads"][0].join()
    assert answers(cluster, names["task"])[0] == {"small"}
    (book.folder / "weights").write_text("large")
    getattr(names["model"], clear)()
    assert [answers(cluster, names["task"]) for _ in range(2)] == [({"large"}, 0, []), ({"large"}, 2, [])]


def test_a_file_that_a_library_opens_without_a_hook_counts_for_every_caller_of_the_helper(book, cluster):
    source = """
        import functools, io, numpy as np
        @functools.cache
        def model():
            with np.lib.npyio.DataSource().exists(path := FOLDER + "/weights") and io.FileIO(path) as file:
                return file.read().decode()
        def task(n): return model()
    """
    names = book.restart(source)
    for text in ("small", "large"):
        (book.folder / "weights").write_text(text)
        names["model"].cache_clear()
        assert cluster.map(names["task"], range(4), max_running=1).result(timeout=SOON) == [text] * 4


def test_a_call_that_waits_for_an_unobserved_load_is_not_stored(book, cluster):
    names = book.restart(BACKGROUND.format(decorator="af.once_per_process"))
    (book.folder / "weights").write_text("small")
    assert names["warm_up"]()
    models, _, warned = answers(cluster, names["task"], [1])
    names["threads"][0].join()
    (book.folder / "weights").write_text("large")
    names["model"].release()
    assert (models, answers(cluster, names["task"], [1])) == ({"small"}, ({"large"}, 0, []))
    assert "model() remembers a call from a time when its files were not observed" in warned[0]
