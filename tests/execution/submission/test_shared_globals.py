"""Calls whose results depend on their timing get one warning, and correct programs get none."""

import linecache
import threading
import warnings

import numpy as np
import pytest
from polling import SOON

import agentflow as af


@pytest.fixture(autouse=True)
def no_earlier_cells(monkeypatch):
    """Keep the seeds in the cells of earlier tests from counting."""
    monkeypatch.setattr(linecache, "cache", {})


@pytest.fixture
def run_cell(monkeypatch):
    """Run code as a notebook does, and return the texts of its warnings."""

    def run(source, **settings):
        source = f"import random, threading, time, numpy as np, pandas as pd\n{source}"
        monkeypatch.setitem(linecache.cache, "program.py", (0, None, source.splitlines(True), "program.py"))
        with (
            warnings.catch_warnings(record=True) as caught,
            af.Cluster(**{"masters": 1, "workers": 1, "max_tasks": 2, **settings}) as cluster,
        ):
            warnings.simplefilter("always")
            names = {
                "af": af,
                "cluster": cluster,
                "SOON": SOON,
                "meeting": threading.Barrier(2, timeout=SOON),
            }
            exec(compile(source, "program.py", "exec"), {"__name__": "__main__", **names})
        return [str(each.message) for each in caught]

    return run


ASKING = """
PROMPT, table, memo, client, count = "first", pd.Series([1, 2]), {{0: 0}}, None, 0
def text(): return PROMPT + str(table.sum()) + str(memo.get(1))
log = []
@af.cache_key(ignore=["log", "meeting", "client", "count"])
def ask(at):
    global client, count
    client, count = client or [at], count + 1
    answer = text()
    log.append(at)
    if at == {held}:
        meeting.wait(), meeting.wait()
    return answer
runs = {submit}
meeting.wait()
{edit}
meeting.wait()
[run.result(timeout=SOON) for run in runs]
"""


def asking(edit, held=0, submit="[cluster.map(ask, range(4), max_running=1)]"):
    return ASKING.format(edit=edit, held=held, submit=submit)


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("PROMPT", asking("PROMPT = 'second'")),
        (
            "PROMPT",
            asking("PROMPT = ''", submit="[cluster.submit(ask, at, max_running=1) for at in range(4)]"),
        ),
        ("table", asking("table = table * 2")),
        ("text", asking("def text(): return ''")),
    ],
    ids=["map", "submits", "table", "helper"],
)
def test_a_global_that_is_assigned_while_calls_wait_is_named_once(run_cell, name, source):
    (text,) = run_cell(source)
    assert f"`{name}` was assigned" in text


def test_a_cell_that_assigns_equal_values_again_is_no_cause_for_a_warning(run_cell):
    edit = "PROMPT, table, memo, log = 'FIRST'.lower(), pd.Series([1, 2]), {}, [9]\n" + ASKING.splitlines()[2]
    assert run_cell(asking(edit)) == []


def test_a_global_may_be_assigned_once_the_last_call_has_begun_and_before_a_retry(run_cell):
    assert (
        run_cell(asking("PROMPT = 'second'", held=3) + "runs[0].retry(tasks='ask[0]'); runs[0].wait(SOON)")
        == []
    )


def test_the_cache_advises_an_argument_before_ignoring_the_variable(run_cell, tmp_path):
    texts = run_cell(asking("PROMPT = 'second'"), cache=tmp_path / "cache")
    (text,) = [each for each in texts if "ignore=" in each]
    assert text.index("mixed") < text.index("as an argument") < text.index("ignore=")


SWEEP = """
from sklearn.base import clone
from sklearn.linear_model import Ridge
X, y, lock = np.eye(3), [1, 2, 3], threading.Lock()
model, models = Ridge().fit(X, y), [Ridge() for _ in range(8)]
def evaluate(estimator, alpha): return estimator.set_params(alpha=alpha).fit(X, y).score(X, y)
def assigning(alpha):
    model.alpha = alpha
    return clone(model).alpha
def locked(alpha):
    with lock: return model.fit(X, y).score(X, y)
for _ in range(2):
    cluster.map({}, range(1, 9), {}).result(timeout=SOON)
"""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fn", "options", "count"),
    [
        ("lambda a: model.set_params(alpha=a).fit(X, y).score(X, y)", "retries=5", 1),
        ("lambda a: evaluate(model, a)", "retries=5", 1),
        ("lambda a: evaluate(model, a)", "max_running=1", 0),
        ("lambda a: evaluate(model, a)", "chunksize=8", 0),
        ("lambda a, model: evaluate(model, a)", "model=model", 0),
        ("lambda a: evaluate(clone(model), a)", "", 0),
        ("lambda a: evaluate(models[a - 1], a)", "", 0),
        ("lambda a: Ridge().fit(X, model.predict(X))", "", 0),
        ("locked", "", 0),
        ("assigning", "", 1),
    ],
)
def test_only_concurrent_fits_of_one_model_get_a_warning(run_cell, fn, options, count):
    pytest.importorskip("sklearn")
    assert ["model=model" in text for text in run_cell(SWEEP.format(fn, options))] == [True] * count


DRAWING = """
np.random.seed(17)
random.seed(17)
class Net:
    def reset(self): self.weight = np.random.rand()
    def predict(self, x): return x
net, rng, unseeded = Net(), np.random.default_rng(0), np.random.default_rng()
for _ in range(2):
    cluster.map({}, range(4), {}).result(timeout=SOON)
"""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fn", "options", "count"),
    [
        ("lambda x: np.random.rand()", "", 1),
        ("lambda x: random.random()", "", 1),
        ("lambda x: rng.random()", "task_seed=1", 1),
        ("lambda x: unseeded.random()", "", 0),
        ("lambda x: time.sleep(0 * rng.random())", "", 0),
        ("lambda x: net.reset()", "chunksize=2", 1),
        ("lambda x: pd.Series(range(9)).sample(3)", "", 1),
        ("lambda x: np.random.rand()", "task_seed=1", 0),
        ("lambda x: np.random.rand()", "max_running=1", 0),
        ("lambda x: np.random.seed(x) or np.random.rand()", "", 0),
        ("lambda x: np.random.default_rng(x).random()", "", 0),
        ("lambda x: np.random.rand() if x < 0 else x", "", 0),
        ("lambda x: time.sleep(0 * random.random())", "", 0),
        ("lambda x: time.sleep(0 * np.random.rand())", "", 0),
    ],
)
def test_only_concurrent_draws_from_the_seeded_generators_get_a_warning(run_cell, fn, options, count):
    assert ["task_seed=" in text for text in run_cell(DRAWING.format(fn, options))] == [True] * count


def test_each_function_that_draws_gets_its_own_warning(run_cell):
    source = (
        DRAWING.format("lambda x: net.reset()", "")
        + "def draw(x): return np.random.rand()\ncluster.map(draw, range(2)).wait(SOON)"
    )
    assert len(run_cell(source)) == 2


def test_a_program_that_has_not_seeded_may_draw(run_cell):
    np.random.set_bit_generator(np.random.MT19937())
    assert run_cell("cluster.map(lambda x: random.random() + np.random.rand(), range(4)).wait(SOON)") == []


def test_on_processes_a_draw_gets_the_warning_but_an_unused_method_does_not(run_cell):
    source = DRAWING.format("net.predict", "") + "cluster.map(lambda x: net.reset(), range(2)).wait(SOON)"
    of_write, of_draw = sorted(run_cell(source, executor="processes", max_tasks=1))
    assert "lambda() draw other numbers" in of_draw
    assert of_write.startswith("lambda writes to `net`")


SETTINGS = """
d, lock = {{"rate": 0, "n": 0, "model": None, 1: None, 2: None}}, threading.Lock()
def read(): return d["rate"]
def bump(counts, key): counts[key] += 1
def call(x):
    {}
def held(x):
    if x == 0:
        meeting.wait(), meeting.wait()
    return call(x)
def paired(x):
    return call(x), meeting.wait()
"""


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize(
    ("body", "edit", "count"),
    [
        ("return read()", "d['rate'] = 2", 1),
        ("return d.get('rate', 1)", "d.update(rate=2)", 1),
        ("return {**d}", "d['rate'] = 2", 1),
        ("return {**d}", "d['new'] = 2", 0),
        ("return read()", "d['n'] += 1", 0),
        ("return d.get(-x)", "d[2] = 2", 0),
    ],
)
def test_a_key_that_the_program_overwrites_gets_a_warning_if_waiting_calls_read_it(
    run_cell, body, edit, count
):
    program = f"run = cluster.map(held, range(4), max_running=1); meeting.wait(); {edit}; meeting.wait()"
    texts = run_cell(f"{SETTINGS.format(body)}{program}; run.result(timeout=SOON)")
    assert ["a key of `d` was assigned" in text for text in texts] == [True] * count


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("d['rate'] = x; return read()", 1),
        ("d['depth'] = x; return {**d}", 1),
        ("d.update(rate=x); return read()", 1),
        ("with lock: d['rate'] = x; return read()", 0),
        ("d['rate'] = [5]; return read()", 0),
        ("d['n'] = x; return read()", 0),
        ("d['n'] += 1; return d['n']", 0),
        ("d['n'] += abs(x); return d['n']", 0),
        ("d['n'] = d.get('n', 0) + 1", 0),
        ("bump(d, 'n')", 0),
        ("d[x] = x; return d[x]", 0),
        ("d[x % 3] = x; return len(d)", 0),
        ("if x > d['n']: d['n'] = x", 0),
        ("if d['model'] is None: d['model'] = [x]", 0),
    ],
)
def test_calls_that_overwrite_a_setting_get_a_warning_but_counters_and_memos_do_not(run_cell, body, count):
    texts = run_cell(
        SETTINGS.format(body) + "cluster.map(paired, range(8), max_running=2).result(timeout=SOON)"
    )
    assert ["overwrite a key of the same `d`" in text for text in texts] == [True] * count
