"""What a module sets up on first use gets no warning, and does not keep results from the cache."""

import os
import subprocess
import sys
import textwrap

import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.cache.set_up_state import MEMO_FILES

GET = "def get():\n global {0}\n if {0} is None: {0} = load()\n return {0}"

SET_UPS = {
    "private": "_model = None\n" + GET.format("_model"),
    "public": "model = None\n" + GET.format("model"),
    "unset": "def get():\n global model\n try: model\n except NameError: model = load()\n return model",
    "two functions": "model = None\ndef init(name):\n global model\n model = load()\n"
    "def get():\n if model is None: init('a')\n return model",
    "a flag": "_done, _model = False, {}\ndef get():\n global _done\n if not _done:\n  _model.update(load())\n"
    "  _done = True\n return _model",
    "a memo": "_models = {}\ndef get(name='a'):\n if name not in _models: _models[name] = load()\n return _models[name]",
    "a counter": "_model, _calls = None, 0\ndef get():\n global _model, _calls\n _calls += 1\n"
    " if _model is None: _model = load()\n return _model",
    "in two steps": "_model = None\ndef get(device='cpu'):\n global _model\n if _model is None:\n  _model = {'new': 1}\n"
    "  _model.update(load())\n return _model",
    "a sentinel": "_model = UNSET = object()\ndef get():\n global _model\n if _model is UNSET: _model = load()\n return _model",
    "a placeholder": "_s = {'it': None}\ndef get():\n if _s['it'] is None: _s['it'] = load()\n return _s['it']",
    "a class": "class A:\n _it = None\n @classmethod\n def get(cls):\n  if cls._it is None: cls._it = load()\n"
    "  return cls._it\ndef get(): return A.get()",
}
LOADS = "import os, threading\nFACTOR = 1\ndef load(): return {'weight': 3 * FACTOR}\n"
USE = "\ndef use(n): return get()['weight'] * n"


@pytest.fixture(scope="module", params=["threads", "processes"])
def cached(request, folder, tmp_path_factory):
    cache = tmp_path_factory.mktemp("cache")
    with af.Cluster(masters=1, executor=request.param, max_workers=1, cache=cache) as cluster:
        cluster.submit(int).wait()
        yield cluster


@pytest.fixture
def cluster(cached):
    cached.cache.clear()
    return cached


def outcome(project, cluster, items=range(4)):
    """Return the results of a map, how many came from the cache, and the warnings."""
    with project.warnings() as texts:
        run = cluster.map(project.get("config.use"), items)
        results = run.result(timeout=SOON)
    return results, run.frames.tasks().cached.sum(), texts


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_trial", [False, True], ids=["fresh", "after a trial call"])
@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_the_results_are_stored_and_found_again(project, cluster, source, has_trial):
    project.write(config=LOADS + source + USE)
    if has_trial:
        project.run("config.use(1)")
    assert outcome(project, cluster) == ([0, 3, 6, 9], 0, [])
    assert outcome(project, cluster, range(6)) == ([0, 3, 6, 9, 12, 15], 4, [])
    assert outcome(project, cluster, range(6))[1] == 6


def test_a_new_program_finds_the_results(project, cluster):
    project.write(config=LOADS + SET_UPS["private"] + USE)
    outcome(project, cluster)
    assert outcome(project.restarted(), cluster) == ([0, 3, 6, 9], 4, [])


def test_a_client_that_cannot_be_compared_is_no_obstacle(project, cluster):
    loads = "import sqlite3\ndef load(): return {'weight': 3, 'rows': (n for n in [1])}\n"
    project.write(config=loads + SET_UPS["private"] + USE)
    assert [outcome(project, cluster)[1:] for _ in range(2)] == [(0, []), (4, [])]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_every_result_depends_on_the_file_of_the_model(project, cluster, source, tmp_path):
    (file := tmp_path / "weight").write_text("3")
    loads = f"def load():\n with open({str(tmp_path)!r} + '/wei' + 'ght'[:9]) as file: return {{'weight': int(file.read())}}\n"
    project.write(config=loads + source + USE)
    assert outcome(project, cluster) == ([0, 3, 6, 9], 0, [])
    assert outcome(project, cluster)[1] == 4
    file.write_text("40")
    assert outcome(project, cluster)[1] == 0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_a_model_from_other_inputs_does_not_reach_a_new_program(project, cluster, source, monkeypatch):
    loads = "import os\ndef load(): return {'weight': int(os.environ['WEIGHT'])}\n"
    monkeypatch.setenv("WEIGHT", "3")
    project.write(config=loads + source + USE)
    outcome(project, cluster)
    monkeypatch.setenv("WEIGHT", "5")
    assert outcome(project, cluster)[0] == [0, 3, 6, 9]  # as in a loop
    assert outcome(project.restarted(), cluster)[:2] == ([0, 5, 10, 15], 0)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("statement", ["config.get()['weight'] = 5", "config._model = {'weight': 5}"])
def test_a_model_that_the_program_has_changed_is_not_taken_for_the_loaded_one(project, cluster, statement):
    project.write(config=LOADS + SET_UPS["private"] + USE)
    outcome(project, cluster)
    project.run(statement)
    results, hits, texts = outcome(project, cluster)
    assert hits == 0
    if results != [0, 5, 10, 15]:  # a process keeps its own model
        assert "`config._model` is set up differently" in texts[-1]
        assert outcome(project, cluster)[1] == 0


def test_a_public_variable_that_is_assigned_again_is_no_set_up(project, cluster):
    project.write(
        config="best = None\ndef use(n):\n global best\n if best is None or n > best: best = n\n return best"
    )
    _, _, texts = outcome(project, cluster, range(1, 200))
    assert any("what it keeps in `best`" in text for text in texts)
    assert cluster.cache.entries().empty


def test_an_edited_singleton_does_not_get_the_results_of_another(project, cluster):
    source = "_all = {}\ndef get():\n if int not in _all: _all[int] = load()\n return _all[int]"
    project.write(config=LOADS + source + USE).run("config.get()['weight'] = 5")
    results, _, _ = outcome(project, cluster)
    assert outcome(project, cluster)[1] == (4 if results == [0, 5, 10, 15] else 0)


def test_an_edit_of_a_client_that_cannot_be_compared_is_noticed(project, cluster):
    project.write(
        config="def load(): return {'weight': 3, 'rows': (n for n in [1])}\n" + SET_UPS["private"] + USE
    )
    outcome(project, cluster)
    project.run("config.get()['weight'] = 5")
    assert outcome(project, cluster)[1] == 0


@pytest.mark.ci_cases(1)
def test_a_result_depends_on_the_file_of_a_memos_entry_that_another_call_has_read(project, cluster, tmp_path):
    for key in range(40):
        (tmp_path / f"{key}.in").write_text("1")
    source = f"_read = {{}}\ndef use(n):\n if n // 2 not in _read:\n  with open(f'{tmp_path}/{{n // 2}}.in') as file:\n"
    project.write(config=source + "   _read[n // 2] = file.read()\n return _read[n // 2]")
    outcome(project, cluster, range(80))
    (tmp_path / "39.in").write_text("22")
    assert outcome(project.restarted(), cluster, range(80))[0][-2:] == ["22", "22"]


@pytest.mark.ci_cases(1)
def test_a_memo_of_very_many_files_stops_the_storing_and_says_so(project, cluster, tmp_path):
    source = f"_read = {{}}\ndef use(n):\n if n not in _read: _read[n] = os.path.exists(f'{tmp_path}/{{n}}')\n return _read[n]"
    project.write(config="import os\n" + source)
    _, _, [text] = outcome(project, cluster, range(MEMO_FILES + 5))
    assert "`config._read` from more than" in text


STATES = {
    "a set": "_seen = set()\ndef use(n):\n is_new = n not in _seen\n _seen.add(n)\n return is_new",
    "a number": "_next = 0\ndef use(n):\n global _next\n _next += 1\n return _next",
}


@pytest.mark.parametrize("source", STATES.values(), ids=STATES)
def test_no_result_is_stored_from_private_state_that_threads_keep_changing(project, tmp_path, source):
    project.write(config=source)
    with af.Cluster(masters=1, cache=tmp_path) as cluster:
        _, [warning] = project.map(cluster, "config.use", max_running=1)
        assert "changed after" not in warning
        assert cluster.cache.entries().empty


def test_a_model_that_the_program_switches_during_a_run_is_not_taken_for_set_up(project, tmp_path, gate):
    source = "_it = None\ndef switch(n):\n global _it\n _it = [n]\ndef use(_):\n if _it is None: switch(1)\n return _it[0]"
    project.write(config=source).run("config.switch(2)")
    with af.Cluster(masters=1, cache=tmp_path) as cluster, project.warnings() as texts:
        run = cluster.submit(project.get("config.use"), cluster.submit(gate.passed, cache=af.Option(False)))
        project.run("config.switch(10)")
        gate.open()
        assert run.result(timeout=SOON) == 10
    assert ["may be mixed" in text for text in texts] == [True]


def test_each_process_draws_other_numbers_from_a_generator_that_a_module_has_seeded(project):
    project.write(config="import random\n_rng = random.Random(1)\ndef use(_): return _rng.random()")
    with af.Cluster(masters=1) as cluster:
        drawn, warned = project.map(cluster, "config.use", range(20), executor="processes")
    assert (len(set(drawn)), warned) == (20, [])


# --- Arguments --------------------------------------------------------------------------------------------------

SIZES = "def load(size): return {'small': 2, 'large': 10}[size]\n_it, _all = None, {}\n"
FROM_ARGUMENTS = {
    "a getter": "def get(size):\n global _it\n if _it is None: _it = [load(size)]\n return _it\n"
    "def use(size): return get(size)[0]",
    "the task itself": "def use(size):\n global _it\n if _it is None: _it = [load(size)]\n return _it[0]",
    "through a local": "def use(size):\n global _it\n name = size.lower()\n if _it is None: _it = [load(name)]\n"
    " return _it[0]",
    "in a second step": "def use(size):\n global _it\n if _it is None:\n  _it = []\n  list.append(_it, load(size))\n"
    " return _it[0]",
    "after a loader": "def make():\n global _it\n _it = []\n"
    "def use(size):\n if _it is None:\n  make()\n  list.append(_it, load(size))\n return _it[0]",
    "two branches": "def use(size):\n global _it\n if size == 'small':\n  if _it is None: _it = [2]\n"
    " elif _it is None: _it = [10]\n return _it[0]",
    "two loaders": "def small():\n global _it\n if _it is None: _it = [2]\ndef large():\n global _it\n"
    " if _it is None: _it = [10]\ndef use(size):\n small() if size == 'small' else large()\n return _it[0]",
    "two constants": "def get(size):\n global _it\n if _it is None: _it = [load(size)]\n return _it\n"
    "def use(size): return (get('small') if size == 'small' else get('large'))[0]",
    "a memo with another key": "def use(size):\n if 'it' not in _all: _all['it'] = load(size)\n return _all['it']",
    "a memo with a part of the key": "def use(size): return _all.setdefault(len(size), load(size))",
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("source", FROM_ARGUMENTS.values(), ids=FROM_ARGUMENTS)
def test_what_the_arguments_of_the_first_call_have_set_up_does_not_reach_a_new_program(
    project, cluster, source
):
    project.write(config=SIZES + source)
    results, _, [warning] = outcome(project, cluster, ["small"])
    assert (results, "may depend on its arguments" in warning) == ([2], True)
    assert outcome(project, cluster, ["large"])[0] == [2]  # as in a loop
    assert outcome(project.restarted(), cluster, ["large"])[0] == [10]


WITHOUT_ARGUMENTS = {
    "the task itself": "def use(size):\n global _it\n if not size: return 0\n if _it is None: _it = [load('small')]\n"
    " return _it[0] * len(size)",
    "or": "def use(size):\n global _it\n _it = _it or [load('small')]\n return _it[0] * len(size)",
    "a loader in a branch": "def make():\n global _it\n _it = [2]\n"
    "def use(size):\n if _it is None: make()\n return _it[0] * len(size)",
    "a default": "def get(size='small'):\n global _it\n if _it is None: _it = [load(size)]\n return _it\n"
    "def use(size): return get()[0] * len(size)",
    "a global": "SIZE = 'small'\ndef get(size):\n global _it\n if _it is None: _it = [load(size)]\n return _it\n"
    "def use(size): return get(SIZE)[0] * len(size)",
    "a memo": "def use(size):\n if size not in _all: _all[size] = load(size)\n return _all[size]",
    "a memo of pairs": "def get(size, n):\n key = size, n\n if key in _all: return _all[key]\n value = load(size) * n\n"
    " _all[key] = value\n return value\ndef use(size): return get(size, len(size))",
    "a log": "def use(size):\n _all.setdefault(size, []).append(load(size))\n return 1",
}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("source", WITHOUT_ARGUMENTS.values(), ids=WITHOUT_ARGUMENTS)
def test_a_function_with_arguments_that_do_not_decide_its_set_up_stays_cached(project, cluster, source):
    project.write(config=SIZES + source)
    results, *first = outcome(project, cluster, ["small", "large"])
    assert first == [0, []]
    assert outcome(project.restarted(), cluster, ["large"]) == (results[1:], 1, [])


@pytest.mark.filterwarnings("ignore:.*is not stored")
@pytest.mark.parametrize("is_one_run", [True, False])
def test_two_functions_that_ask_one_loader_for_different_models_store_no_wrong_result(
    project, cluster, is_one_run
):
    getter = FROM_ARGUMENTS["a getter"].partition("def use")[0]
    project.write(
        config=f"{SIZES}{getter}def first(_): return get('small')[0]\ndef use(_): return get('large')[0]"
    )
    if is_one_run:
        flow = af.Workflow()
        flow.add(project.get("config.use"), 1, after=[flow.add(project.get("config.first"), 1)])
        assert cluster.submit(flow).result(timeout=SOON) == 2
        assert "use" not in set(cluster.cache.entries().function)
    else:
        project.map(cluster, "config.first")
        assert outcome(project, cluster, [1])[0] == [2]
    assert outcome(project.restarted(), cluster, [1])[0] == [10]


# --- The program ------------------------------------------------------------------------------------------------

PRICING = """
    import threading
    import agentflow as af
    _rates = None
    began, gate = threading.Event(), threading.Event()
    def rates():
        global _rates
        if _rates is None:
            _rates = {"fee": 2}
        return _rates
    def set_fee(fee):
        global _rates
        _rates = {"fee": fee}
    def reset():
        global _rates
        _rates = None
    @af.cache_key(ignore=["began", "gate"])
    def use(n):
        began.set()
        gate.wait(60)
        return rates()["fee"] * n
"""
ASSIGNMENTS = {
    "an attribute": "config._rates = {'fee': 10}",
    "a setter": "config.set_fee(10)",
    "an edit": "config.rates()['fee'] = 10",
    "a computed name": "setattr(config, '_RATES'.lower(), {'fee': 10})",
    "a function of the notebook": "raise_fee()",
    "a function of another module": "helpers.raise_fee()",
    "a method": "next(tuners).apply()",
    "a thread": "thread = config.threading.Thread(target=raise_fee); thread.start(); thread.join()",
}
RAISE_FEE = """import config
def raise_fee(): config._rates = {'fee': 10}
class Tuner:
    def apply(self): raise_fee()
tuners = iter([Tuner()])
"""
MAP = "run = cluster.map(config.use, [1]); config.began.wait(60)"
WAIT = "config.gate.set()\n{0}results = run.result()"
PROGRAMS = {
    "a cell": f"{MAP}\nSTATEMENT\n{WAIT.format('')}",
    "a function": f"def main():\n global results\n {MAP}\n STATEMENT\n {WAIT.format(' ')}\nmain()",
    "after a helper": f"def start():\n {MAP}\n return run\nrun = start()\nSTATEMENT\n{WAIT.format('')}",
    "a loop": f"for n in 0, 1:\n if n:\n  STATEMENT\n else:\n  {MAP}\n{WAIT.format('')}",
}


@pytest.fixture
def pricing(project, tmp_path):
    with af.Cluster(masters=1, cache=tmp_path) as project.names["cluster"]:
        yield project.write(config=PRICING, helpers=RAISE_FEE)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("program", "statement"),
    [*(("a cell", each) for each in ASSIGNMENTS), *((each, "an attribute") for each in list(PROGRAMS)[1:])],
)
def test_what_the_program_assigns_while_the_first_call_runs_is_not_taken_for_set_up(
    pricing, program, statement
):
    pricing.run(RAISE_FEE)
    with pricing.warnings() as texts:
        pricing.run(PROGRAMS[program].replace("STATEMENT", ASSIGNMENTS[statement]))
    assert (pricing.get("results"), pricing.get("cluster").cache.entries().empty) == ([10], True)
    assert ["`_rates` changed after the task was submitted" in text for text in texts] == [True]


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_reset_and_an_assignment_after_the_run_keep_the_results_stored(pricing, program):
    with pricing.warnings() as texts:
        pricing.run(PROGRAMS[program].replace("STATEMENT", "config.reset()") + "\nconfig.set_fee(10)")
    assert (pricing.get("results"), len(pricing.get("cluster").cache.entries()), texts) == ([2], 1, [])


def test_what_a_loop_does_before_and_after_each_run_keeps_the_results_stored(pricing):
    pricing.run("config.gate.set()")
    loop = "for n in 1, 2:\n config.reset()\n cluster.map(config.use, [n]).result()\n config.rates()"
    with pricing.warnings() as texts:
        pricing.run(loop)
    assert (len(pricing.get("cluster").cache.entries()), texts) == (2, [])


@pytest.mark.filterwarnings("ignore:.*changed after the task was submitted")
def test_an_assignment_in_the_next_round_of_a_loop_is_not_taken_for_set_up(pricing):
    loop = """
        runs = []
        for rates, use, then in (None, config.use, int), ({'fee': 10}, abs, config.gate.set):
            config._rates = rates
            runs.append(cluster.map(use, [1]))
            config.began.wait(60)
            then()
            results = [run.result() for run in runs[: 2 * (len(runs) - 1)]]
    """
    pricing.run(loop)
    assert pricing.get("results") == [[10], [1]]
    assert "use" not in set(pricing.get("cluster").cache.entries().function)


LATER_CELL = """
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
for cell in {cells!r}:
    shell.run_cell(cell, store_history=True).raise_error()
"""


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize(
    ("cell", "stored"), [("raise_fee()", 0), ("%time config._rates = dict(fee=3)", 0), ("1", 1)]
)
def test_an_assignment_in_a_later_cell_is_not_taken_for_set_up(tmp_path, cell, stored):
    (tmp_path / "config.py").write_text(textwrap.dedent(PRICING))
    start = f"import agentflow as af\n{RAISE_FEE}\ncluster = af.Cluster(masters=1, cache='cache')"
    cells = [start, MAP, cell, WAIT.format(""), "print(len(cluster.cache.entries()))"]
    variables = os.environ | {"IPYTHONDIR": str(tmp_path)}
    command = [sys.executable, "-c", LATER_CELL.format(cells=cells)]
    assert subprocess.check_output(command, cwd=tmp_path, env=variables, text=True).split()[-1] == str(stored)
