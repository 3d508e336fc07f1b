"""Calls that get copies of the notebook's variables have them as they were at submission."""

import contextlib
import multiprocessing
import pickle
import random
import threading
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest
from cached import observing
from polling import SOON, until

import agentflow as af
from agentflow.core.scheduling import Call
from agentflow.execution.snapshots.blobs import Blobs, read_blob
from agentflow.execution.snapshots.contents import CallContents
from agentflow.execution.snapshots.snapshot import PickledFunction
from agentflow.objects.scratch import Scratch
from agentflow.serialization.constants import Constants

SWEEP = """
    import dataclasses, functools
    import numpy as np
    import pandas as pd
    settings, table, MISSING = {}, np.zeros(100_000), object()
    class Config: rate = 0
    @dataclasses.dataclass
    class Fields: rate: int = 0
    class Reader:
        def read(self, _=None): return rate
    class Configured:
        def read(self): return Config.rate
    class Model:
        def __call__(self, _): return self.rate
    model = Model()
    def read(_=None): return rate
    async def read_later(_): return rate
    def assign(value):
        global rate
        rate = settings["rate"] = table[-1] = Config.rate = Fields.rate = model.rate = value
    def submit(cluster, **options):
        each = functools.partial(cluster.map, **options)
        flow = af.Workflow("two steps")
        flow.map(lambda _, reader: reader.read(), range(3), reader=flow.add(lambda: Reader(), **options), **options)
        return {
            "a global": each(read, range(3)),
            "a key": each(lambda _: settings["rate"], range(3)),
            "an array": each(lambda _: int(table[-1]), range(3)),
            "a class": each(lambda _: Config.rate, range(3)),
            "a dataclass": each(lambda _: Fields.rate, range(3)),
            "a method": each(Reader().read, range(3)),
            "a method of an item": each(lambda reader: reader.read(), [Reader()] * 3),
            "an object": each(model, range(3)),
            "a function in an item": each(lambda item: item["fn"] is read and item["fn"](), [{"fn": read}] * 3),
            "a function in a Series": each(lambda fns: fns[0](), [pd.Series([read])] * 3),
            "a keyword": each(lambda _, how: how(), range(3), how=read),
            "a method of a result": cluster.submit(flow),
            "a method that reads a class": each(lambda _: Configured().read(), range(3)),
            "a sentinel": each(lambda item: item is MISSING and rate, [MISSING] * 3),
            "a partial": each(functools.partial(lambda fn, _: fn(), read), range(3)),
            "chunks": each(read, range(3), chunksize=2),
            "a coroutine": each(read_later, range(3)),
            "a lock": each(read, range(3), locks=["sweep"]),
            "rows": cluster.apply(lambda row: rate, pd.DataFrame({"a": range(3)}), axis=1, **options),
        }
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("executor", "option"), [("processes", None), ("threads", "processes"), ("auto", None), ("pool", None)]
)
def test_a_sweep_over_globals_gives_the_answers_of_a_loop(notebook, gate, executor, option):
    notebook.run(SWEEP)
    with contextlib.ExitStack() as stack:
        if executor == "pool":
            executor = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        cluster = stack.enter_context(af.Cluster(masters=1, max_workers=1, executor=executor))
        cluster.submit(gate.passed)
        runs = {}
        for rate in (1, 2):
            notebook.assign(rate)
            runs[rate] = notebook.submit(cluster, executor=option)
        notebook.assign(3)
        gate.open()
        for rate, named in runs.items():
            assert {name: run.result(timeout=SOON) for name, run in named.items()} == {
                name: [rate] * 3 for name in named
            }


@pytest.mark.parametrize("executor", [pytest.param("processes", marks=pytest.mark.slow), "auto"])
def test_a_sweep_is_cached_under_the_values_of_each_submission(notebook, gate, tmp_path, executor):
    notebook.run("def scale(x): return rate * x")
    with af.Cluster(masters=1, max_workers=1, executor=executor, cache=tmp_path / "cache") as cluster:
        cluster.submit(gate.passed, cache=af.Option(False))
        for is_cached in (False, True):
            runs = [cluster.map(notebook.scale, [1, 2]) for notebook.rate in (1, 2, 3)]
            gate.open()
            assert [run.result(timeout=SOON) for run in runs] == [[1, 2], [2, 4], [3, 6]]
            assert {each for run in runs for each in run.frames.tasks().cached} == {is_cached}


@pytest.mark.parametrize("executor", ["processes", "auto"])
def test_a_retry_sees_a_corrected_global(notebook, threads, executor):
    notebook.run("rate = 0\ndef divide(x): return x / rate")
    run = threads.map(notebook.divide, [4], executor=executor, return_exceptions=True)
    assert isinstance(run.result(timeout=SOON)[0], ZeroDivisionError)
    notebook.rate = 2
    run.retry()
    assert run.result(timeout=SOON) == [2]


@pytest.mark.slow
def test_large_globals_are_stored_once_while_small_ones_change(notebook, auto, gate):
    notebook.run("""
        import numpy as np
        table, names = np.zeros(1_000_000), {n: f"name {n}" for n in range(50_000)}
        def look_up(n, _=None): return rate, table[n], names[n]
    """)
    folder = Path(auto._backend.calls.objects.scratch.new_path()).parent

    def large_files():
        return {each for each in list(folder.iterdir()) if each.stat().st_size > 100_000}

    opened = auto.submit(gate.passed)
    runs = [auto.submit(notebook.look_up, 7, opened) for notebook.rate in ("a", "bb", [])]
    first = large_files()
    assert len(first) == 2
    notebook.table[7] = 1
    runs.append(auto.submit(notebook.look_up, 7, opened))
    assert len(large_files()) == 3
    gate.open()
    assert [run.result(timeout=SOON)[:2] for run in runs] == [("a", 0), ("bb", 0), ([], 0), ([], 1)]
    until(lambda: sum(each.exists() for each in first) == 1)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:count writes to")
def test_a_process_loads_a_large_global_once_for_each_run(notebook):
    notebook.run("""
        import numpy as np
        table = np.zeros(100_000)
        def count(_):
            table[0] += 1
            return table[0]
    """)
    with af.Cluster(masters=1, max_workers=1, executor="processes") as cluster:
        counts = [
            cluster.map(notebook.count, range(20), max_running=1).result(timeout=SOON) for _ in range(2)
        ]
    assert [each[0] for each in counts] == [1, 1]
    assert min(map(max, counts)) > 1


@pytest.mark.parametrize("has_disk", [True, False])
def test_blobs_that_differ_in_any_byte_are_told_apart(has_disk):
    rng, data = random.Random(1), bytearray(600_001)
    with contextlib.closing(Scratch()) as scratch:
        if not has_disk:
            scratch.close()
        blobs, kept = Blobs(scratch.new_path), []
        for at in [0, -1, *rng.sample(range(len(data)), 10)]:
            data[at] += 1
            kept.append((bytes(data), blobs.add(memoryview(data))))
        assert all(wanted == bytes(read_blob(stored.path if has_disk else stored)) for wanted, stored in kept)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["processes", "auto"])
@pytest.mark.parametrize("has_cache", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_first_file_that_a_copy_of_a_cells_function_opens_is_observed(
    notebook, tmp_path, executor, has_cache
):
    from IPython.core.interactiveshell import _modified_open

    notebook.open = _modified_open
    notebook.run("def read(n):\n with open(f'{FLAG}{n}') as file: return file.read()")
    run = None
    with observing(af.Cluster(masters=1, cache=tmp_path / "cache" if has_cache else None)) as cluster:
        for text in ("1", "200"):
            (tmp_path / "moved0").write_text(text)
            run = cluster.map(notebook.read, [0], executor=executor, reuse=None if has_cache else run)
            assert run.result(timeout=SOON) == [text]


@pytest.mark.slow
def test_tasks_with_other_timeouts_share_one_snapshot(notebook, threads):
    notebook.run("""
        class Counted:
            def __reduce__(self):
                pickles.append(1)
                return int, ()
        pickles, value = [], Counted()
        def read(): return value
    """)
    flow = af.Workflow("timeouts")
    for number in range(20):
        flow.add(notebook.read, timeout=100 + number, executor="processes")
    assert threads.submit(flow).wait(SOON).result("read-20") == 0
    assert len(notebook.pickles) < 10


@pytest.mark.parametrize("executor", [pytest.param("processes", marks=pytest.mark.slow), "auto"])
def test_a_result_is_not_cached_if_the_environment_has_changed(
    notebook, gate, tmp_path, monkeypatch, executor
):
    notebook.run("def read(_): return os.environ['RATE']")
    monkeypatch.setenv("RATE", "1")
    with af.Cluster(masters=1, max_workers=1, executor=executor, cache=tmp_path / "cache") as cluster:
        run = cluster.submit(notebook.read, cluster.submit(gate.passed, cache=af.Option(False)))
        monkeypatch.setenv("RATE", "2")
        with pytest.warns(UserWarning, match="changed after"):  # noqa: PT031
            gate.open()
            run.result(timeout=SOON)


SHARDS = """
    import gc
    class Shard:
        def __init__(self, number, table):
            self.number, self.table = number, table
        def look(self):
            loaded = sum(type(each) is Shard for each in gc.get_objects())
            return self.number, self.table is TABLE, loaded
    def closure_over(shard):
        return lambda: shard.look()
    TABLE = {"rate": 1}
    shards = [Shard(number, TABLE) for number in range(30)]
"""


@pytest.mark.slow
@pytest.mark.parametrize("function", ["shard.look", "closure_over(shard)"])
def test_an_object_that_one_call_uses_goes_only_with_that_call_as_it_was_submitted(notebook, gate, function):
    notebook.run(SHARDS + f"\n    functions = [{function} for shard in shards]")
    flow = af.Workflow("shards")
    for fn in notebook.functions:
        flow.add(fn, resources={"cpu": 1})  # so that they are not batched
    with af.Cluster(masters=1, max_workers=1, executor="processes") as cluster:
        cluster.submit(gate.passed)
        run = cluster.submit(flow)
        notebook.shards[-1].number = -1
        gate.open()
        numbers, has_the_global, loaded = zip(*run.wait(SOON).results().values(), strict=True)
    assert (numbers, set(has_the_global), min(loaded)) == (tuple(range(30)), {True}, 1)


@pytest.mark.parametrize("executor", [pytest.param("processes", marks=pytest.mark.slow), "auto"])
def test_an_item_that_is_also_in_a_long_global_list_is_one_object(notebook, threads, executor):
    notebook.run("steps = [lambda n=n: n for n in range(50)]\ndef find(step): return steps.index(step)")
    assert threads.map(notebook.find, notebook.steps, executor=executor).result(timeout=SOON) == [*range(50)]


@pytest.mark.parametrize("executor", [pytest.param("processes", marks=pytest.mark.slow), "auto"])
@pytest.mark.filterwarnings("ignore:call writes to")
def test_closures_that_are_sent_apart_have_the_globals_of_their_helpers(notebook, threads, executor):
    notebook.run("""
        def read(): return __name__, rate
        def closure_over(n):
            def call():
                global rate
                rate = n
                return read()
            return call
        rate = None
    """)
    flow = af.Workflow("closures")
    for n in range(3):
        flow.add(notebook.closure_over(n), executor=executor)
    assert list(threads.submit(flow).wait(SOON).results().values()) == [("__main__", n) for n in range(3)]


@pytest.mark.parametrize("executor", ["auto", pytest.param("processes", marks=pytest.mark.slow)])
def test_two_bound_methods_of_one_object_see_the_global_that_it_holds(notebook, threads, executor):
    notebook.run(SHARDS)
    flow = af.Workflow("twice")
    flow.add(list, [flow.add(notebook.shards[0].look, executor=executor) for _ in range(2)])
    assert [has_the_global for _, has_the_global, _ in threads.submit(flow).result(timeout=SOON)] == [
        True
    ] * 2


OWN_PICKLING = {
    "getstate": """
        class Model:
            def __init__(self, number, table):
                self.number, self.table = number, table
            def __getstate__(self):
                return {name: value for name, value in vars(self).items() if name != "lock"}
    """,
    "reduce": """
        class Model:
            def __init__(self, number, table):
                self.number, self.table = number, table
            def __reduce__(self):
                return type(self), (self.number, self.table)
    """,
    "sklearn": """
        from sklearn.base import BaseEstimator
        class Model(BaseEstimator):
            def __init__(self, number, table):
                self.number, self.table = number, table
    """,
    "pydantic": """
        import pydantic
        class Model(pydantic.BaseModel):
            number: int
            table: object
    """,
}


@pytest.mark.parametrize(
    "kind", ["getstate", "reduce", "pydantic", pytest.param("sklearn", marks=pytest.mark.slow)]
)
def test_objects_with_their_own_pickling_borrow_the_table_that_they_share(notebook, tmp_path, kind):
    if kind in ("sklearn", "pydantic"):
        pytest.importorskip(kind)
    notebook.run(OWN_PICKLING[kind])
    notebook.run("""
        class Scorer(Model):
            def score(self): return self.number, self.table
        table = {f"word{n}": n for n in range(5000)}
        methods = [Scorer(number=number, table=table).score for number in range(10)]
    """)
    if kind == "getstate":
        lock = threading.Lock()  # they share it too, but leave it out of their pickles
        for method in notebook.methods:
            method.__self__.lock = lock
    contents = CallContents(is_strict=False)
    contents.add_calls([Call(method) for method in notebook.methods])
    snapshot = PickledFunction(contents, Constants(), Blobs(lambda: str(tmp_path / "blob")), is_kept=False)
    assert snapshot.size_bytes < 2 * len(pickle.dumps(notebook.table))
    copy = snapshot.load()
    assert not any(hasattr(obj, "number") or hasattr(obj, "__self__") for obj in copy.objects)
    numbers, tables = zip(*(snapshot.copy_of(method, copy)() for method in notebook.methods), strict=True)
    assert numbers == tuple(range(10))
    assert tables[0] == notebook.table
    assert all(table is tables[0] for table in tables)
