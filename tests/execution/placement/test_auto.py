"""`executor="auto"` changes where calls run, and never what they return."""

import importlib
import sys

import pytest
from polling import SOON, until

import agentflow as af


def results(run):
    return run.result(timeout=SOON)


def test_calls_that_compute_move_while_the_first_still_runs_and_none_is_repeated(notebook, auto):
    notebook.run("def simulate(_): return compute()")
    run = auto.map(notebook.simulate, range(30))
    assert set(results(run)) == {True, False}
    assert len(run.frames.attempts().query("state != 'RETURNED'")) == 30
    here = results(run).count(True)
    assert f"on threads ({here})" in str(run.explain())
    assert f"in processes ({30 - here})" in str(run.explain())
    until(lambda: not any(results(auto.map(notebook.simulate, range(80)))))  # the choice is remembered


def test_the_counts_of_both_places_add_up_after_a_return_to_threads(notebook, auto):
    notebook.run("import threading\ndef connect(n): return compute(), n >= 20 and threading.Lock()")
    run = auto.map(notebook.connect, range(30))
    here = sum(is_here for is_here, _ in results(run))
    counts = f" ({here}) and in processes ({30 - here})" if here < 30 else ""
    assert f"ran on threads{counts}, " in run.explain()


def test_trifles_and_waits_stay_on_threads(notebook, auto):
    notebook.run("class Config: pause = 0.05\ndef wait(_): return time.sleep(Config.pause) or is_here()")
    assert all(results(auto.map(lambda _: True, range(100))))
    assert all(results(run := auto.map(notebook.wait, range(32))))
    assert "The calls of wait ran on threads, because they mostly wait." in str(run.explain())


def test_no_write_to_a_global_is_kept_and_a_warning_says_so(notebook, auto):
    notebook.run("rows = []\ndef note(n):\n rows.append(n)\n return compute()")
    with pytest.warns(UserWarning, match="note writes to `rows`"):
        places = set(results(auto.map(notebook.note, range(20))))
    assert (places, notebook.rows) == ({True, False}, [])


def test_concurrent_calls_do_not_share_a_global_that_they_overwrite(notebook, auto, tmp_path):
    notebook.run("""
        params = {}
        def fit(depth, folder):
            params["depth"] = depth
            (folder / f"{depth}.set").touch()
            while len(list(folder.glob("*.set"))) < 2:
                time.sleep(0.01)
            return params["depth"]
    """)
    with pytest.warns(UserWarning, match="fit writes to `params`"):
        assert results(auto.map(notebook.fit, [1, 2], folder=tmp_path)) == [1, 2]


def test_results_and_errors_are_of_the_notebooks_classes_in_both_places(notebook, auto):
    notebook.run("""
        import dataclasses, enum, typing
        class Kind(enum.Enum): A = 1
        class Pair(typing.NamedTuple): left: int = 0
        class Odd(Exception): pass
        @dataclasses.dataclass(frozen=True)
        class Row:
            is_here: bool
            kind: Kind = Kind.A
            pairs: list = dataclasses.field(default_factory=list)
        def parse(pair):
            row = Row(compute(), pairs=[pair])
            if isinstance(pair, Pair) and pair.left % 2: raise Odd(row)
            return row
    """)
    found = results(auto.map(notebook.parse, map(notebook.Pair, range(20)), return_exceptions=True))
    assert list(map(type, found)) == [notebook.Row, notebook.Odd] * 10
    assert {row.is_here for row in [*found[::2], *(each.args[0] for each in found[1::2])]} == {True, False}


@pytest.mark.parametrize(
    "thing",
    [
        "threading.Lock()",
        "asyncio.Semaphore()",
        "np.memmap(FLAG, mode='w+', shape=3)",
        "type('Owner', (), {'__del__': lambda self: None})()",
    ],
)
@pytest.mark.parametrize("is_argument", [False, True])
def test_what_cannot_be_sent_runs_on_threads_with_the_programs_variables(notebook, auto, thing, is_argument):
    notebook.run(f"import asyncio, threading, numpy as np\nthing, seen = {thing}, []")
    notebook.run(f"def use({'thing' if is_argument else '_'}): seen.append(type(thing))")
    results(run := auto.map(notebook.use, [0, notebook.thing if is_argument else 0]))
    assert len(notebook.seen) == 2
    assert "cannot be sent to a process" in str(run.explain())


def test_a_global_that_cannot_be_unpickled_stays_on_threads(notebook, auto):
    notebook.run(
        "class Broken:\n def __reduce__(self): return int, ('x',)\nthing = Broken()\nf = lambda _: id(thing)"
    )
    assert results(auto.map(notebook.f, range(2))) == [id(notebook.thing)] * 2


def test_a_result_that_cannot_be_sent_back_is_computed_on_a_thread_with_a_message(notebook, auto, caplog):
    notebook.run("import threading\ndef connect(_): return compute(), threading.Lock()")
    assert [is_here for is_here, _ in results(auto.map(notebook.connect, range(20)))] == [True] * 20
    assert "some calls of connect run again" in caplog.text


@pytest.fixture
def helpers(tmp_path, monkeypatch):
    (tmp_path / "own_helpers.py").write_text("RATE, FIXED, log = 1, 5, []\ndef note(n): log.append(n)")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("own_helpers")
    del sys.modules["own_helpers"]


def test_calls_move_with_the_value_that_the_program_has_assigned_in_a_module(notebook, auto, helpers):
    notebook.run("import own_helpers\ndef read(_): return compute(), own_helpers.RATE")
    helpers.RATE = 2
    assert set(results(auto.map(notebook.read, range(20)))) == {(True, 2), (False, 2)}


class Unsendable(int):
    def __reduce__(self):
        raise TypeError("it stays here")

    def __deepcopy__(self, memo):
        return self


def test_calls_stay_on_threads_once_a_module_that_they_read_has_a_value_that_cannot_be_sent(
    notebook, auto, helpers, tmp_path
):
    notebook.run("import own_helpers\ndef read(_): return compute(), own_helpers.RATE")
    assert set(results(auto.map(notebook.read, range(20)))) == {(True, 1), (False, 1)}
    helpers.RATE = Unsendable(2)
    (tmp_path / "moved").unlink()
    run = auto.map(notebook.read, range(20))
    until(lambda: "in the module own_helpers" in str(run.explain()), interval=0.1)
    (tmp_path / "moved").touch()
    assert set(results(run)) == {(True, 2)}


@pytest.mark.parametrize(
    "failing",
    [
        "def rate(): raise ValueError",
        "def rate(): raise ValueError(own_helpers.RATE)",
        "import pickle\ndef rate(): raise ValueError(pickle.dumps(1))",
    ],
    ids=["reads_no_module", "reads_the_module", "needs_processes"],
)
def test_a_retry_stays_on_threads_if_it_reads_a_value_of_a_module_that_cannot_be_sent(
    notebook, auto, helpers, tmp_path, failing
):
    notebook.run(f"import own_helpers\n{failing}\ndef read(_): return compute(), rate()")
    run = auto.map(notebook.read, range(20)).wait(timeout=SOON)
    assert set(run.frames.tasks().state) == {"FAILED"}
    notebook.run("def rate(): return own_helpers.RATE")
    helpers.RATE = Unsendable(2)
    (tmp_path / "moved").unlink()
    run.retry()
    until(lambda: run.done or "in the module own_helpers" in str(run.explain()), interval=0.1)
    (tmp_path / "moved").touch()
    assert set(results(run)) == {(True, 2)}


def test_a_retry_keeps_the_writes_of_a_corrected_helper_to_an_imported_module(notebook, auto, helpers):
    notebook.run("import own_helpers\ndef save(n): raise ValueError\ndef work(n): compute(); save(n)")
    run = auto.map(notebook.work, range(20)).wait(timeout=SOON)
    notebook.run("def save(n): own_helpers.log.append(n)")
    results(run.retry())
    assert sorted(helpers.log) == list(range(20))


def test_a_change_after_the_submission_keeps_a_result_from_the_cache_only_if_the_call_saw_it(
    notebook, helpers, gate, tmp_path
):
    notebook.run("import own_helpers\nrate = 1\ndef copied(_): return rate, own_helpers.FIXED")
    notebook.run("def shared(_): return rate, own_helpers.RATE")
    with af.Cluster(masters=1, executor="auto", cache=tmp_path / "cache") as cluster:
        opened = cluster.submit(gate.passed, cache=af.Option(False))
        runs = [cluster.submit(fn, opened) for fn in (notebook.copied, notebook.shared)]
        notebook.rate = helpers.RATE = 2
        with pytest.warns(UserWarning, match="changed after") as shown:  # noqa: PT031
            gate.open()
            assert list(map(results, runs)) == [(1, 5), (1, 2)]
        assert ["shared" in str(each.message) for each in shown] == [True]


def test_writes_to_an_imported_module_are_all_kept(auto, helpers):
    results(run := auto.map(helpers.note, range(20)))
    assert sorted(helpers.log) == list(range(20))
    assert "because they write to `log` of an imported module" in str(run.explain())


def test_calls_see_the_variables_of_an_initializer(notebook):
    notebook.run("def set_up():\n global rate\n rate = 3\ndef read(_): return rate")
    with af.Cluster(masters=1, executor="auto", initializer=notebook.set_up) as cluster:
        assert results(cluster.map(notebook.read, range(2))) == [3, 3]


def test_a_model_is_loaded_only_once(notebook, auto):
    notebook.run("@af.once_per_process\ndef model(): return time.time_ns()\ndef predict(_): return model()")
    assert set(results(run := auto.map(notebook.predict, range(5)))) == {notebook.model()}
    assert "every process would have to call model() again" in str(run.explain())


@pytest.mark.parametrize(
    ("name", "value", "why"), [("core_count", 1, "only one core"), ("has_gil", False, "no GIL")]
)
@pytest.mark.filterwarnings("ignore:take writes to")
def test_without_a_gain_from_processes_calls_still_get_copies(
    notebook, two_cores, monkeypatch, name, value, why
):
    monkeypatch.setattr(f"agentflow.execution.submission.placer.{name}", lambda: value)
    notebook.run("rows = [1]\ndef take(): return rows.pop()")
    with af.Cluster(masters=1, executor="auto") as cluster:
        assert (results(run := cluster.submit(notebook.take)), notebook.rows) == (1, [1])
        assert why in str(run.explain())


def test_what_a_memoized_copy_remembers_of_an_edited_file_is_not_cached(notebook, tmp_path):
    notebook.run("""
        import functools
        @functools.cache
        def load(): return pathlib.Path(FLAG).read_text()
        def read(n): return load() * n
    """)
    (tmp_path / "moved").write_text("a")
    with af.Cluster(masters=1, executor="auto", cache=tmp_path / "cache") as cluster:
        assert results(cluster.submit(notebook.read, 1)) == "a"
        (tmp_path / "moved").write_text("bc")
        with pytest.warns(UserWarning, match="remembers"):
            results(cluster.submit(notebook.read, 2))
    with af.Cluster(masters=1, executor="auto", cache=tmp_path / "cache") as cluster:
        assert results(cluster.submit(notebook.read, 2)) == "bcbc"


def test_a_call_takes_a_function_beside_a_result_that_cannot_be_sent(notebook, auto):
    notebook.run(
        "import threading\ndef connect(): return threading.Lock()\ndef use(lock, steps): return steps[0](lock)"
    )
    assert (
        results(auto.submit(notebook.use, auto.submit(notebook.connect), [lambda lock: lock.locked()]))
        is False
    )


def test_a_call_can_pickle_a_function_of_the_notebook(notebook, auto):
    notebook.run("import pickle\ndef clean(): pass\ndef save(): return pickle.dumps(clean)")
    assert b"clean" in results(auto.submit(notebook.save))
