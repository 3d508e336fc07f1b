"""What people see before they read anything: Tab, Shift-Tab, `dir` and `help`."""

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

import agentflow as af

NAMES = [name for name in af.__all__ if name != "__version__"]


@pytest.fixture(scope="module")
def things():
    """One of each thing that people hold, by its class's name."""
    sim = af.Simulation(masters=1, workers=1)
    sim.run_until(lambda s: s.leader)
    flow = af.Workflow("flow")
    flow.add(abs, -1)
    run = sim.submit(flow).wait()
    held = [sim, flow, run, sim.agent("a"), sim.masters["master-1"], sim.workers["worker-1"]]
    held += [af.RaftNode("n"), af.PriorityTaskQueue(), af.WorkerRegistry()]
    return {type(each).__name__: each for each in held}


def test_tab_on_the_package_offers_what_is_agentflows_and_nothing_else():
    assert dir(af) == sorted([*af.__all__, "load_ipython_extension"])
    code = "import agentflow as af; print([n for n in vars(af) if n[0] != '_' and n not in af.__all__])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "['load_ipython_extension']", "what reads the module without asking it"


@pytest.mark.parametrize("name", NAMES)
def test_every_public_name_is_documented_and_shows_what_it_takes(name):
    thing = getattr(af, name)
    first = (thing.__doc__ or "").strip().partition("\n")[0]
    assert len(first.split()) > 2, "a sentence says what it is"
    assert first[-1] in ".:;", first
    if isinstance(thing, type) and issubclass(thing, BaseException):
        return
    parameters = inspect.signature(thing).parameters.values()
    kinds = {each.kind for each in parameters}
    assert not {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD} <= kinds, "*args, **kwargs"
    for each in parameters:
        assert not re.search(r"UNSET|<object| at 0x", str(each.default)) or callable(each.default)


def test_a_cluster_shows_its_parameters_with_defaults_and_all_are_explained():
    parameters = inspect.signature(af.Cluster).parameters
    assert list(parameters)[:2] == ["masters", "workers"]
    assert (parameters["masters"].default, parameters["executor"].default) == (3, "threads")
    assert all(each.annotation is not inspect.Parameter.empty for each in parameters.values())
    for name in parameters:
        assert re.search(rf"^(\w+, )*{name}(, \w+)* : ", inspect.getdoc(af.Cluster), re.MULTILINE), name


@pytest.mark.parametrize("jedi", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_ipython_completes_the_keywords_of_a_cluster_and_no_internal_name(jedi, things):
    completer = pytest.importorskip("IPython.core.completer")
    names = {"af": af, "sim": things["Simulation"], "run": things["Run"]}
    tab = completer.IPCompleter(namespace=names, global_namespace={}, use_jedi=jedi)

    def offered(text):
        with completer.provisionalcompleter():
            return {each.text.lstrip(".") for each in tab.completions(text, len(text))}

    assert {"masters=", "max_result_bytes="} <= offered("af.Cluster(ma")
    assert "Cluster" in offered("af.")
    assert not {"Any", "annotations", "importlib", "TYPE_CHECKING"} & offered("af.")
    assert {"submit", "kill", "run_for"} <= offered("sim.")
    if jedi:  # IPython's default; without it, it looks at the class as well
        assert not {"plane", "heartbeat_ages", "moves_time"} & offered("sim.")
        assert {"elections", "panel"} <= offered("sim.plot.")
        assert {"gantt", "graph"} <= offered("run.plot.")


@pytest.mark.slow
def test_shift_tab_shows_a_summary_above_a_long_signature_of_ours_only():
    if not hasattr(pytest.importorskip("IPython.core.oinspect"), "InspectorHookData"):
        pytest.skip("IPython has this hook from version 8.22")
    code = (
        "from IPython import InteractiveShell; shell = InteractiveShell.instance(colors='nocolor')\n"
        "shell.run_cell('import agentflow as af, subprocess')\n"
        "for name in ('af.Cluster', 'af.diff', 'subprocess.Popen'):\n"
        "    print(shell.object_inspect_mime(name)['text/plain'], end='\\0')"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    cluster, diff, popen, _ = done.stdout.split("\0")
    assert re.match(r"Summary: +A cluster of masters.*\nSignature: *\naf.Cluster\(\n +masters", cluster)
    assert "max_tasks : int" in cluster
    assert diff.startswith("Signature:")
    assert popen.startswith("Init signature:")


def test_help_on_submit_has_an_example():
    assert re.search(r"Examples\n-+\n(>>> .*\n)*>>> cluster.submit\(", inspect.getdoc(af.Cluster.submit))


def test_what_an_object_offers_is_documented_and_no_private_helper(things):
    unexplained = []
    for kind, thing in things.items():
        said = " ".join(base.__doc__ or "" for base in type(thing).__mro__)
        names = [name for name in dir(thing) if not name.startswith("__")]
        assert not [name for name in names if name.startswith("_")], kind
        unexplained += [
            f"{kind}.{name}"
            for name in names
            if not inspect.getdoc(getattr(type(thing), name, None)) and not re.search(rf"\b{name}\b", said)
        ]
    assert not unexplained


def test_what_is_not_offered_is_still_there(things):
    sim = things["Simulation"]
    assert "plane" not in dir(sim)
    assert len(sim.plane().runs) == 1


TYPED_RESULTS = """
from typing import Any, assert_type
def f(n: int) -> str: return ""
def expands() -> af.Workflow: return af.Workflow()
cluster, flow = af.Cluster(), af.Workflow()
run: af.Run = cluster.submit(flow)
assert_type(cluster.submit(f, 1).wait().result(5), str)
assert_type(cluster.submit(expands).result(), Any)
assert_type(cluster.map(f, [1]).result(), list[str])
assert_type([each for each in cluster.map(f, [1])], list[str])
assert_type(list(cluster.map(f, [1])), list[str])
assert_type(next(cluster.imap(f, [1], ordered=False)), str)
assert_type(next(af.as_completed([cluster.submit(f, 1)])).result(), str)
assert_type(next(af.as_completed(cluster.map(f, [1]))).result(), str)
assert_type(run.result(flow.add(f, 1)), str)
assert_type(run.result(flow.map(f, [1])), list[str])
assert_type(run.result(flow.map(f, [1])[0]), str)
"""


@pytest.mark.slow
@pytest.mark.smoke
def test_type_checkers_know_what_a_cluster_takes_and_is_and_what_its_runs_return(tmp_path, monkeypatch):
    pytest.importorskip("mypy")
    program = tmp_path / "program.py"
    program.write_text(
        "import agentflow as af\n"
        "reveal_type(af.Cluster(masters=3))\n"
        "af.Cluster(master=3)\n"
        "af.Cluster(masters='three')\n" + TYPED_RESULTS
    )
    # In the checkout, where `mypy` has kept what it knows of the package: without that, this takes a minute.
    # mypy reuses that only if it is given the package again.
    monkeypatch.setenv("MYPYPATH", str(tmp_path))
    command = [sys.executable, "-m", "mypy", "--package", "agentflow", "--module", "program"]
    done = subprocess.run(
        command, capture_output=True, text=True, cwd=Path(af.__file__).parents[1], check=False, timeout=600
    )
    assert 'Revealed type is "agentflow.cluster.cluster.Cluster"' in done.stdout
    assert 'Unexpected keyword argument "master" for "Cluster"' in done.stdout
    assert 'Argument "masters" to "Cluster" has incompatible type "str"' in done.stdout
    assert len(re.findall(r"program.py:\d+: error", done.stdout)) == 2, done.stdout
