"""A cluster under faults keeps its promises, and a mistake in it is found; see `tests/faults/processes.py`."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = Path(__file__).resolve().parents[1]
PROGRAM = TESTS / "faults" / "processes.py"


def tried(*arguments, timeout=400, mutant=None):
    """What the program says of a run, as data."""
    command = [sys.executable, str(PROGRAM), "--json", *map(str, arguments)]
    environment = dict(os.environ)
    if mutant is not None:
        mutants = TESTS / "mutants"
        places = [str(mutants / "everywhere"), str(mutants), environment.get("PYTHONPATH", "")]
        environment |= {"AGENTFLOW_MUTANT": mutant, "PYTHONPATH": os.pathsep.join(filter(None, places))}
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=timeout, check=False, env=environment
    )
    assert done.returncode in (0, 1), done.stderr[-3000:]
    assert done.stdout.rstrip().endswith("}"), done.stderr[-3000:]
    said = json.loads(done.stdout.splitlines()[-1])
    assert done.returncode == (0 if said["ok"] else 1)
    return said


def broken(said):
    """The promises that were broken."""
    return {part["promise"]: part["explanation"] for part in said["judged"] if part["outcome"] == "violated"}


def described(said):
    """Why a run failed, as text: pytest would abbreviate a dict."""
    lines = [
        f"{part['outcome']}: {part['promise']}: {part['explanation']}"
        for part in said["judged"]
        if part["outcome"] != "ok"
    ]
    lines += [f"without effect: {what}" for what in said["missed"]]
    return "\n".join([*lines, f"counts: {said['counts']}", f"evidence: {said['evidence']}"])


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("load", "faults"),
    [
        pytest.param(
            "--seconds 4 --clients 1 --workers 2 --think 0.3",
            "kill,cut,power",
            id="few",
            marks=pytest.mark.smoke,
        ),
        pytest.param(
            "--seconds 10",
            "kill,crash,pause,cut,delay,loss,disk,certificate,client,clock,power,wipe,restore",
            id="many",
        ),
    ],
)
def test_a_cluster_keeps_its_promises(load, faults):
    """`wipe` changes the members too. Each of the other events, and the bucket, costs another start of a cluster."""
    said = tried("--kind", "processes", *load.split(), "--seed", 7, "--faults", faults, timeout=800)
    assert said["ok"], described(said)


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    "kind",
    [
        "kernel",
        pytest.param("processes", marks=pytest.mark.long),
        pytest.param("machines", marks=pytest.mark.long),
    ],
)
def test_a_cluster_keeps_its_promises_under_every_fault(kind):
    said = tried("--kind", kind, "--seconds", 10, "--seed", 7, timeout=1400)
    assert said["ok"], described(said)


@pytest.mark.timeout(1500)
def test_commands_that_take_effect_twice_are_found():
    """A master forgets which commands of a client it has applied; that shows when an answer is lost and one asks again."""
    # The runs are in real time, and about one in eight shows it. So forty miss it once in two hundred times.
    for seed in range(40):
        said = tried(
            "--kind", "kernel", "--seconds", 10, "--seed", seed, "--faults", "loss", mutant="sessions"
        )
        if "linearizable" in broken(said):
            break
        if not said["ok"]:  # the check of the log found it, but no client read the value in time
            shutil.rmtree(said["evidence"])
    assert "linearizable" in broken(said), described(said)
    evidence = Path(said["evidence"])
    assert list((evidence / "notes").glob("chapter-*/*.notes"))
    assert (evidence / "tables" / "events.csv").stat().st_size
    shutil.rmtree(evidence)


def test_masters_that_forget_are_found():
    said = tried("--kind", "processes", "--seconds", 4, "--seed", 7, "--faults", "amnesia")
    assert {"no acknowledged write lost", "no acknowledged run lost"} <= set(broken(said)), described(said)
    shutil.rmtree(said["evidence"])


@pytest.mark.parametrize(
    ("planted", "promise"),
    [("no_sync", "no acknowledged run lost"), ("swap", "results are those of the functions")],
)
def test_values_that_are_not_synced_or_are_swapped_are_found(planted, promise):
    said = tried("--seconds", 4, "--seed", 3, "--faults", planted)
    assert promise in broken(said), described(said)
    shutil.rmtree(said["evidence"])


@pytest.mark.long
@pytest.mark.timeout(5400)
@pytest.mark.parametrize("kind", ["processes", "machines"])
def test_a_cluster_keeps_its_promises_for_an_hour(kind):
    said = tried("--kind", kind, "--seconds", 3600, timeout=5000)
    assert said["ok"], described(said)
