"""Calls in processes see the variables of the user's modules as a loop does."""

import random
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest
from own_modules import RELOADED, check_reloading
from polling import SOON

import agentflow as af
from agentflow.execution.module_variables import comparing, offering

LOAD = "def load(rate):\n global RATE\n RATE = rate\n"
CLASS = "class Settings:\n rate = 2\n def get(self): return self.rate\n"

# The module, the expression that the function returns, and the statement that gives it `value`.
CHANGES = {
    "assigned": ("RATE = 2", "config.RATE", "config.RATE = value"),
    "by a function": ("RATE = 2\n" + LOAD, "config.RATE", "config.load(value)"),
    "unset at first": (LOAD, "config.RATE", "config.load(value)"),
    "private": ("_rate = None\ndef get(): return _rate", "config.get()", "config._rate = value"),
    "an entry": ("S = {'a': {'rate': 2}}", "config.S['a']['rate']", "config.S['a']['rate'] = value"),
    "an appended item": ("S = []", "sum(config.S)", "config.S.append(value)"),
    "an attribute": (CLASS + "S = Settings()", "config.S.get()", "config.S.rate = value"),
    "of a class": (CLASS, "config.Settings().get()", "config.Settings.rate = value"),
    "a method": (CLASS, "config.Settings().get()", "config.Settings.get = lambda self: value"),
    "a function": ("def get(): return 2", "config.get()", "config.get = lambda: value"),
    "a default": ("S = [2]\ndef get(s=S): return s[0]", "config.get()", "config.S[0] = value"),
    "a closure": (
        "def make(n): return lambda: n\nget = make(2)",
        "config.get()",
        "config.get = config.make(value)",
    ),
    "by name": ("RATE = 2", "getattr(config, 'RA' + 'te'.upper())", "vars(config).update(RATE=value)"),
    "through globals()": (
        "RATE = 2\ndef get(name): return globals()[name]",
        "config.get('RA' + 'TE'[:9])",
        "config.RATE = value",
    ),
    "through vars()": (
        "class C: A = 2",
        "sum(v for k, v in vars(config.C).items() if k.isupper())",
        "config.C.A = value",
    ),
    "by a class method": (
        "class C:\n _s = {}\n @classmethod\n def load(cls, n): cls._s.update(n=n)\n @classmethod\n def get(cls): return cls._s['n']",
        "config.C.get()",
        "config.C.load(value)",
    ),
    "behind singledispatch": (
        "import functools\nRATE = 2\n@functools.singledispatch\ndef get(_): pass\n@get.register\ndef _(n: int): return RATE",
        "config.get(1)",
        "config.RATE = value",
    ),
    "behind a table": ("RATE = 2\nT = {'a': lambda: RATE}", "config.T['a']()", "config.RATE = value"),
    "behind an object": (
        "RATE = 2\nclass A:\n def get(self): return RATE\nT = [A()]",
        "config.T[0].get()",
        "config.RATE = value",
    ),
    "one cell of an array": (
        "import numpy\nA = numpy.zeros(200_000)",
        "config.A[123_456]",
        "config.A[123_456] = value",
    ),
    "beside a sentinel": (
        "NONE = object()\nS = {'limit': NONE, 'rate': 2}",
        "config.S['limit'] is config.NONE, config.S['rate']",
        "config.S['rate'] = value",
    ),
    "a default that is applied on first use": (
        "_s = None\ndef load(s):\n global _s\n _s = s\n return _s\ndef get():\n if _s is None: load([2])\n return _s",
        "config.get()",
        "config.load([value])",
    ),
    "a public number with such a default": (
        "RATE = None\ndef get():\n global RATE\n if RATE is None: RATE = 2\n return RATE",
        "config.get()",
        "config.RATE = value",
    ),
    "with its flag": (
        "_s, _done = {}, False\ndef load(n):\n global _done\n _s.update(n=n)\n _done = True\n"
        "def get():\n if not _done: load(2)\n return _s['n']",
        "config.get()",
        "config.load(value)",
    ),
    "settings that the calls write too": (
        "_s = {'rate': 2}\ndef get():\n _s['last'] = 1\n return _s['rate']",
        "config.get()",
        "config._s['rate'] = value",
    ),
    "behind a memoized function": (
        "import functools\nRATE = 2\n@functools.cache\ndef get(): return RATE",
        "config.get()",
        "config.RATE = value; config.get.cache_clear()",
    ),
    "behind a model": (
        "RATE, _model = 2, None\ndef get():\n global _model\n if _model is None: _model = [RATE]\n return _model",
        "config.get()",
        "config.RATE, config._model = value, None",
    ),
    "behind a loader": (
        "import agentflow\nRATE = 2\n@agentflow.once_per_process\ndef get(): return RATE",
        "config.get()",
        "config.RATE = value",
    ),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("function", ["helpers.use", "use"])
@pytest.mark.parametrize(("module", "expression", "statement"), CHANGES.values(), ids=CHANGES)
def test_each_change_of_the_program_arrives(project, cluster, module, expression, statement, function):
    use = f"def use(_): return {expression}"
    project.write(config=module, helpers=f"import config\n{use}").run(use)
    for value in (10, 20, 2):
        project.run(f"value = {value}\n{statement}")
        assert project.map(cluster, function) == ([project.get(function)(0)] * 3, [])


def test_a_name_that_was_imported_from_the_module_follows_as_in_a_loop(project, cluster):
    project.write(
        config="RATE, S = 2, [2]", helpers="from config import RATE, S\ndef use(_): return RATE, S[0]"
    )
    project.run("config.RATE = config.S[0] = 10")
    assert project.map(cluster, "helpers.use", [0]) == ([(2, 10)], [])


def test_a_module_arrives_as_an_argument_and_through_an_import_in_the_function(project, cluster):
    project.write(config="RATE = 2", helpers="def use(_):\n from config import RATE\n return RATE")
    project.run("config.RATE = 10")
    assert project.map(cluster, "helpers.use", [0]) == ([10], [])
    project.run("config.RATE = 20")
    assert project.map(cluster, "lambda module: module.RATE", [project.get("config")]) == ([20], [])


def test_a_method_of_an_earlier_result_sees_the_change(project, cluster):
    project.write(config="RATE = 2\nclass A:\n def get(self): return RATE")
    made = cluster.submit(project.get("config.A")).wait(SOON)
    project.run("config.RATE = 10")
    assert cluster.submit(project.get("lambda a: a.get()"), made).result(timeout=SOON) == 10


def test_a_deleted_variable_and_a_restored_function_follow(project, cluster):
    project.write(config="RATE = 2\ndef get(): return 'real'")
    project.run(
        "def use(_):\n try: return config.RATE, config.get()\n except AttributeError: return config.get()"
    )
    project.run("real, config.get = config.get, lambda: 'fake'\ndel config.RATE")
    assert project.map(cluster, "use", [0]) == (["fake"], [])
    project.run("config.get, config.RATE = real, 2")
    assert project.map(cluster, "use", [0]) == ([(2, "real")], [])


def test_runs_that_wait_together_each_have_the_values_of_their_submission(project, cluster):
    project.write(config="RATE = 0\ndef use(_): return RATE")
    runs = []
    for rate in range(8):
        project.run(f"config.RATE = {rate}")
        runs.append(cluster.map(project.get("config.use"), range(50)))
    assert [set(run.result(timeout=SOON)) for run in runs] == [{rate} for rate in range(8)]


def test_a_retry_has_the_corrected_value(project, cluster):
    project.write(config="RATE = 0\ndef use(n): return n / RATE")
    run = cluster.map(project.get("config.use"), [2, 4]).wait(SOON)
    project.run("config.RATE = 2")
    assert run.retry().result(timeout=SOON) == [1, 2]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(4))
def test_any_order_of_changes_and_maps_gives_the_answers_of_a_loop(project, cluster, seed):
    rng = random.Random(seed)
    project.write(
        config=f"RATE, S = 2, {{'a': 1}}\n{CLASS}{LOAD}def first(_): return RATE, S\n",
        helpers="import config\nfrom config import S\ndef second(_): return S, config.Settings.rate, config.RATE",
    )
    statements = [
        "config.load({})",
        "config.S['a'] = {}",
        "config.S = {{'a': {}}}",
        "config.Settings.rate = {}",
    ]
    for _ in range(25):
        for statement in rng.sample(statements, rng.randrange(3)):
            project.run(statement.format(rng.randrange(1, 4)))
        function = rng.choice(["config.first", "helpers.second"])
        assert project.map(cluster, function, [0]) == ([project.get(function)(0)], [])


# --- What is not sent -------------------------------------------------------------------------------------------

SET_UPS = {
    "a flag": "import threading\n_done, outside = False, threading.main_thread\ndef get():\n global _done\n"
    " if not _done: outside().pid, _done = os.getpid(), True\n return outside().pid",
    "a private model": "_model = None\ndef get():\n global _model\n if _model is None: _model = [os.getpid()]\n"
    " return _model[0]",
    "a public model": "model = None\ndef get():\n global model\n if model is None: model = [os.getpid()]\n"
    " return model[0]",
    "an unset model": "def get():\n global model\n try: model\n except NameError: model = [os.getpid()]\n"
    " return model[0]",
    "a connection": "import threading\n_it = None\ndef connect(url):\n global _it\n _it = os.getpid(), threading.Lock()\n"
    "def get():\n if _it is None: connect('db')\n return _it[0]",
    "a memo": "_memo = {}\ndef get(): return _memo.setdefault('pid', os.getpid())",
    "an attribute of a class": "class A:\n _it = None\n @classmethod\n def get(cls):\n"
    "  if cls._it is None: cls._it = [os.getpid()]\n  return cls._it[0]\nget = A.get",
    "a flag that starts true": "_first, _it = True, None\ndef get():\n global _first, _it\n"
    " if _first: _first, _it = False, [os.getpid()]\n return _it[0]",
    "a name beside its model": "name = it = None\ndef get():\n global name, it\n"
    " if name != 'a': name, it = 'a', [os.getpid()]\n return it[0]",
    "a table of flags": "import threading\n_state = {'ready': False}\ndef get():\n"
    " if not _state['ready']: threading.main_thread().pid2, _state['ready'] = os.getpid(), True\n"
    " return threading.main_thread().pid2",
    "an attribute of an object": "class A:\n it = None\n def get(self):\n  if self.it is None: self.it = os.getpid() + 0.5\n"
    "  return int(self.it)\n_a = A()\ndef get(): return _a.get()",
    "a model with times": "import time, uuid\n_it = None\ndef get():\n global _it\n"
    " if _it is None: _it = {'pid': os.getpid(), 'at': time.time(), 'id': uuid.uuid4().hex}\n return _it['pid']",
    "the process's id": "PID = os.getpid()\ndef get(): return PID",
    "a file named after it": "NAME = f'out-{os.getpid()}.txt'\ndef get(): return int(NAME[4:-4])",
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_a_process_sets_itself_up_although_the_program_has_made_a_trial_call(project, cluster, source):
    project.write(config=f"import os\n{source}\ndef use(_): return get() == os.getpid()")
    assert project.get("config.use(0)")
    for _ in range(2):
        assert project.map(cluster, "config.use") == ([True] * 3, [])


def test_a_model_is_loaded_again_only_for_a_change_of_what_it_is_made_from(project, cluster):
    source = """
        import uuid
        RATE, PATH, _model = 1, "a", None
        def model():
            global _model
            if _model is None:
                _model = PATH, uuid.uuid4()
            return _model
        def use(_): return RATE, *model()
    """
    project.write(config=source)
    [(_, _, first)], _ = project.map(cluster, "config.use", [0])
    project.run("config.RATE = 2")
    assert project.map(cluster, "config.use", [0]) == ([(2, "a", first)], [])


def test_functions_that_fill_one_memo_from_different_inputs_keep_each_others_entries(project, cluster):
    source = "A, B, _memo = 1, 2, {}\ndef a(_): return _memo.setdefault('a', A)\n"
    project.write(config=source + "def b(_): return _memo.setdefault('b', B) and sorted(_memo)")
    project.map(cluster, "config.a")
    assert project.map(cluster, "config.b", [0]) == ([["a", "b"]], [])


def test_what_a_call_assigns_stays_until_the_program_changes_that_variable(project, cluster):
    project.write(config=f"RATE, FEE = 2, 0\n{LOAD}def use(_): return RATE, FEE")
    project.map(cluster, "config.load", [5])
    project.run("config.FEE = 1")
    assert project.map(cluster, "config.use", [0]) == ([(5, 1)], [])
    project.run("config.RATE = 3")
    assert project.map(cluster, "config.use", [0]) == ([(3, 1)], [])


UNTOUCHED = {
    "a connection": "import sqlite3\nthing = holder = sqlite3.connect(':memory:')",
    "a limiter": "import threading, time\nclass A:\n def __init__(self): self.lock, self.at = threading.Lock(), time.time()\n"
    "thing = A()",
    "a generator": "import random\nthing = random.Random()",
    "NumPy's generator": "import numpy\nthing = {'rng': numpy.random.default_rng()}",
    "a seed from the clock": "import numpy, time\nthing = numpy.random.default_rng(time.time_ns())",
    "a seed from the process id": "import numpy, os\nthing = [numpy.random.default_rng(os.getpid())]",
    "an object with a timestamp": "import time\nclass A: pass\nthing = A()\nthing.created = time.time()",
    "the environment": "from os import environ as thing",
    "a stream": "from sys import stdout as thing",
    "a set within an object": "class A: pass\nthing = A()\nthing.words = set(map(str, range(50)))",
    "a UUID": "import uuid\nthing = f'part-{uuid.uuid4()}.txt'",
    "a part of a UUID": "import uuid\nthing = uuid.uuid4().hex[:8]",
    "a token": "from secrets import token_hex\nthing: str = f'job-{token_hex(4)}'",
    "a decorator's object": "import functools, time\nclass A:\n def __init__(self, fn):\n  functools.update_wrapper(self, fn)\n"
    "  self.at = time.time()\n def __call__(self): pass\n@A\ndef thing(): pass",
    "a logger": "import logging\nthing = logging.getLogger(__name__)",
    "a table of lambdas": "thing = {'a': lambda: thing}",
    "a temporary folder": "import os, tempfile\nholder = tempfile.TemporaryDirectory()\nholder.close = holder.cleanup\nthing = os.path.join(holder.name, 'a')",
    "a TemporaryDirectory": "import tempfile, types\nthing = tempfile.TemporaryDirectory()\n"
    "holder = types.SimpleNamespace(close=thing.cleanup)",
    "a process id in a dict": "import os\nthing = {'rate': 2, 'scratch': f'work-{os.getpid()}.txt'}",
    "through another variable": "import os, tempfile\nholder = tempfile.TemporaryDirectory()\nholder.close = holder.cleanup\n"
    "def path(name): return os.path.join(holder.name, name)\nif holder: thing = path('a')",
    "under another name": "from uuid import uuid4 as new_id\nthing = new_id()",
    "a field of a dataclass": "import dataclasses, uuid\n@dataclasses.dataclass\nclass A:\n"
    " id: object = dataclasses.field(default_factory=uuid.uuid4)\nthing = A()",
    "a large array": "import numpy\nthing = numpy.arange(100_000)",
    "a number among the attributes": "class A: ...\nthing = A()\nvars(thing)[404] = 'missing'",
    "after a failed import": "try:\n from ..other import thing\nexcept ImportError:\n thing = 1",
}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("source", UNTOUCHED.values(), ids=UNTOUCHED)
def test_a_process_keeps_its_own_value_of_what_the_program_has_not_touched(project, cluster, source):
    own = "import sys\nsys.modules[__name__ + '.own'] = thing\n"
    use = "def use(_): return thing is sys.modules.pop(__name__ + '.own')"
    project.write(config=f"{source}\n{own}{use}")
    assert project.map(cluster, "config.use", [0]) == ([True], [])
    assert project.get("config.use(0)")
    project.run("getattr(getattr(config, 'holder', None), 'close', int)()")


def test_a_name_that_the_program_has_chosen_replaces_a_random_one(project, cluster):
    source = "import secrets\nPREFIX = secrets.token_hex(4)\nCOMMIT = 'c3ecd5c6'\n"
    project.write(config=source + "def use(_): return PREFIX, COMMIT")
    project.run("config.PREFIX, config.COMMIT = 'test', '8bc08191'")
    assert project.map(cluster, "config.use", [0]) == ([("test", "8bc08191")], [])


ASSIGNED = {
    "a UUID": ("thing = '9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d'", "config.thing = str(uuid.uuid4())"),
    "a UUID for a new one": ("import uuid\nthing = uuid.uuid4()", "config.thing = uuid.uuid4()"),
    "a time": ("import time\nthing = time.time()", "config.thing = time.time()"),
    "a time in an object": (
        "import types, time\nthing = types.SimpleNamespace(since=time.time() // 1000 * 1000)",
        "settings = config.thing; config.thing.since = time.time()",
    ),
    "through another name of the module": (
        "import uuid\nthing = uuid.uuid4()",
        "def main():\n import config as c\n c.thing = uuid.uuid4()\nmain()",
    ),
    "through a parameter": (
        "import types, time\nthing = types.SimpleNamespace(since=time.time())",
        "def stamp(settings): settings.since = time.time()\nstamp(config.thing)",
    ),
    "a temporary folder": (
        "import tempfile\nthing = tempfile.gettempdir() + '/tmp12345678'",
        "holder = tempfile.TemporaryDirectory(); config.thing = holder.name; holder.cleanup()",
    ),
    "a setting beside a process id": (
        "import os\nthing = {'mode': 'test', 'pid': os.getpid()}",
        "(lambda settings: settings.update({'MODE'.lower(): 'prod'}))(config.thing)",
    ),
    "a seed from the clock": (
        "import numpy\nthing = numpy.random.default_rng()\ndef show(): return thing.bit_generator.seed_seq.entropy",
        "config.thing = config.numpy.random.default_rng(int(time.time()))",
    ),
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("source", "statement"), ASSIGNED.values(), ids=ASSIGNED)
def test_no_value_is_kept_back_for_how_it_looks(project, cluster, source, statement):
    project.write(config=f"def show(): return thing\n{source}\ndef use(_): return show()")
    project.run(f"import tempfile, time, uuid\n{statement}")
    assert project.map(cluster, "config.use", [0]) == ([project.get("config.use(0)")], [])


@pytest.mark.parametrize(
    "statement",
    ["report = {}; report['token'] = config.token", "parts = config.token.split(); parts.append(1)"],
)
def test_a_program_that_only_reads_a_random_name_leaves_each_process_its_own(project, cluster, statement):
    project.write(config="import os\ntoken = os.urandom(8).hex()\ndef use(_): return token").run(statement)
    assert project.map(cluster, "config.use", [0])[0] != [project.get("config.token")]


RETRAINED = """
    import os, pathlib
    _model, _is_loaded = None, False
    def model():
        global _model, _is_loaded
        if not _is_loaded:
            _model, _is_loaded = [int(pathlib.Path(FILE).read_text()), os.urandom(8)], True
        return _model
    def reload():
        global _model, _is_loaded
        _model = None
        _is_loaded = False
        return model()
    def use(_): return tuple(model())
"""


def test_a_model_that_the_program_has_loaded_again_is_loaded_again_in_a_process(project, cluster, tmp_path):
    project.write(config=RETRAINED.replace("FILE", repr(str(tmp_path / "weight"))))
    for weight in (1, 2):
        (tmp_path / "weight").write_text(str(weight))
        project.run("config.reload()")
        (first,), (second,) = (set(project.map(cluster, "config.use")[0]) for _ in range(2))
        assert (first[0], second) == (weight, first)


def test_a_name_from_another_modules_process_id_belongs_to_its_process(project, cluster):
    source = "import os\nfrom config import PID\nNAME = f'out-{PID}'\ndef use(_): return NAME == f'out-{os.getpid()}'"
    project.write(config="import os\nPID = os.getpid()", helpers=source)
    assert project.map(cluster, "helpers.use", [0]) == ([True], [])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", RELOADED)
def test_a_memo_that_the_program_has_cleared_is_loaded_again(project, cluster, kind, tmp_path):
    check_reloading(project, cluster, kind, tmp_path / "weight")


@pytest.mark.slow
@pytest.mark.smoke
def test_overlapping_runs_of_a_coroutine_each_have_the_values_of_their_submission(project):
    project.write(
        config="import asyncio\nMODEL = ''\nasync def ask(_):\n await asyncio.sleep(0.2)\n return MODEL"
    )
    with af.Cluster(masters=1, executor="processes", max_workers=2) as cluster:
        runs = {}
        for model in ("small", "large"):
            project.run(f"config.MODEL = {model!r}")
            runs[model] = cluster.map(project.get("config.ask"), range(10), max_running=50)
        assert {model: set(run.result(timeout=SOON)) for model, run in runs.items()} == {
            each: {each} for each in runs
        }


def test_a_generator_that_the_program_has_seeded_arrives(project, cluster):
    project.write(config="import numpy\nrng = numpy.random.default_rng()\ndef use(_): return rng.random()")
    project.run("config.rng = config.numpy.random.default_rng(1)")
    results, [warning] = project.map(cluster, "config.use", [0])
    assert results == [project.get("config.use(0)")]
    assert "draw the same numbers" in warning


UNSENDABLE = {
    "assigned": ("thing = None", "config.thing = threading.Lock()"),
    "edited": ("import threading\nthing = {'lock': threading.Lock(), 'rate': 2}", "config.thing['rate'] = 3"),
    "a float": (
        "import threading\nthing = {'lock': threading.Lock(), 'rate': 0.5}",
        "config.thing['rate'] = 0.2",
    ),
    "not loadable": (
        "thing = None",
        "class A:\n def __reduce__(self): return int, ('x',)\nconfig.thing = A()",
    ),
}


@pytest.mark.parametrize(("source", "statement"), UNSENDABLE.values(), ids=UNSENDABLE)
def test_what_cannot_be_sent_gets_one_warning_that_names_it(project, cluster, source, statement):
    project.write(config=f"{source}\nRATE = 2\ndef use(_): return thing and None or RATE")
    project.run(f"import threading\n{statement}\nconfig.RATE = 3")
    results, [warning] = project.map(cluster, "config.use", range(50))
    assert set(results) == {3}
    assert warning.startswith("`config.thing` has another value in your program")
    assert project.map(cluster, "config.use")[1] == []


SINGLETONS = {
    "a global": "_it = None\ndef get():\n global _it\n if _it is None: _it = A()\n return _it",
    "by __new__": "class B(A):\n _it = None\n def __new__(cls):\n  if cls._it is None: cls._it = A()\n  return cls._it\nget = B",
    "by a metaclass": "class M(type):\n _all = {}\n def __call__(cls):\n  if cls not in cls._all: cls._all[cls] = A()\n"
    "  return cls._all[cls]\nclass get(metaclass=M): pass",
    "by class": "_all = {}\ndef get():\n if A not in _all: _all[A] = A()\n return _all[A]",
}


@pytest.mark.parametrize("source", SINGLETONS.values(), ids=SINGLETONS)
def test_an_edit_of_what_the_calls_set_up_for_themselves_is_warned_of(project, cluster, source):
    project.write(
        config=f"class A:\n def __init__(self): self.rate = 2\n{source}\ndef use(_): return get().rate"
    )
    project.run("config.get()")
    assert project.map(cluster, "config.use") == ([2] * 3, [])
    project.run("config.get().rate = 10")
    _, [warning] = project.map(cluster, "config.use")
    assert "has another `rate` in your program" in warning


LAZY = "import sqlite3\n{0} = None\ndef connect(path=''):\n global {0}\n {0} = sqlite3.connect(path)\n"
DIFFERING = {
    "a list": (
        "WORDS = None\ndef use(_):\n global WORDS\n if WORDS is None: WORDS = ['the']",
        "config.WORDS = ['der']",
    ),
    "a private number": (
        "_n = None\ndef use(_):\n global _n\n if _n is None: _n = 0.1",
        "config._n = 0.1234567",
    ),
    "by a computed name": (
        "_s = None\ndef use(_):\n global _s\n if _s is None: _s = {'a': 1}",
        "vars(config).update({'_S'.lower(): {'b': 1}})",
    ),
    "an entry of a memo": ("_s = {}\ndef use(_): return _s.setdefault('rate', 2)", "config._s['rate'] = 3"),
    "a table": (
        "import numpy\n_a = None\ndef use(_):\n global _a\n if _a is None: _a = numpy.zeros(3)",
        "config._a = config.numpy.ones(3)",
    ),
    "a connection": (LAZY.format("_db") + "def use(_): _db or connect()", "config.connect(':memory:')"),
    "an assigned connection": (
        LAZY.format("_db") + "def use(_): _db or connect()",
        "config._db = config.sqlite3.connect('')",
    ),
    "a memoized object": (
        "import functools\n@functools.cache\ndef get(): return {'rate': 2}\ndef use(_): return get()['rate']",
        "config.get()['rate'] = 3",
    ),
    "a memoized set": (
        "import functools\n@functools.cache\ndef get(): return {'the'}\ndef use(_): return len(get())",
        "config.get().add('a')",
    ),
    "a loader's object": (
        "import agentflow\n@agentflow.once_per_process\ndef get(): return {'rate': 2}\ndef use(_): return get()['rate']",
        "config.get()['rate'] = 3",
    ),
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("source", "statement"), DIFFERING.values(), ids=DIFFERING)
def test_a_set_up_that_differs_from_the_programs_gets_one_warning_and_a_trial_call_none(
    project, cluster, source, statement
):
    project.write(config=source).run("config.use(0)")
    assert project.map(cluster, "config.use")[1] == []
    project.run(f"old = getattr(config, '_db', None)\n{statement}")
    _, [warning] = project.map(cluster, "config.use", range(50))
    assert "in your program than in a process" in warning
    assert project.map(cluster, "config.use")[1] == []
    project.run("old and (old.close(), config._db.close())")


def test_a_setting_that_is_deleted_again_gives_way_to_its_default(project, cluster):
    project.write(config="").run("def use(_): return getattr(config, 'FEE', 0)\nconfig.FEE = 4")
    assert project.map(cluster, "use", [0]) == ([4], [])
    project.run("del config.FEE")
    assert project.map(cluster, "use", [0]) == ([0], [])


def test_a_connection_that_the_program_has_replaced_is_warned_of(project, cluster):
    project.write(config="import sqlite3\ndb = sqlite3.connect(':memory:')\ndef use(_): db.cursor()")
    assert project.map(cluster, "config.use")[1] == []
    project.run("old, config.db = config.db, config.sqlite3.connect('')")
    assert "`config.db`" in project.map(cluster, "config.use")[1][0]
    project.run("old.close(); config.db.close()")


@pytest.mark.slow
def test_a_huge_value_is_sent_once_it_is_known_to_have_changed(project, cluster):
    project.write(config="import numpy\nA = None\ndef use(_): return A is None or len(A)")
    rows = int(comparing.COMPARED_BYTES / comparing._ARRAY_SHARE) + 1
    project.run(f"config.A = config.numpy.zeros({rows}, 'int8')")
    results, [warning] = project.map(cluster, "config.use", [0])
    assert (results, "too large" in warning) == ([True], True)
    project.run(f"config.A = config.numpy.zeros({rows + 1}, 'int8')")
    assert project.map(cluster, "config.use", [0]) == ([rows + 1], [])


def test_a_loop_of_submissions_does_not_compare_a_large_table_each_time_but_a_map_does(
    project, cluster, monkeypatch
):
    project.write(config="T = dict.fromkeys(range(100_000), 0)\ndef use(n): return T[n]")
    compared = []
    monkeypatch.setattr(offering, "TIME_SHARE", 1e-6)
    monkeypatch.setattr(
        offering,
        "fingerprint",
        lambda value, *rest: compared.append(type(value)) or comparing.fingerprint(value, *rest),
    )
    for n in range(20):
        cluster.submit(project.get("config.use"), n).wait(SOON)
    assert compared.count(dict) == offering.TRUSTED_AFTER + 1
    project.run("config.T[1] = 5")
    assert project.map(cluster, "config.use") == ([0, 5, 0], [])
    for n in range(6):  # it has changed once, so it is always compared
        project.run(f"config.T[1] = {n // 5}")
        assert cluster.submit(project.get("config.use"), 1).result(timeout=SOON) == n // 5


# --- Other clusters ---------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("initializer", ["lambda: config.load(100)", "set_up"])
def test_what_an_initializer_assigns_wins_and_the_initializer_sees_the_rest(project, initializer):
    project.write(config=f"RATE, FEE = 2, 0\n{LOAD}def use(_): return RATE, FEE")
    project.run("def set_up(): config.RATE = 99 + config.FEE\nconfig.RATE, config.FEE = 10, 1")
    with af.Cluster(
        masters=1, executor="processes", max_workers=1, initializer=project.get(initializer)
    ) as cluster:
        assert project.map(cluster, "config.use", [0]) == ([(100, 1)], [])
        project.run("config.RATE, config.FEE = 20, 2")
        assert project.map(cluster, "config.use", [0]) == ([(100, 2)], [])


@pytest.mark.slow
def test_the_values_reach_the_pool_of_a_call_and_the_users_own_pool(project):
    project.write(config="RATE = 2\ndef use(_): return RATE").run("config.RATE = 10")
    with af.Cluster(masters=1) as cluster:
        assert project.map(cluster, "config.use", executor="processes") == ([10] * 3, [])
    pool = ProcessPoolExecutor(1, get_context("spawn"))
    with pool, af.Cluster(masters=1, executor=pool) as cluster:
        assert project.map(cluster, "config.use") == ([10] * 3, [])


def test_an_initializer_that_the_program_has_called_too_gets_no_warning_and_wins_with_the_files_value(
    project,
):
    project.write(config="LOCK, JOBS = None, 1")
    project.run("import threading\ndef set_up(): config.LOCK, config.JOBS = threading.Lock(), 1\nset_up()")
    project.run("def use(_): return config.LOCK.locked(), config.JOBS")
    with af.Cluster(
        masters=1, executor="processes", max_workers=1, initializer=project.get("set_up")
    ) as cluster:
        for jobs in (1, 8):
            project.run(f"config.JOBS = {jobs}")
            assert project.map(cluster, "use", [0]) == ([(False, 1)], [])


def test_results_are_cached_by_the_values_of_their_submission(project, tmp_path):
    project.write(config="RATE = 2\ndef use(n): return n * RATE")
    with af.Cluster(masters=1, executor="processes", max_workers=1, cache=tmp_path) as cluster:
        for hits in (0, 3):
            runs = []
            with project.warnings() as texts:
                for rate in (10, 20, 2):
                    project.run(f"config.RATE = {rate}")
                    runs.append(cluster.map(project.get("config.use"), range(3)))
                assert [run.result(timeout=SOON)[1] for run in runs] == [10, 20, 2]
            assert ([run.frames.tasks().cached.sum() for run in runs], texts) == ([hits] * 3, [])
