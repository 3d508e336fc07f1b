"""An error is short where it is shown: which task failed on what, and the user's own lines, once."""

from __future__ import annotations

import subprocess
import sys
import traceback

import pytest
from polling import SOON

import agentflow as af

CELLS = """
import sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance(colors="nocolor")
shell.run_cell(\"\"\"
import agentflow as af, json
def clean(text):
    return json.loads(text)
cluster = af.Cluster(masters=1, workers=1, executor={executor!r})
run = cluster.submit(clean, "{{")
_ = run.wait()
\"\"\", store_history=True)
for mode in ("Context", "Verbose", "Plain", "Minimal"):
    shell.run_line_magic("xmode", mode)
    shell.run_cell("run.result()")
shell.run_line_magic("xmode", "Context")
shell.run_cell("cluster.submit(clean, 1, priority='soon')")
shell.run_cell("cluster.close()")
"""


def clean(frame):
    return frame["pirce"]


def late(row):
    try:
        return {}[row]
    except KeyError as error:
        raise ValueError("a bad row") from error


def shown(call):
    """The functions and the last line of the traceback that a script ends with."""
    try:
        call()
    except af.AgentflowError as error:
        text = "".join(traceback.format_exception(error))
        return [frame.name for frame in traceback.extract_tb(error.__traceback__)][1:], text
    raise AssertionError("it did not fail")


@pytest.fixture(params=["threads", pytest.param("processes", marks=pytest.mark.slow)])
def cluster(request):
    with af.Cluster(masters=1, workers=1, executor=request.param) as made:
        yield made


def test_the_traceback_of_a_failed_task_leads_from_the_caller_to_the_users_line(cluster):
    def caller():
        cluster.submit(clean, {}).result(timeout=SOON)

    functions, text = shown(caller)
    assert functions == ["caller", "clean"]
    assert text.count('return frame["pirce"]') == 1
    last = text.partition("To debug it")[0].splitlines()[-1]
    assert last.startswith("agentflow.errors.TaskFailed: 'clean' of run-")
    assert last.endswith("KeyError: 'pirce'")


def test_what_the_users_code_raised_before_is_told_with_its_place(cluster):
    functions, text = shown(lambda: cluster.submit(late, 7).results(timeout=SOON))
    assert functions == ["<lambda>", "late"]
    assert text.index("KeyError: 7") < text.index("ValueError: a bad row")
    assert text.count("return {}[row]") == text.count("from error") == 1


def test_a_task_that_never_ran_shows_where_the_first_one_failed(cluster):
    flow = af.Workflow("two")
    flow.add(len, flow.add(clean, {}, id="first"), id="second")
    functions, text = shown(lambda: cluster.submit(flow).result(timeout=SOON))
    assert functions == ["<lambda>", "clean"]
    assert (
        text.partition("\nTo debug it")[0]
        .rstrip()
        .endswith("never ran: 'first' before it failed in clean({}): KeyError: 'pirce'")
    )


def test_errors_that_are_returned_can_be_shown_too(cluster):
    run = cluster.submit(clean, {})
    [error] = run.results(errors="return", timeout=SOON).values()
    assert traceback.extract_tb(error.__traceback__)[-1].name == "clean"
    again = run.results(errors="return")["clean"]
    assert len(traceback.format_exception(again)) == len(traceback.format_exception(error))


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_a_cell_shows_the_users_lines_alone(executor):
    code = CELLS.format(executor=executor)
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=300, check=True
    )
    _, context, verbose, plain, minimal, refused = done.stdout.split("Exception reporting mode: ")
    for text in (context, verbose, plain, minimal):
        assert len(text.strip().splitlines()) <= 15, text
        assert "JSONDecodeError: Expecting property name" in text
        assert "decoder.py" not in text
        assert "agentflow/" not in text
    for text in (context, verbose, plain):
        assert text.count("return json.loads(text)") == 1
    assert refused.splitlines()[-1].startswith("InvalidConfig: ")
    assert len(refused.strip().splitlines()) <= 8


WRONG = {
    "raise af.TimedOut('a did not reply')": "TimedOut: a did not reply",
    "raise af.RequestTimeout('a did not reply')": "RequestTimeout: a did not reply",
    "raise af.Disconnected('a did not reply')": "Disconnected: a did not reply",
    "af.explore({'a': Node}, crashes=1)": "TypeError: explore() got an unexpected keyword argument 'crashes'",
    "sim.step(2, 3)": "TypeError: ",
    "sim.rewind(to=1)": "InvariantViolated: the run could not be repeated: ",
    "af.explore({'a': Node}, do=[('a', 1)]).raise_if_violated()": "InvariantViolated: on 1 from its user, a raises NotImplementedError: ",
    "af.explore({'a': Node}, do=[('a', 1)]).verdict.raise_if_violated()": "InvariantViolated: explored: on 1 from its user, a raises ",
}

FIRST = """
import itertools, sys
import agentflow as af
from IPython.core.interactiveshell import InteractiveShell
lives = itertools.count()
class Node:
    def on_start(self, ctx):
        ctx.log(f"life {next(lives)}")
sim = af.Simulation(seed=1, nodes={"a": Node})
sim.run_for(2)
shell = InteractiveShell.instance(colors="nocolor", user_ns={"af": af, "Node": Node, "sim": sim})
for cell in sys.argv[1:]:
    shell.run_cell(cell, store_history=True)
    print("=" * 9)
"""


@pytest.mark.slow
def test_a_cell_shows_its_own_line_and_the_error_whatever_its_class():
    """Some errors are Python's too, some speak of a bad run, and some calls do not fit the signature."""
    command = [sys.executable, "-c", FIRST, *WRONG]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True)
    for (cell, error), shown in zip(WRONG.items(), done.stdout.split("=" * 9), strict=False):
        assert f"----> 1 {cell}\n\n{error}" in shown, shown
        assert "agentflow/" not in shown, shown
