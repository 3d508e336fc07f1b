"""Each check of the generated programs fails when its fault is planted."""

import re
import textwrap

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """\
import contextlib, logging, os, signal, tempfile, threading, uuid, warnings
import agentflow as af
import probes, thresholds
from copy_probes import *
from probes import *
from toolbox import *
HERE = os.getcwd()

def f(x):
    with called(HERE, 'f', x) as n:
        print('working on', n)
        hook(x)
        return Drawn(n, [(x, uuid.uuid4().hex)])

def hook(x):
    pass

cluster = af.Cluster(masters=1, workers=1, **PATIENT)

items, limit = [1, 2], 1

if not probes.trial.is_oracle:
{fault}

run = cluster.map(f, items, max_running=limit)

show(lambda: [run.result(), run.result()])

audit_tables(run)

audit(cluster)
cluster.shutdown()
"""

FAULTS = {
    "wrong value": "items.reverse()",
    "failed task": "hook = lambda x: 1 / 0",
    "wrong arguments": "f(3)",
    "repeated call": "f(1)",
    "missing call": "called = lambda folder, name, *args: contextlib.nullcontext(digest(name, args))",
    "mixed executions": "Drawn = lambda n, draws, real=Drawn: real(n, [('split', draws[0][1])])",
    "limit": "limit, both = 2, threading.Barrier(2)\nhook = lambda x: both.wait()",
    "wrong class": (
        "import agentflow.serialization.own_type as module\n"
        "real, module.with_own_type = module.with_own_type, lambda error, raised: error\n"
        "failure = outcome(cluster.submit(lambda: 1 / 0).result)\n"
        "module.with_own_type = real\n"
        "probes.compare(probes.Failure('FAILED', {(ZeroDivisionError, 'zero')}), failure)"
    ),
    "repeated output": "probes.trial.stderr.write(f'working on {digest(\"f\", (1,))}\\n')",
    "tables": "hook = print",
    "waiting": (  # a task counts as waiting until its call ends
        "import time, agentflow.backends.waiting.passages as module\n"
        "hook, real = lambda x: time.sleep(0.01), module.Passage\n"
        "def once(*args, **kwargs):\n"
        "    made = real(*args, **kwargs)\n"
        "    made.started, module.Passage = made.finished, real\n"
        "    return made\n"
        "def check_once(*args, check=probes.accounting.check_history):\n"
        "    module.Passage, probes.accounting.check_history = once, check\n"
        "    check(*args)\n"
        "probes.accounting.check_history = check_once"
    ),
    "unlike the loop": "one = tuple([1])\nshow_like_loop(lambda: [tuple([1])], lambda: [one], [one])",
    "repeated draw": "never_repeats(lambda: [0.5, 0.5])",
    "lost write": "probes.trial.expected.appendleft([1])\nwith arrives_or_warns('seen', list):\n    pass",
    "warning": "warnings.warn('needless')",
    "internal error": "logging.getLogger('agentflow').error('in the loop', exc_info=KeyError())",
    "leak": "probes.trial.patience_secs = 0\ntempfile.mkdtemp()",
    "AttributeError": "thresholds.shrink('execution.submission.compile:RENAMED_BYTES', 1)",
    "crash": "os.kill(os.getpid(), signal.SIGKILL)",
}


@pytest.fixture
def plant(tmp_path):
    def write(name, fault):
        path = tmp_path / f"{name}.py"
        path.write_text(PROGRAM.format(fault=textwrap.indent(fault, "    ")))
        return path

    return write


def test_each_fault_is_found_by_its_check(campaign, plant):
    files = [plant(name, fault) for name, fault in {"none": "pass", **FAULTS}.items()]
    report = campaign(*files, "--shrink", 0, status=1)
    assert re.findall(r"^# ([\w ]+): \1: ", report, re.MULTILINE) == list(FAULTS), report
    assert f"\n1 of {len(files)} programs passed" in report


def test_a_program_that_never_ends_is_a_failure(campaign, plant):
    path = plant("stuck", "threading.Event().wait()")
    assert "stuck: hang: " in campaign(path, "--shrink", 0, "--timeout", 0.5, status=1)


def test_every_listed_threshold_exists(campaign, plant):
    shrink_all = "for name, values in thresholds.THRESHOLDS.items():\n    thresholds.shrink(name, values[0])"
    campaign(plant("small", shrink_all), "--shrink", 0)


def test_a_failure_is_shrunk_to_a_program_that_fails_alike(campaign, plant, tmp_path):
    campaign(plant("long", FAULTS["warning"]), "--save", tmp_path / "short", "--shrink", 150, status=1)
    short = tmp_path / "short" / "long.py"
    assert "def " not in short.read_text()
    assert "cluster.map" not in short.read_text()
    assert "long: warning: UserWarning: needless" in campaign(short, "--shrink", 0, status=1)
