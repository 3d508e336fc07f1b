"""Calls of `executor="auto"` that fall back to threads see what the initializer has set up, or get one warning."""

import contextlib
import threading
import warnings

import pytest
from cached import observing
from polling import SOON

import agentflow as af
from agentflow.execution.cache.unchanged import ComputedAgain
from agentflow.task_output.task_warnings import SetUpWarning

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("two_cores")]

CONVERT = "\nimport threading\ndef convert(n): return rate(), n == 1 and threading.Lock()"
"""No process can return the result of item 1."""

EDITED = "settings = {'rate': 1}\ndef set_up(): settings['rate'] = 100\ndef rate(): return settings['rate']"
LACKING = {
    "settings": EDITED,
    "RATE": "RATE = 1\ndef set_up():\n global RATE\n RATE = 100\ndef rate(): return RATE",
    "by_name": "by_name = 1\ndef set_up(): globals().update(by_name=100)\ndef rate(): return by_name",
    "Model.rate": "class Model: rate = 1\ndef set_up(): Model.rate = 100\ndef rate(): return Model.rate",
    "long": "long = [[1] for _ in range(50_000)]\ndef set_up(): long[-1][0] = 100\ndef rate(): return long[-1][0]",
    "rate": "def rate(): return 1\ndef set_up():\n global rate\n rate = lambda: 100",
}
SEEN = {
    "environment": "def set_up(): os.environ['SET_UP_RATE'] = '100'\ndef rate(): return int(os.environ['SET_UP_RATE'])",
    "decimal context": "import decimal\ndef set_up(): decimal.getcontext().prec = 100\n"
    "def rate(): return decimal.getcontext().prec",
    "another variable": "RATE = 100\ndef set_up():\n global unused\n unused = 2\ndef rate(): return RATE",
    "only read": "long = [[100] for _ in range(50_000)]\ndef set_up(): assert long\ndef rate(): return long[-1][0]",
    "set already": EDITED + "\nset_up()",
    "shared for a lock": EDITED + "\nimport threading\nlock = threading.Lock()\n"
    "def rate():\n with lock: return settings['rate']",
    "initializer with a lock": EDITED + "\nimport threading\nlock = threading.Lock()\n"
    "def set_up():\n with lock: settings['rate'] = 100",
}


@pytest.fixture
def shown(monkeypatch):
    monkeypatch.setenv("SET_UP_RATE", "1")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield caught


@contextlib.contextmanager
def cluster_of(notebook, source):
    notebook.run(source + CONVERT)
    with af.Cluster(masters=1, executor="auto", initializer=notebook.set_up) as cluster:
        yield cluster


def rates(run):
    return [rate for rate, _ in run.result(timeout=SOON)]


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.smoke] * (name == "settings")) for name in LACKING]
)
def test_calls_that_lack_the_set_up_get_one_warning_at_their_function(notebook, shown, name):
    with cluster_of(notebook, LACKING[name]) as cluster:
        assert 1 in rates(cluster.map(notebook.convert, range(40)))
    (warning,) = shown
    assert (warning.category, warning.lineno) == (SetUpWarning, notebook.convert.__code__.co_firstlineno)
    assert f"lack what the initializer has set up in `{name}`" in str(warning.message)
    assert 'executor="threads"' in str(warning.message)


@pytest.mark.parametrize("source", SEEN.values(), ids=SEEN)
def test_calls_that_see_the_set_up_on_threads_get_no_warning(notebook, shown, source):
    with cluster_of(notebook, source) as cluster:
        assert rates(cluster.map(notebook.convert, range(40))) == [100] * 40
    assert shown == []


def test_calls_with_an_unpicklable_argument_see_the_set_up(notebook, shown):
    with cluster_of(notebook, EDITED) as cluster:
        assert rates(cluster.map(notebook.convert, [0, threading.Lock()])) == [100, 100]
    assert shown == []


def test_the_calls_of_a_returned_workflow_see_the_set_up_that_its_task_saw(notebook, shown):
    notebook.run("def plan():\n flow = af.Workflow('inner')\n flow.add(convert, 1)\n return flow")
    with cluster_of(notebook, EDITED) as cluster:
        assert cluster.submit(notebook.plan).result(timeout=SOON)[0] == 100
    assert shown == []


def test_a_call_that_fails_for_lack_of_a_variable_has_the_warning(notebook, shown):
    with cluster_of(notebook, "def set_up():\n global RATE\n RATE = 100\ndef rate(): return RATE") as cluster:
        (error,) = cluster.map(notebook.convert, [1], return_exceptions=True).result(timeout=SOON)
    assert isinstance(error, NameError)
    assert [each.category for each in shown] == [SetUpWarning]


def test_a_function_that_no_process_can_load_gets_the_warning(notebook, shown):
    notebook.run("""
        def load_only_here():
            assert is_here()
            return 1
        class Local:
            def __reduce__(self): return load_only_here, ()
        local = Local()
    """)
    with cluster_of(notebook, EDITED + "\ndef rate(): return local and settings['rate']") as cluster:
        assert rates(cluster.map(notebook.convert, range(2, 10))) == [1] * 8
    assert [each.category for each in shown] == [SetUpWarning]


def test_a_method_of_a_later_argument_is_checked_too(notebook, shown):
    source = EDITED + "\nclass Job:\n def rate(self): return settings['rate']"
    with cluster_of(notebook, source) as cluster:
        notebook.run("def run_job(job): return job and job.rate(), threading.Lock()")
        assert rates(cluster.map(notebook.run_job, [None, notebook.Job()])) == [None, 1]
    assert [each.category for each in shown] == [SetUpWarning]


@pytest.mark.parametrize("shape", ["task", "dynamic map"])
def test_reuse_takes_no_result_that_lacked_the_set_up_nor_one_derived_from_it(notebook, shown, shape):
    def flow():
        made = af.Workflow("prices")
        if shape == "task":
            converted = [made.add(notebook.convert, 1)]
        else:
            converted = made.map(notebook.convert, made.add(list, [1]))
        made.add(notebook.first_rate, converted, id="rate")
        made.add(notebook.stamp, id="stamp")
        return made

    with cluster_of(notebook, EDITED) as cluster:
        notebook.run("""
            def first_rate(converted): return converted[0][0]
            def stamp(): return os.urandom(8)
        """)
        first = observing(cluster).submit(flow()).wait(timeout=SOON)
        assert first.result("rate") == 1
        notebook.settings["rate"] = 1  # as at the first submission, so that the code counts as unchanged
        second = cluster.submit(flow(), reuse=first).wait(timeout=SOON)
        assert second.result("stamp") == first.result("stamp")
        assert "rate" in set(second.frames.attempts().task)
    assert [each.category for each in shown] == [SetUpWarning, ComputedAgain]
    assert "lacked what the initializer has set up" in str(shown[1].message)
