"""The cache sees the files that a call uses, its effects and its randomness."""

import builtins
import glob
import inspect
import os
import pickle
import random
import shutil
import sqlite3
import sys
import warnings
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from cached import Notebook, close_files_of_xarray, reasons
from polling import SOON

import agentflow as af
from agentflow.execution.cache.observing import randomness
from agentflow.execution.fingerprints.calls import code_digest

IMPORTS = """
import asyncio, bz2, functools, glob, logging, os, random, secrets, shutil, sqlite3, subprocess, sys, tempfile, threading, time, uuid
import duckdb, h5py, netCDF4, numpy as np, pandas as pd, polars as pl, pyarrow as pa, joblib, sqlalchemy, xarray as xr
import pyarrow.csv, pyarrow.dataset as ds, pyarrow.parquet as pq
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
def at(suffix): return "data/sales" + "." + suffix
def text(): return int(Path(at("txt")).read_text())
def jitter(): return random.random() * np.random.rand() / 1e6
def first(connection):
    with closing(connection): return connection.execute("select x from t").fetchone()[0]
"""


@pytest.fixture
def book(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tqdm.std.tqdm.monitor_interval", 0)  # its thread would outlive the test
    Path("data").mkdir()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "numpy.* size changed")  # as NumPy itself does, for netCDF4
        exec(IMPORTS, {})
    return Notebook(tmp_path)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


def flow_of(book, bodies):
    """Return a workflow with a task for each body, whose last statement is its result."""
    flow = af.Workflow()
    for name, body in bodies.items():
        *steps, last = body.split("; ")
        lines = "\n ".join(["", f"called({name!r})", *steps, f"return {last}"])
        source = f"{IMPORTS}\n{'async ' * ('await' in body)}def task(): {lines}"
        flow.add(book.restart(source)["task"], id=name)
    return flow


def results(cluster, flow):
    run = cluster.submit(flow).wait(120)
    return {task: run.result(task) for task in flow.calls}


def write_data(x):
    import bz2

    import duckdb
    import pandas as pd

    table = pd.DataFrame({"x": [x]})
    Path("data/sales.txt").write_text(str(x))
    Path("data/sales.bz2").write_bytes(bz2.compress(b"%d" % x))
    np.save("data/sales.npy", x)
    table.to_csv("data/sales.csv", index=False)
    table.to_parquet("data/sales.parquet")
    table.to_xarray().to_netcdf("data/new.nc")
    os.replace("data/new.nc", "data/sales.nc")
    Path("parts").mkdir(exist_ok=True)
    table.to_parquet(f"parts/{x}.parquet")
    Path("data/sales.bin").write_bytes(bytes(x))
    if x == 2:
        Path("data/sales.flag").touch()
    with closing(sqlite3.connect("data/sales.db")) as connection:
        connection.execute("pragma journal_mode=wal")
        table.to_sql("t", connection, if_exists="replace")
    with duckdb.connect("data/sales.duckdb") as connection:
        connection.execute("create or replace table t as select * from 'data/sales.csv'")
    if not Path("data/sales.views").exists():
        with duckdb.connect("data/sales.views") as connection:
            connection.execute("create view Raw as from 'data/sales.csv'; create view t as from raw")


READS = {
    "pathlib": "text()",
    "through_a_bar": "import tqdm; list(tqdm.tqdm(map(pd.read_csv, [at('csv')])))[0].x[0]",
    "bz2": "file = bz2.open(at('bz2')); x = int(file.read()); file.close(); x",
    "pandas": "pd.read_csv(at('csv')).x[0]",
    "pandas_parquet": "pd.read_parquet(at('parquet')).x[0]",
    "pandas_folder": "len(pd.read_parquet('parts'))",
    "numpy": "int(np.load(at('npy')))",
    "numpy_text": "int(np.loadtxt(at('txt')))",
    "numpy_raw": "len(np.fromfile(at('bin'), 'u1'))",
    "arrow": "pq.read_table(source=at('parquet'))['x'][0].as_py()",
    "arrow_csv": "pa.csv.read_csv(at('csv'))['x'][0].as_py()",
    "arrow_file": "int(pa.OSFile(at('txt')).read())",
    "arrow_folder": "ds.dataset('parts').count_rows()",
    "polars": "pl.read_csv(at('csv')).item()",
    "polars_pattern": "len(pl.scan_parquet('parts/*').collect())",
    "duckdb": "duckdb.connect().sql(f'from {at(\"csv\")!r}').fetchall()[0][0]",
    "duckdb_parameter": "duckdb.connect().execute('from read_parquet(?)', [at('parquet')]).fetchall()[0][0]",
    "duckdb_reader": "duckdb.connect().read_csv(at('csv')).fetchall()[0][0]",
    "duckdb_file": "first(duckdb.connect(at('duckdb')))",
    "duckdb_view": "first(duckdb.connect(at('views')))",
    "duckdb_named_view": "duckdb.connect(at('views')).view('t').fetchall()[0][0]",
    "duckdb_attached": "c = duckdb.connect(); c.sql(f'attach {at(\"views\")!r} as d'); c.sql('use d'); first(c)",
    "duckdb_variable": "rows = pd.read_csv(at('csv')); duckdb.connect().execute('from rows').fetchall()[0][0]",
    "duckdb_relation": "rows = pd.read_csv(at('csv')); duckdb.sql('from rows').fetchall()[0][0]",
    "xarray": "xr.load_dataset(at('nc')).x.item()",
    "h5py": "h5py.File(at('nc'))['x'][0]",
    "without_a_hook": "file = netCDF4.Dataset('data/sales.nc'); x = int(file['x'][0]); file.close(); x",
    "declared": "pa.lib.OSFile(af.File(at('bin'))).size()",
    "sqlite": "first(sqlite3.connect(at('db')))",
    "glob": "len(glob.glob('parts/*.parquet'))",
    "rglob": "len(list(Path().rglob('?.parquet')))",
    "listdir": "len(os.listdir('parts'))",
    "walk": "sum(len(files) for _, _, files in os.walk('parts'))",
    "absence": "1 + Path(at('flag')).exists()",
    "size": "os.path.getsize(at('bin'))",
    "thread": "got = []; t = threading.Thread(target=lambda: got.append(text())); t.start(); t.join(); got[0]",
    "pool": "pool = ThreadPoolExecutor(1); got = pool.submit(text); pool.shutdown(); got.result()",
    "coroutine": "await asyncio.sleep(0); text()",
    "to_thread": "await asyncio.to_thread(text)",
    "joblib": "joblib.Parallel(1)([joblib.delayed(pa.lib.OSFile)(at('bin'))])[0].size()",
    "program": "int(subprocess.check_output(['cat', at('txt')]))",
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["threads", "processes", "home"])
def test_every_way_to_read_a_file_is_cached_until_the_file_changes(book, kind):
    # A home's worker imports only some of the libraries, which takes most of the time.
    reads = {
        name: READS[name] for name in (("polars", "sqlite", "glob", "to_thread") if kind == "home" else READS)
    }
    cluster = book.cluster(
        max_tasks=1, **({"home": book.folder / "home"} if kind == "home" else {"executor": kind})
    )
    try:
        for x in (1, 2):
            write_data(x)
            for calls in (sorted(reads), []):
                assert results(cluster, flow_of(book, reads)) == dict.fromkeys(reads, x)
                assert book.calls() == calls
    finally:
        cluster.shutdown()


def test_outdated_and_explain_name_the_file_and_other_files_do_not_count(book, cluster):
    flow = flow_of(book, {name: READS[name] for name in ("pandas", "glob", "absence")})
    write_data(1)
    results(cluster, flow)
    write_data(1)
    Path("parts/notes.txt").touch()
    assert reasons(cluster, flow) == {}
    write_data(2)
    assert reasons(cluster, flow) == {
        "pandas": "data/sales.csv changed",
        "glob": "the files that match parts/*.parquet changed",
        "absence": "data/sales.flag was created",
    }
    assert "data/sales.csv changed" in str(cluster.submit(flow).wait(SOON).explain("pandas"))


def test_a_relative_path_is_another_file_in_another_working_directory(cluster):
    for folder in ("a", "b"):
        os.mkdir(folder)
        os.chdir(folder)
        Path("name").write_text(folder)
        assert cluster.submit(lambda: Path("name").resolve().read_text()).result() == folder


def test_an_edit_of_a_large_file_that_keeps_its_size_and_date_is_seen(cluster):
    for letter in b"ab":
        Path("large").write_bytes(bytes([letter]) * 12_000_000)
        os.utime("large", (0, 0))
        assert cluster.submit(lambda: Path("large").read_bytes()[0]).result() == letter


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("make", "use"),
    [
        ("at('csv')", "pd.read_csv(it).x[0]"),
        ("pl.scan_csv(at('csv')).select('x')", "it.collect().item()"),
        pytest.param("ds.dataset(at('parquet'))", "it.to_table()['x'][0].as_py()", marks=pytest.mark.slow),
        pytest.param("xr.open_dataset(at('nc'))", "it.x.item()", marks=pytest.mark.slow),
    ],
)
def test_the_receiver_of_a_path_or_a_lazy_value_runs_again_when_the_file_changes(book, make, use):
    source = f"""{IMPORTS}
def make(): return {make}
def use(it, name): called(name); return {use}
flow = af.Workflow()
given = [flow.add(make), flow.add(make, cache=False), make()]
flow.add(list, [flow.add(use, it, name) for name, it in enumerate(given)])
"""
    with book.cluster(max_tasks=1) as cluster:
        for x in (1, 2):
            close_files_of_xarray()
            write_data(x)
            assert cluster.submit(book.restart(source)["flow"]).result() == [x] * 3
            book.calls()
            assert cluster.submit(book.restart(source)["flow"]).result() == [x] * 3
            assert "0" not in book.calls()


@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
def test_a_file_that_a_memoized_helper_read_counts_for_its_later_callers(book, cluster, decorator):
    names = book.restart(f"{IMPORTS}@{decorator}\ndef rate(): return text()\ndef task(x): return x * rate()")
    for x in (1, 2):
        Path("data/sales.txt").write_text(str(x))
        getattr(names["rate"], "cache_clear" if "cache" in decorator else "release")()
        assert [cluster.submit(names["task"], each).result() for each in (1, 10)] == [x, 10 * x]


@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
def test_what_a_memoized_helper_remembers_of_an_edited_file_is_not_stored(book, cluster, decorator):
    source = (
        f"{IMPORTS}@{decorator}\ndef rate(): return Path('rate.txt').read_text()\ndef task(): return rate()"
    )
    names = book.restart(source)
    Path("rate.txt").write_text("1")
    cluster.submit(names["task"]).result()
    Path("rate.txt").write_text("22")
    with pytest.warns(UserWarning, match="remembers rate.txt from before it changed"):
        assert cluster.submit(names["task"]).result() == "1"  # as in a loop
    getattr(names["rate"], "cache_clear" if "cache" in decorator else "release")()
    assert cluster.submit(names["task"]).result() == "22"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("decorator", ["functools.cache", "af.once_per_process"])
@pytest.mark.filterwarnings("ignore:.*is not stored")
def test_a_memoized_reader_that_ran_outside_a_task_prevents_storing_until_it_is_cleared(
    book, cluster, decorator
):
    names = book.restart(f"""{IMPORTS}
@{decorator}
def early(): return text()
@{decorator}
def pure(): return 10
def task(x): called("task"); return x * early() * pure()
""")
    Path("data/sales.txt").write_text("1")
    names["task"](1)
    assert [cluster.submit(names["task"], x).result() for x in (1, 2)] == [10, 20]
    Path("data/sales.txt").write_text("2")
    getattr(names["early"], "cache_clear" if "cache" in decorator else "release")()
    book.calls()
    assert [cluster.submit(names["task"], x).result() for x in (1, 2, 1, 2)] == [20, 40, 20, 40]
    assert len(book.calls()) == 2


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("setup", "kind", "calls"),
    [
        ("""sql("create or replace view outside as from read_parquet(['data/s*.parquet'])")""", "view", 1),
        ("""sql("create or replace temp view outside as from 'data/sales.csv'")""", "view", 1),
        ("""sql("create or replace table outside as from 'data/sales.csv'")""", "table", 2),
        ("read_csv(at('csv')).create_view('outside')", "view", 1),
        ("register('outside', pd.read_csv(at('csv')))", "view", 2),
    ],
)
@pytest.mark.filterwarnings("ignore:.*is not stored")
def test_what_was_defined_in_duckdb_outside_the_call_gives_no_stale_result(book, cluster, setup, kind, calls):
    flow = flow_of(book, {"task": "duckdb.sql('from outside').fetchall()[0][0]"})
    for x in (1, 2):
        write_data(x)
        names = book.restart(f"{IMPORTS}duckdb.{setup}")
        got = [results(cluster, flow)["task"] for _ in range(2)]
        names["duckdb"].sql(f"drop {kind} outside")
        assert (got, len(book.calls())) == ([x, x], calls)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("path", "calls"), [("at('txt')", 2), ("af.File(at('txt'))", 1)])
@pytest.mark.filterwarnings("ignore:.*is not stored")
def test_a_read_through_a_file_system_of_arrow_is_stored_only_if_declared(book, cluster, path, calls):
    flow = flow_of(book, {"task": f"int(pa.fs.LocalFileSystem().open_input_file({path}).read())"})
    for x in (1, 2):
        Path("data/sales.txt").write_text(str(x))
        assert [results(cluster, flow)["task"] for _ in range(2)] == [x, x]
        assert len(book.calls()) == calls


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("table", ["pd.DataFrame", "pl.LazyFrame", "pa.table", "dict"])
def test_only_the_words_of_a_query_that_name_tables_count_as_variables(book, cluster, table):
    for shop, (x, calls) in enumerate([(1, 1), (1, 0), (2, 1)]):
        names = book.restart(f"""{IMPORTS}
shop, lazy, sales = {shop}, (each for each in ()), {table}(dict(x=np.array([{x}])))
def task(query): called("task"); return duckdb.connect().sql(query).fetchall()
""")
        assert cluster.submit(names["task"], "select x as shop from sales as lazy").result() == [(x,)]
        assert len(book.calls()) == calls


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*cache")
def test_readers_and_connections_from_before_the_cache_give_no_stale_result(book):
    write_data(1)
    names = book.restart(f"""{IMPORTS}
READERS, engine = dict(csv=pa.csv.read_csv), sqlalchemy.create_engine("sqlite:///" + at("db"))
def held(): return READERS["csv"](at("csv"))["x"][0].as_py()
def pooled(): return pd.read_sql("select x from t", engine).x[0]
pooled()
""")
    with book.cluster() as cluster:
        for x in (1, 2):
            write_data(x)
            assert [cluster.submit(names[each]).result() for each in ("held", "pooled")] == [x, x]
    names["engine"].dispose()


EXPORTS = {
    "a": "pd.DataFrame({'x': [1]}).to_csv(at('a'))",
    "b": "pd.DataFrame({'x': [1]}).to_parquet(at('b'))",
    "c": "pl.DataFrame({'x': [1]}).write_parquet(at('c'))",
    "d": "pl.LazyFrame({'x': [1]}).sink_csv(at('d'))",
    "e": "pq.write_table(pa.table({'x': [1]}), at('e'))",
    "f": "duckdb.connect().sql(f'copy (select 1) to {at(\"f\")!r}'); None",
    "g": "xr.Dataset({'x': 1}).to_netcdf(at('g'))",
    "h": "Path('draft').write_text('1'); os.replace('draft', at('h'))",
    "i": "os.makedirs('data', exist_ok=True); Path(at('i')).write_text('1'); Path(at('i')).read_text()",
    "j": "shutil.copy2(glob.__file__, at('j'))",
    "k": "duckdb.connect().sql('select 1').write_csv(at('k'))",
    "npy": "np.save('data/sales', 1)",
}


@pytest.mark.slow
def test_a_deleted_or_overwritten_export_is_written_again(book, cluster):
    flow = flow_of(book, EXPORTS)
    for spoil, change in ((Path.unlink, "is missing"), (lambda path: path.write_text("spoilt"), "changed")):
        for calls in (sorted(EXPORTS), []):
            results(cluster, flow)
            assert book.calls() == calls
        for name in EXPORTS:
            spoil(Path(f"data/sales.{name}"))
        assert reasons(cluster, flow) == {name: f"its output data/sales.{name} {change}" for name in EXPORTS}


REPEATED = {
    "nothing": "None",
    "counter": "Path(at('txt')).write_text(str(text() + 1))",
    "appended": "pd.Series([1]).to_csv('all', mode='a'); 1",
    "inserted": "db = sqlite3.connect('rows'); pd.Series([1]).to_sql('t', db, if_exists='append'); db.close(); 1",
    "sample": "pd.Series(range(9)).sample(3)",
    "numpy": "np.random.rand()",
    "seeded_late": "x = np.random.rand(); np.random.seed(1); x",
    "generator": "np.random.default_rng().random()",
    "legacy": "seed = None; np.random.RandomState(seed).rand()",
    "python": "time.sleep(random.random() / 1e6); random.random()",
    "returned_pause": "delay = random.random() / 1e6; time.sleep(delay); delay",
    "helper": "time.sleep(jitter()); jitter()",
    "instance": "random.Random().random()",
    "secret": "secrets.choice(range(9))",
    "identifier": "str(uuid.uuid4())",
    "polars": "pl.Series(range(9)).sample(3).to_list()",
    "random_tasks": "from sklearn import linear_model as m; m.MultiTaskLasso(selection='random').fit(np.eye(2), np.eye(2)).n_iter_",
    "random_order": "from sklearn.linear_model import Lasso; Lasso(selection='random').fit([[0], [1]], [0, 1]).n_iter_",
    "duckdb": "duckdb.connect().sql('select random()').fetchall()[0]",
}
STORED = {
    "scratch": "d = tempfile.TemporaryDirectory(); Path(d.name, 'a').touch(); n = os.listdir(d.name); d.cleanup(); n",
    "scratch_file": "tempfile.NamedTemporaryFile().close(); tempfile.TemporaryFile().close(); 1",
    "seeded_sample": "pd.Series(range(9)).sample(3, random_state=1)",
    "seeded_generators": "np.random.default_rng(1).random() + np.random.RandomState(seed=1).rand()",
    "seeded_if": "FOLDER and np.random.seed(1); FOLDER and random.seed(1); np.random.rand() + random.random()",
    "seeded_polars": "rows = pl.Series(range(9)).sample(3, seed=1); pl.set_random_seed(1); rows.sample(1)[0]",
    "not_drawn": "1 if FOLDER else np.random.rand()",
    "pause": "time.sleep(random.uniform(0, 1e-6)); choice = pd.Series({'choices': 1}).choices; choice",
    "numpy_pause": "delay = np.random.rand() / 1e6; print(delay); await asyncio.sleep(delay); 1",
    "backoff": "wait = 1e-6; part = random.random(); wait *= part; time.sleep(wait); 1",
    "helper_pause": "time.sleep(jitter()); 1",
    "unused_seed": "from sklearn.svm import SVC; SVC().fit([[0], [1]], [0, 1]).n_iter_",
    "fixed_order": "from sklearn.linear_model import Lasso; Lasso().fit([[0], [1]], [0, 1]).n_iter_",
    "fixed_by_comparison": "from sklearn import linear_model as m; m.MultiTaskLasso().fit(np.eye(2), np.eye(2)).n_iter_",
    "fixed_by_position": "from sklearn import linear_model as m; m.Lasso(precompute=True).fit(np.eye(2), [0, 1]).n_iter_",
    "given_start": "from scipy.sparse.linalg import eigsh; eigsh(np.diag(np.arange(1.0, 40)), 1, v0=np.ones(39))",
    "fixed_by_keyword": "from sklearn.covariance import graphical_lasso; graphical_lasso(np.eye(3) + 0.5, 0.1)",
    "jitter": "import email.utils; bool(email.utils.make_msgid(domain='a'))",
    "request_id": "len(uuid.uuid4().hex)",
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*cache")
def test_effects_and_unseeded_draws_are_repeated_but_pauses_and_seeded_draws_are_not(book, cluster):
    Path("data/sales.txt").write_text("0")
    for calls in (REPEATED | STORED, REPEATED):
        results(cluster, flow_of(book, REPEATED | STORED))
        assert book.calls() == sorted(calls)


def test_chunks_that_return_nothing_run_every_time(book, cluster):
    for _ in range(2):
        cluster.map(book.restart("")["called"], ["a", "b"], chunksize=2).wait(SOON)
        assert book.calls() == ["a", "b"]


@pytest.mark.filterwarnings("ignore:.*cache")
def test_a_numpy_that_does_not_report_its_draws_costs_no_right_answer(book, monkeypatch):
    def refuse(_):
        raise TypeError("not a BitGenerator")

    monkeypatch.setattr(np.random, "set_bit_generator", refuse)
    with book.cluster() as cluster:
        assert randomness.Router.is_refused
        assert len({cluster.submit(lambda: np.random.rand()).result() for _ in range(2)}) == 2
        with pytest.warns(UserWarning, match="other tasks may seed"):
            cluster.submit(lambda: (np.random.seed(1), np.random.rand())).result()


def test_patches_change_no_behaviour_and_end_with_the_last_cache(book):
    def behaviour():
        functions = (open, os.listdir, glob.iglob, sqlite3.connect, originals[0])
        assert pickle.loads(pickle.dumps(functions)) == functions
        return code_digest(functions), inspect.signature(glob.iglob), os.stat in os.supports_fd

    def current():
        return [builtins.open, os.stat, glob.iglob.__code__, sqlite3.dbapi2.connect, *sys.meta_path]

    book.cluster().close()
    originals = current()
    before = behaviour()
    np.random.seed(1)
    drawn = [np.random.randn()]
    with book.cluster():
        book.cluster().close()
        assert builtins.open is not originals[0]
        assert behaviour() == before
        drawn += [np.random.randn(), np.random.randn()]
    assert list(map(id, current())) == list(map(id, originals))
    assert [*drawn, np.random.randn()] == list(np.random.RandomState(1).randn(4))


# --- against computing again ------------------------------------------------------------------------------------

FILES = ["in/a.txt", "in/b.txt", "in/c.dat", "in/sub/d.txt"]
STEPS = [
    "read({file!r})",
    "read('in/' + read({file!r}) + '.txt')",
    "os.path.exists({file!r})",
    "os.path.isfile({file!r}) and os.path.getsize({file!r})",
    "os.path.isdir('in') and sorted(os.listdir('in'))",
    "[read(each) for each in sorted(glob.glob('in/*.txt'))]",
    "sorted(map(str, Path('in').rglob('*.txt')))",
    "write('out/{at}', read({file!r}))",
    "read(str(before)[:9])",
    "[before, read({file!r})]",
]
PROGRAM = """
import glob, os
from pathlib import Path
def read(path):
    try: return Path(path).read_text()
    except OSError: return "none"
def write(path, text):
    os.makedirs("out", exist_ok=True); Path(path).write_text(text); return path
"""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_cache_agrees_with_computing_again_under_random_edits_of_code_files_and_folders(
    book, cluster, seed
):
    rng, count = random.Random(seed), 8

    def step(at):
        return f"def t{at}(before): called({at}); return " + rng.choice(STEPS).format(
            file=rng.choice(FILES), at=at
        )

    def outputs():
        return {path: path.read_text() for path in Path("out").glob("*")}

    steps = list(map(step, range(count)))
    for _ in range(30):
        at = rng.randrange(count)
        path = Path(rng.choice([*FILES, *sorted(outputs())]))
        match rng.choice(["code", "write", "write", "write", "delete", "rename", "folder"]):
            case "code":
                steps[at] = step(at)
            case "write":
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(rng.choice(["a", "b", "sub/d"]))
            case "delete":
                path.unlink(missing_ok=True)
            case "rename" if path.exists():
                path.replace(path.with_name("b.txt"))
            case "folder" if path.exists():
                shutil.rmtree(path.parent)
        names, flow, handle, value = book.restart(PROGRAM + "\n".join(steps)), af.Workflow(), None, None
        for at in range(count):
            handle = flow.add(names[f"t{at}"], handle)
        got, written = results(cluster, flow), outputs()
        assert got == {task: (value := names[task](value)) for task in got}
        assert outputs() == written
        assert reasons(cluster, flow) == {}


def test_the_warning_about_a_random_result_gives_its_remedy_once(tmp_path):
    def draw():
        return np.random.default_rng().random()

    with (
        af.Cluster(masters=1, cache=tmp_path / "cache") as cluster,
        pytest.warns(Warning, match="is not stored") as caught,
    ):
        cluster.submit(draw).result(timeout=SOON)
    assert str(caught[0].message).count('ignore="random"') == 1
