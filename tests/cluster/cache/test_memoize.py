"""`Cache.memoize` caches a call in the caller's thread, as the cluster does a task."""

import asyncio
import contextvars
import functools
import pickle
import shutil
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pandas as pd
import pytest
from cached import Notebook, as_release_0_9
from polling import SOON, until_collected

import agentflow as af
from agentflow._util.system.garbage import gc_paused
from agentflow.task_output.task_warnings import NotCached

pytestmark = pytest.mark.filterwarnings("error")

HEAD = """
import asyncio, datetime, functools, os, random, time
from pathlib import Path
import numpy as np
cache = af.Cache(FOLDER + "/cache")
"""
SHOPS = """
RATE = 2
def tidy(amount): return RATE * amount
@cache.memoize
def load(shop): called("load"); return int(Path(FOLDER, shop + ".txt").read_text())
@cache.memoize
def features(shop): called("features"); return tidy(load(shop))
def report(shop): called("report"); return features(shop) + 1
"""


class Book(Notebook):
    def run(self, source, **edits):
        return self.restart(HEAD + source, **edits)

    def write(self, **amounts):
        for shop, amount in amounts.items():
            (self.folder / f"{shop}.txt").write_text(str(amount))


@pytest.fixture
def book(tmp_path):
    made = Book(tmp_path, in_ipython=False)
    made.write(north=1, south=2)
    return made


def warnings_of(call):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        values = [call(), call()]
    assert all(issubclass(each.category, NotCached) for each in caught)
    return values, [str(each.message) for each in caught]


@pytest.mark.parametrize("in_ipython", [True, False])
def test_a_result_follows_code_globals_and_files_through_an_inner_hit(tmp_path, in_ipython):
    book = Book(tmp_path, in_ipython=in_ipython)
    book.write(north=1)

    def outcome(**edits):
        return book.run(SHOPS, **edits)["features"]("north"), book.calls()

    assert outcome() == (2, ["features", "load"])
    assert outcome() == (2, [])
    assert outcome(RATE="RATE = 3") == (3, ["features"])
    book.write(north=5)
    assert outcome(RATE="RATE = 3") == (15, ["features", "load"])
    assert outcome(tidy="def tidy(amount): return -amount") == (-5, ["features"])
    assert outcome(load="def load(shop): called('load'); return 7") == (14, ["features", "load"])


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    ("source", "edit"),
    [
        ("K = 1\ndef helper(): return K", "K = 2"),
        ("def helper(): return 1", "def helper(): return 2"),
        ("def helper(k=1): return k", "helper.__defaults__ = (2,)"),
        ("K = {'k': [1]}\ndef helper(): return K['k'][0]", "K['k'][0] = 2"),
        ("K = np.ones(10**6)\ndef helper(): return K[-1]", "K[-1] = 2"),
        ("class K: k = 1\ndef helper(): return K.k", "K.k = 2"),
        ("def helper(): return getattr(f, 'k', 1)", "f.k = 2"),
        ("def helper(): return 1 + (np.geterr()['under'] == 'raise')", "np.seterr(under='raise')"),
        ("def helper(): return int(os.environ['AF_K'])", "os.environ['AF_K'] = '2'"),
    ],
)
def test_a_change_between_two_calls_is_noticed(book, monkeypatch, source, edit):
    monkeypatch.setenv("AF_K", "1")
    names = book.run(f"{source}\n@cache.memoize\ndef f(): called('f'); return helper()")
    with names["np"].errstate():
        assert [names["f"]() for _ in range(3)] == [1, 1, 1]
        exec(edit, names)
        assert [names["f"]() for _ in range(3)] == [2, 2, 2]
    assert book.calls() == ["f", "f"]


def test_it_runs_in_the_callers_thread_and_raises_the_functions_own_exception(book):
    error = KeyError("mine")

    @af.Cache(book.cache).memoize
    @af.cache_key(ignore="error")
    def fail(should):
        if should:
            raise error
        return threading.current_thread().name

    before = {thread.name for thread in threading.enumerate()}
    assert fail(False) == threading.current_thread().name
    assert {thread.name for thread in threading.enumerate()} - before <= {
        "agentflow-unpatch",
        "agentflow-watch",
    }
    with pytest.raises(KeyError) as raised:
        fail(True)
    assert raised.value is error
    assert error.__context__ is None
    with pytest.raises(TypeError, match="multiple values"):
        fail(False, should=False)


def test_a_hit_is_a_private_copy(book):
    f = book.run("@cache.memoize\ndef f(): return [np.zeros(2)]")["f"]
    for _ in range(3):
        (zeros,) = f()
        assert zeros.tolist() == [0, 0]
        zeros += 1


def test_adding_the_decorator_keeps_the_results_of_tasks(book):
    with book.cluster() as cluster:
        plain = book.run(SHOPS.replace("@cache.memoize\n", ""))
        cluster.submit(plain["features"], "north").wait()
    book.calls()
    assert (book.run(SHOPS)["features"](shop="north"), book.calls()) == (2, [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_tasks_and_calls_share_their_results_and_a_task_follows_an_inner_hit(book, executor):
    names = book.run(SHOPS)
    features, report = names["features"], names["report"]
    features("north")
    book.calls()
    with book.cluster(executor=executor) as cluster:
        assert cluster.map(features, ["north", "south"]).result(timeout=SOON) == [2, 4]
        assert book.calls() == ["features", "load"]
        assert (features("south"), names["load"]("south"), book.calls()) == (4, 2, [])
        assert (cluster.submit(report, "north").result(), book.calls()) == (3, ["report"])
        book.write(north=10)
        assert (cluster.submit(report, "north").result(), book.calls()) == (
            21,
            ["features", "load", "report"],
        )
        assert (cluster.submit(report, "north").result(), book.calls()) == (21, [])
        cluster.map(features, ["north"]).wait().retry(failed_only=False).wait()
        assert book.calls() == ["features"]
        assert cluster.cache.entries().function.value_counts().to_dict() == {
            "load": 2,
            "features": 2,
            "report": 1,
        }


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes"])
@pytest.mark.parametrize("options", [{}, {"chunksize": 2}])
def test_it_caches_inside_the_tasks_of_a_cluster_without_a_cache(book, executor, options):
    features = book.run(SHOPS)["features"]
    features("north")
    book.calls()
    with book.cluster(cache=None, executor=executor) as cluster:
        assert cluster.map(features, ["north", "south"], **options).result(timeout=SOON) == [2, 4]
    assert (features("south"), book.calls()) == (4, ["features", "load"])


def test_a_row_of_apply_is_an_argument_like_any_other(book):
    f = book.run("@cache.memoize\ndef f(row): called('f'); return row.a + row['b']")["f"]
    frame = pd.DataFrame({"a": [1, 2], "b": [10, 20]})
    with book.cluster(cache=None) as cluster:
        for _ in range(2):
            assert cluster.apply(f, frame, axis=1).result() == [11, 22]
    assert book.calls() == ["f", "f"]


MODEL = """
class Model:
    def __init__(self, rate): self.rate = rate
    @cache.memoize
    def score(self, x): called("score"); return self.rate * x
    @classmethod
    @cache.memoize
    def named(cls, x): called("named"); return cls.__name__ * x
    @staticmethod
    @cache.memoize
    def twice(x): called("twice"); return 2 * x
class Other(Model): pass
"""


def test_a_method_depends_on_its_object_and_shares_its_results_with_tasks(book):
    names = book.run(MODEL)
    model, other = names["Model"](2), names["Other"](2)
    for _ in range(2):
        assert [model.score(3), names["Model"](2).score(x=3), names["Model"](5).score(3)] == [6, 6, 15]
        assert [model.named(1), other.named(1), model.twice(1), other.twice(1)] == ["Model", "Other", 2, 2]
    assert book.calls() == ["named", "named", "score", "score", "twice"]
    with book.cluster() as cluster:
        assert (cluster.map(model.score, [3, 4]).result(), book.calls()) == ([6, 8], ["score"])
    assert (model.score(4), book.calls()) == (8, [])
    model.rate = 10
    assert model.score(4) == 40


ASYNC = """
@cache.memoize
async def load(shop):
    called("load")
    await asyncio.sleep(0)
    return int(Path(FOLDER, shop + ".txt").read_text())
@cache.memoize
async def total(): called("total"); return sum(await asyncio.gather(load("north"), load("south")))
"""


def test_coroutines_that_overlap_each_keep_their_own_files(book):
    names = book.run(ASYNC)
    assert [asyncio.run(names["total"]()) for _ in range(2)] == [3, 3]
    assert book.calls() == ["load", "load", "total"]
    book.write(south=20)
    assert (asyncio.run(names["total"]()), book.calls()) == (21, ["load", "total"])
    with book.cluster() as cluster:
        book.write(north=10)
        assert (cluster.submit(names["total"]).result(), book.calls()) == (30, ["load", "total"])
    assert (asyncio.run(names["total"]()), book.calls()) == (30, [])


def test_recursive_calls_are_each_cached_also_within_a_task(book):
    fib = book.run(
        "@cache.memoize\ndef fib(n): called('fib'); return n if n < 2 else fib(n - 1) + fib(n - 2)"
    )["fib"]
    assert (fib(20), len(book.calls())) == (6765, 21)
    with book.cluster() as cluster:
        assert (cluster.submit(fib, 25).result(), len(book.calls())) == (75025, 5)


def test_calls_from_several_threads_get_their_own_results(book):
    features = book.run(SHOPS)["features"]
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(features, ["north", "south"] * 50)) == [2, 4] * 50
    book.write(south=3)
    assert [features("north"), features("south")] == [2, 6]


INNER = {
    "an error that is caught": """
@cache.memoize
def inner(): return int(Path(FOLDER, "new.txt").read_text())
def use():
    try: return inner()
    except FileNotFoundError: return 0
""",
    "a declared file": """
@cache.memoize
def inner(file): return int(Path(file).read_text())
def use(): return inner(af.File(os.path.join(FOLDER, "new" + ".txt"))) if os.listdir(FOLDER).count("new.txt") else 0
""",
    "a listing": """
@cache.memoize
def inner(): return sum(int(each.read_text()) for each in Path(FOLDER).glob("new*"))
def use(): return inner()
""",
    "a thread": """
from concurrent.futures import ThreadPoolExecutor
@cache.memoize
def inner(): return sum(int(each.read_text()) for each in Path(FOLDER).glob("new*"))
def use():
    with ThreadPoolExecutor() as pool: return pool.submit(inner).result()
""",
    "a written file": """
@cache.memoize
def inner():
    Path(FOLDER, "copy").write_text(str(sum(int(each.read_text()) for each in Path(FOLDER).glob("new*"))))
    return "copy"
def use(): return int(Path(FOLDER, inner()).read_text())
""",
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("is_hit", [False, True])
@pytest.mark.parametrize("source", INNER.values(), ids=INNER)
def test_an_outer_call_follows_the_files_of_an_inner_one(book, source, is_hit):
    names = book.run(source + "@cache.memoize\ndef outer(): called('outer'); return use()")
    for amount in (0, 5, 6):
        if amount:
            book.write(new=amount)
        if is_hit:
            names["use"]()
        assert [names["outer"](), names["outer"](), book.calls()] == [amount, amount, ["outer"]]


def test_a_helper_that_remembers_an_inner_hit_passes_its_files_to_later_callers(book):
    names = book.run(
        SHOPS
        + "@functools.cache\ndef north(): return load('north')\n@cache.memoize\ndef add(x): return north() + x"
    )
    names["load"]("north")
    assert [names["add"](1), names["add"](2)] == [2, 3]
    book.write(north=10)
    names["north"].cache_clear()
    assert names["add"](2) == 12


UNSTORED = {
    "return np.random.rand()": "unseeded random numbers",
    "return random.random()": "unseeded random numbers",
    "return np.random.default_rng().random()": "unseeded random numbers",
    "return datetime.datetime.now()": "current date or time",
    "seen.append(1); return 1": "`seen` is changed by the call",
    "return eval('1')": "can read any variable",
    "return (each for each in ())": "cannot be pickled",
}


@pytest.mark.parametrize(("body", "reason"), UNSTORED.items())
def test_a_call_that_a_task_would_not_store_runs_every_time_with_one_warning(book, body, reason):
    source = (
        f"seen = []\n@cache.memoize\ndef f(): called('f'); {body}\n@cache.memoize\ndef outer(): return f()"
    )
    names = book.run(source)
    _, [text] = warnings_of(names["f"])
    assert reason in text
    assert text.endswith("remove @cache.memoize")
    _, [text] = warnings_of(names["outer"])
    assert text.startswith("outer()")
    assert (len(book.calls()), len(names["cache"].entries())) == (4, 0)


@pytest.mark.parametrize("module", ["random", "np.random"])
def test_a_seed_counts_for_the_calls_within_it_and_around_it(book, module):
    names = book.run(f"""
@cache.memoize
def seeded(seed): {module}.seed(seed); return {module}.random()
@cache.memoize
def around(seed): return seeded(seed) if seed else 0
@cache.memoize
def drawing(): return {module}.random()
@cache.memoize
def seeding(seed): {module}.seed(seed); return drawing()
""")
    names["around"](1)
    _, [text] = warnings_of(lambda: names["seeding"](1))
    assert text.startswith("drawing()")
    assert sorted(names["cache"].entries().function) == ["around", "seeded", "seeding"]


def test_a_call_that_changes_its_argument_does_so_every_time(book):
    add = book.run("@cache.memoize\ndef add(table): table['b'] = 1; return len(table)")["add"]

    def changed():
        add(table := pd.DataFrame({"a": [1]}))
        return list(table)

    values, [text] = warnings_of(changed)
    assert values == [["a", "b"]] * 2
    assert "changes an argument" in text


def test_a_change_is_noticed_in_arguments_that_share_a_part_and_in_those_of_a_partial(book):
    cache, log = af.Cache(book.cache), []
    push = book.run("def push(items, holder=None): items.append(1); return 1")["push"]
    for call in (lambda: cache.memoize(push)(log, [log]), cache.memoize(functools.partial(push, log))):
        _, [text, *_] = warnings_of(call)
        assert "changes an argument" in text
    assert (len(log), len(cache.entries())) == (4, 0)


def test_a_method_that_changes_its_object_does_so_every_time(book):
    model = book.run("class Model:\n    n = 0\n    @cache.memoize\n    def fit(self): self.n += 1; return 1")[
        "Model"
    ]()
    _, [text] = warnings_of(model.fit)
    assert (model.n, "changes an attribute of its object" in text) == (2, True)


def test_none_is_an_answer_but_a_workflow_is_not_stored(book):
    names = book.run("@cache.memoize\ndef f(x): called('f'); return af.Workflow() if x == 'flow' else None")
    with book.cluster() as cluster:
        for _ in range(2):
            assert (names["f"](1), cluster.submit(names["f"], 2).result()) == (None, None)
            assert isinstance(names["f"]("flow"), af.Workflow)
    assert (len(book.calls()), len(names["cache"].entries())) == (4, 2)


@pytest.mark.parametrize("module", ["random", "np.random"])
def test_draws_that_follow_a_seed_which_a_hit_has_skipped_are_not_stored(book, module):
    names = book.run(f"""
@cache.memoize
def data(): {module}.seed(1); return {module}.random()
@cache.memoize
def outer(): {module}.seed(2); return data() + {module}.random()
""")
    names["data"]()
    _, [text] = warnings_of(names["outer"])
    assert "unseeded" in text
    assert "task_seed" not in text
    assert names["cache"].entries().function.tolist() == ["data"]


def test_the_options_of_a_task_do_not_reach_a_memoized_method(book):
    with book.cluster() as cluster:
        run = cluster.map(book.run(MODEL)["Model"](2).score, [1], max_running=1, cache=False)
        assert run.result() == [2]


def test_an_inner_coroutine_may_be_abandoned_or_outlast_its_caller(book):
    names = book.run("""
import gc
@cache.memoize
async def pausing(): await asyncio.sleep(0); return 1
@cache.memoize
def collecting(): gc.collect(); return Path(FOLDER, "north.txt").read_text()
@cache.memoize
@af.cache_key(ignore="started")
async def starting(): started.append(asyncio.ensure_future(late())); await asyncio.sleep(0); return 1
@cache.memoize
async def late(): await asyncio.sleep(0); await asyncio.sleep(0); return os.listdir(FOLDER) and 2
async def both(): return await starting(), await started[0]
started = []
""")
    with gc_paused():
        cycle = [names["pausing"]()]
        contextvars.copy_context().run(cycle[0].send, None)
        cycle.append(cycle)
        del cycle
        assert names["collecting"]() == "1"
    book.write(north=2)
    assert names["collecting"]() == "2"
    assert asyncio.run(names["both"]()) == (1, 2)


def test_a_call_that_starts_a_cluster_is_not_stored(book):
    source = "@cache.memoize\ndef total():\n    with af.Cluster(masters=1) as it: return it.submit(abs, -1).result()"
    values, [text] = warnings_of(book.run(source)["total"])
    assert (values, "it uses a cluster" in text) == ([1, 1], True)


def test_no_argument_is_kept_alive_by_the_keys_of_an_earlier_release(book):
    cache = af.Cache(book.cache)
    with as_release_0_9(book.cache):
        pass
    size, array = cache.memoize(lambda values: values.size), np.ones(3)
    reference = weakref.ref(array)
    assert size(array) == 3
    del array
    until_collected(reference)


@pytest.mark.parametrize("order", [1, -1])
def test_cache_key_works_above_and_below_it(book, order):
    decorators = "\n".join(["@cache.memoize", "@af.cache_key(ignore=['log', 'memo'])"][::order])
    f = book.run(f"memo = {{}}\n{decorators}\ndef f(x, log): called('f'); return memo.setdefault(x, x)")["f"]
    assert [f(1, threading.Lock()), f(1, log=[]), book.calls()] == [1, 1, ["f"]]


def test_clear_and_accept_edit_take_the_memoized_function(book):
    names = book.run(SHOPS)
    cache, features = names["cache"], names["features"]
    for clear in (lambda: cache.clear(features), cache.clear, lambda: shutil.rmtree(book.cache)):
        features("north")
        book.calls()
        clear()
        assert (features("north"), book.calls()[0]) == (2, "features")
        assert (features("north"), book.calls()) == (2, [])
    features("south")
    book.calls()
    features = book.run(SHOPS, tidy="def tidy(amount): return amount + amount")["features"]
    assert (features("north"), book.calls()) == (2, ["features"])
    cache.accept_edit(features)
    assert (features("south"), book.calls()) == (4, [])


def test_an_expired_or_damaged_result_is_computed_again(book):
    source = "def f(): called('f'); return bytes(20_000)"
    f = book.run(source)["f"]
    lasting, brief = af.Cache(book.cache).memoize(f), af.Cache(book.cache, max_age=1e-9).memoize(f)
    assert [lasting(), lasting(), brief(), book.calls()] == [bytes(20_000)] * 3 + [["f", "f"]]
    (file,) = book.cache.glob("entries/*")
    file.write_bytes(file.read_bytes()[:-1] + b"x")
    assert (lasting(), book.calls()) == (bytes(20_000), ["f"])


def test_a_memoized_function_of_a_module_is_pickled_by_its_name(tmp_path, monkeypatch):
    (tmp_path / "af_memoized.py").write_text(
        f"import agentflow as af\n@af.Cache({str(tmp_path / 'cache')!r}).memoize\ndef f(x): 'Add one.'; return x + 1"
    )
    monkeypatch.syspath_prepend(tmp_path)
    f = __import__("af_memoized").f
    assert pickle.loads(pickle.dumps(f)) is f
    assert (f(1), f.__name__, f.__doc__, f.__wrapped__(2)) == (2, "f", "Add one.", 3)


def generator():
    yield 1


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (3, "takes a function"),
        (dict, "takes a function"),
        (generator, "return a list"),
        (classmethod(len), "below"),
    ],
)
def test_what_cannot_be_memoized_is_refused(book, given, message):
    with pytest.raises(af.InvalidConfig, match=message):
        af.Cache(book.cache).memoize(given)


def test_a_task_that_uses_a_cluster_is_not_told_to_ignore_it(book):
    names = book.run("def outer(): return cluster.submit(abs, -1).result()")
    with book.cluster() as names["cluster"]:
        (reason,) = names["cluster"].outdated(names["cluster"].submit, names["outer"]).reason
    assert "@cache.memoize" in reason
    assert "cache_key" not in reason
