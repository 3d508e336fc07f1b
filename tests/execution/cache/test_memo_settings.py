"""A result depends on the plain settings of what a memoized helper has returned."""

import itertools
import warnings

import pytest
from cached import Notebook, cached_tasks

from agentflow.execution.reach.plain_data import plain_parts
from agentflow.introspection.cells import register_cell

PRELUDE = """
import dataclasses, functools, threading, types
import numpy as np
import agentflow as af
@dataclasses.dataclass(slots=True)
class Settings:
    rate: float = 2
    def set_rate(self, rate): self.rate = rate
"""
HELPERS = {
    "a dataclass": ("@functools.cache\ndef get(): return Settings()", "get().rate", "get().rate = 10"),
    "a method": (
        "@functools.lru_cache\ndef get(): return Settings()",
        "get().rate",
        "get().set_rate(np.int64(10))",
    ),
    "a dict": (
        "@functools.lru_cache(1)\ndef get(): return {'a': {'rates': [2]}}",
        "get()['a']['rates'][0]",
        "get()['a']['rates'][0] = 10",
    ),
    "assigned by the helper": (
        "@functools.cache\ndef get():\n s = types.SimpleNamespace()\n s.rate = 2\n return s",
        "get().rate",
        "get().rate = 10",
    ),
    "pydantic": (
        "import pydantic\nclass Model(pydantic.BaseModel):\n rate: int = 2\n@functools.cache\ndef get(): return Model()",
        "get().rate",
        "get().rate = 10",
    ),
    "an argument": (
        "@functools.cache\ndef get(name): return Settings()",
        "get('a').rate",
        "get('a').rate = 10",
    ),
    "a set": ("@functools.cache\ndef get(): return {1, 2}", "max(get())", "get().add(10)"),
    "a keyword": (
        "@functools.cache\ndef get(name): return [2]",
        "get(name='a')[-1]",
        "get(name='a').append(10)",
    ),
    "a name that the calls write elsewhere": (
        "@functools.cache\ndef get(): return {'rate': 2}\n"
        "def row():\n own = get().copy()\n own['rate'] += 0\n return own",
        "row()['rate']",
        "get()['rate'] = 10",
    ),
    "a loader": ("@af.once_per_process\ndef get(): return Settings()", "get().rate", "get().rate = 10"),
}
EACH_HELPER = pytest.mark.parametrize(("helper", "rate", "edit"), HELPERS.values(), ids=HELPERS)
_cells = itertools.count()


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path, in_ipython=False)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


def run_cell(names, source):
    register_cell(file := f"<settings cell {next(_cells)}>", source.splitlines(keepends=True))
    exec(compile(source, file, "exec"), names)
    return names


def restart(helper, rate):
    names = run_cell({"__name__": "__main__"}, f"{PRELUDE}{helper}\ndef price(n): return n * {rate}")
    getattr(names["get"], "release", int)()
    return names


def prices(cluster, names, items=(1, 2), **options):
    """Return the price of the first item, how many results came from the cache, and the warnings."""
    with warnings.catch_warnings(record=True, action="always") as caught:
        run = cluster.map(names["price"], items, **options)
        results = run.result()
    return results[0], len(cached_tasks(run)), [str(each.message) for each in caught]


@pytest.mark.ci_cases(1)
@EACH_HELPER
def test_edited_settings_have_their_own_results_and_a_restart_finds_both(cluster, helper, rate, edit):
    for hits in (0, 2):
        names = restart(helper, rate)
        assert prices(cluster, names) == (2, hits, [])
        assert prices(cluster, names) == (2, 2, [])
        exec(edit, names)
        assert prices(cluster, names) == (10, hits, [])
        assert prices(cluster, names) == (10, 2, [])


@pytest.mark.ci_cases(2)
@EACH_HELPER
def test_a_trial_call_finds_the_results_of_a_run_without_one(cluster, helper, rate, edit):
    prices(cluster, restart(helper, rate))
    names = restart(helper, rate)
    names["price"](1)
    assert prices(cluster, names) == (2, 2, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["a dataclass", "a dict", "a loader"])
def test_settings_that_are_edited_before_the_first_run_are_stored_apart(cluster, kind):
    helper, rate, edit = HELPERS[kind]
    for hits in (0, 2):
        exec(edit, names := restart(helper, rate))
        assert prices(cluster, names) == (10, hits, [])
    assert prices(cluster, restart(helper, rate)) == (2, 0, [])


def test_a_helper_with_arguments_counts_as_edited_if_the_notebook_has_an_edit(cluster):
    helper, rate = "@functools.cache\ndef get(name): return {'rate': 2}", "get('a')['rate']"
    names = restart(helper, rate)
    assert prices(cluster, run_cell(names, f"{rate} = 10")) == (10, 0, [])
    assert prices(cluster, restart(helper, rate)) == (2, 0, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_filled", [False, True])
@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
def test_an_edit_during_a_run_keeps_its_results_out(cluster, decorator, is_filled):
    helper, rate, edit = (
        f"@{decorator}\ndef get(): return dict(rate=2)",
        "get()['rate']",
        "get()['rate'] = 10",
    )
    helper += (
        "\nbegan, gate = threading.Event(), threading.Event()\n@af.cache_key(ignore=['began', 'gate'])\n"
    )
    helper += "def pause(): began.set(); return gate.wait(60)"
    names = restart(helper, f"pause() * {rate}")
    names["cluster"] = cluster
    if is_filled:
        names["gate"].set()
        prices(cluster, names, [5])
        names["gate"].clear()
        names["began"].clear()
    with pytest.warns(UserWarning, match=r"the settings of get\(\) changed after the task was submitted"):
        run_cell(names, f"run = cluster.map(price, [1])\nbegan.wait(60)\n{edit}\ngate.set()\nrun.result()")
    assert prices(cluster, names, [1]) == (10, 0, [])
    (names := restart(helper, f"pause() * {rate}"))["gate"].set()
    assert prices(cluster, names, [1]) == (2, 0, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["a dataclass", "a loader"])
def test_a_process_stores_its_results_after_a_trial_call_but_not_after_an_edit(cluster, kind):
    helper, rate, edit = HELPERS[kind]
    names = restart(helper, rate)
    assert prices(cluster, names, executor="processes") == (2, 0, [])
    names["price"](1)
    assert prices(cluster, names, [1, 2, 3], executor="processes") == (2, 2, [])
    exec(edit, names)
    for _ in range(2):
        _, hits, texts = prices(cluster, names, executor="processes")
        assert hits == 0
        assert not texts or "which an edit by your program does not reach" in texts[0]
    assert prices(cluster, names) == (10, 0, [])


STATEFUL = """
class Service:
    def __init__(self): self.rate, self.calls, self.seen = 2, 0, []
    def ask(self): self.calls += 1; self.seen.append(1); return self.rate
@functools.cache
def get(): return Service()
@functools.cache
def table(): return {}
@af.once_per_process
def known(): return {"base": 2}
def rate(n): table()[n] = 1; memo = known(); memo[n] = 1; return get().ask()
"""


def test_arguments_that_are_not_plain_do_not_mix_up_the_values_of_a_helper(cluster):
    helper = "import re\n@functools.cache\ndef get(pattern): return {'groups': pattern.groups}"
    rate = "get(re.compile('(a)'))['groups'] * get(re.compile('(a)(b)'))['groups']"
    for hits in (0, 2):
        assert prices(cluster, restart(helper, rate)) == (2, hits, [])


def test_only_so_much_of_a_helpers_data_is_compared_after_each_call():
    parts = plain_parts({f"vector {n}": [0.0] * 768 for n in range(200)} | {"rate": 2, "text": "a" * 10**6})
    assert [path for path, digest in parts.items() if digest] == [
        ("vector 0",),
        ("vector 1",),
        ("vector 2",),
        ("rate",),
    ]


def test_what_the_calls_count_and_fill_is_no_setting(cluster):
    names = restart(STATEFUL, "rate(n)")
    assert prices(cluster, names) == (2, 0, [])
    assert prices(cluster, names, [1, 2, 3]) == (2, 2, [])
    names["get"]().rate = 10
    assert prices(cluster, names) == (10, 0, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
def test_a_client_from_a_trial_call_counts_with_what_it_has_read_from_the_environment(
    cluster, monkeypatch, decorator
):
    pytest.importorskip("openai")
    monkeypatch.setenv("OPENAI_API_KEY", "none")
    for port, hits in [(1, 0), (1, 2), (2, 0)]:
        monkeypatch.setenv("OPENAI_BASE_URL", f"http://127.0.0.1:{port}")  # it gets no request
        names = restart(
            f"from openai import OpenAI\n@{decorator}\ndef get(): return OpenAI()", "get().base_url.port"
        )
        names["price"](1)
        assert prices(cluster, names) == (port, hits, [])
        assert prices(cluster, names) == (port, 2, [])
        names["get"]().close()
