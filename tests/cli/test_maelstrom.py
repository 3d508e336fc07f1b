"""`agentflow maelstrom test`."""

import json
import shlex
import sys
from pathlib import Path

import node_program
import pytest
from typer.testing import CliRunner

import agentflow as af
from agentflow.cli import app

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX")


@pytest.fixture(autouse=True)
def program_named_like_a_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("echo").write_text(
        f'#!/bin/sh\nexec {shlex.join([sys.executable, "-S", node_program.__file__])} "$1"\n'
    )
    Path("echo").chmod(0o755)


def maelstrom(words, behaviour="correct"):
    return CliRunner().invoke(app, ["maelstrom", "test", "--bin", "echo", behaviour, *words.split()])


def latest_setup():
    return json.loads(Path("store/latest/results.json").read_text())["setup"]


@pytest.mark.slow
@pytest.mark.smoke
def test_a_challenges_line_runs_and_leaves_logs_history_and_report():
    done = maelstrom(
        "-w unique-ids --time-limit 0.5 --rate 200 --node-count 2 --concurrency 2n --availability total "
        "--nemesis partition --test-count 2 --seed 7 --log-stderr --log-net-send --log-net-recv"
    )
    assert done.exit_code == 0, done.output
    assert len(list(Path("store/unique-ids").glob("2*"))) == 2
    logs = {path.name: path.read_text() for path in Path("store/latest/node-logs").iterdir()}
    assert logs == {"n0.log": "last words\n", "n1.log": "last words\n"}
    assert af.check_history("store/latest/history.jsonl", "unique-ids")
    assert "unique-ids: valid" in Path("store/latest/report.html").read_text(encoding="utf-8")
    assert latest_setup().items() >= {"seed": 8, "concurrency": 4, "availability": 1}.items()
    assert latest_setup()["faults"][0]["kind"] == "partition"
    for text in ("n0: last words", 'send c1 -> n0 {"type": "generate"', "deliver n0 -> c1"):
        assert text in done.stderr


@pytest.mark.slow
def test_the_defaults_are_maelstroms_and_a_failed_run_is_the_last():
    assert maelstrom("--test-count 3", "die-at-init").exit_code == 255
    assert len(list(Path("store/lin-kv").glob("2*"))) == 1
    expected = {"nodes": 5, "first_node": 1, "seconds": 60, "rate": 5, "concurrency": 5, "latency": [0, 0]}
    assert latest_setup().items() >= expected.items()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("behaviour", "workload", "status", "text"),
    [
        ("correct", "txn-rw-register", 0, "does not change Maelstrom's verdict: rw-register"),
        ("chatty", "echo", 0, "without in_reply_to"),
        ("correct", "lin-kv --availability total", 1, "did not succeed"),
        ("garbage", "echo", 2, "not a message"),
        ("die", "echo", 255, "during the run"),
    ],
)
def test_the_exit_status_is_maelstroms_and_stricter_findings_are_notes(behaviour, workload, status, text):
    done = maelstrom(f"-w {workload} --nodes n1 --time-limit 0.3 --rate 200 --seed 0", behaviour)
    assert (done.exit_code, text in done.stdout) == (status, True), done.output
    assert json.loads(Path("store/latest/results.json").read_text())["valid"] == (status == 0)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--rate 0", {"rate": 0, "nodes": 1, "first_node": 1}),
        ("-w broadcast --topology tree", {"topology": "tree2"}),
        ("--latency 10 --latency-dist uniform", {"latency": [0, 20], "is_ordered": False}),
        ("-w txn-rw-register --consistency-models read-committed", {"consistency": "read-committed"}),
    ],
)
def test_the_options_of_the_guide_reach_the_run(words, expected):
    maelstrom(f"--nodes n1 {words}", "die-at-init")
    assert latest_setup().items() >= expected.items()


def test_an_option_with_a_typographic_dash_is_pointed_out():
    assert "type --nemesis" in maelstrom("--nodes n1 \N{EN DASH}-nemesis partition", "die-at-init").stderr


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    "words",
    [
        "--workload gossip",
        "--nodes 3",
        "--node-count 0",
        "--time-limit -1",
        "--concurrency n2",
        "--availability most",
        "--latency-dist normal",
        "--nemesis fire",
        "--nemesis-interval 0",
        "--consistency-models strong -w txn-list-append",
        "--test-count 0",
        "--store echo",
        "--username root",
    ],
)
def test_a_bad_or_unknown_option_is_refused_by_name_before_the_run(words):
    done = maelstrom(words)
    assert (done.exit_code, Path("store").exists()) == (2, False)
    assert words.split()[0][1:] in done.stderr
