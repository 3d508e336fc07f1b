"""The alerts, judged by Prometheus' own tool."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import agentflow.monitoring
from agentflow.monitoring.metrics_files import monitoring_files

ALERTS = Path(agentflow.monitoring.__file__).with_name("alerts.yml")
CASES = Path(__file__).parent / "testdata" / "alerts_test.yml"


@pytest.mark.slow
def test_each_alert_fires_where_it_should_and_not_before(tmp_path):
    for each in (ALERTS, CASES):
        shutil.copy(each, tmp_path)
    done = subprocess.run(
        ["promtool", "test", "rules", CASES.name], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_has_a_case():
    named = set(re.findall(r"alert: (\w+)", ALERTS.read_text()))
    assert named
    assert named == set(re.findall(r"alertname: (\w+)", CASES.read_text()))


def evaluate(folder, series, expected, at, interval="1m"):
    """Have promtool compare the values of expressions, with the files of the job `etl`; None is an empty vector."""
    (folder / "alerts.yml").write_text(monitoring_files(["m1"], "etl")["agentflow-alerts.yml"])
    case = {
        "interval": interval,
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": expr, "eval_time": at, "exp_samples": [] if value is None else [{"value": value}]}
            for expr, value in expected.items()
        ],
    }
    (folder / "case.yml").write_text(
        json.dumps({"rule_files": ["alerts.yml"], "evaluation_interval": interval, "tests": [case]})
    )
    done = subprocess.run(
        ["promtool", "test", "rules", "case.yml"], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def firing(alert, job):
    return f'count(ALERTS{{alertname="Agentflow{alert}", alertstate="firing", job="{job}"}})'


def test_a_cluster_whose_masters_are_all_gone_has_no_leader(tmp_path):
    series = {
        'agentflow_raft_is_leader{job="pods", instance="a"}': "1 1 stale",
        'agentflow_node_up{job="home", node="m1", role="master"}': "0x10",
        'up{job="etl", instance="never answered"}': "0x10",
        'agentflow_raft_is_leader{job="well", instance="a"}': "1 1 stale",
        'agentflow_raft_is_leader{job="well", instance="b"}': "0 0 1x8",
        'agentflow_node_up{job="workers", node="w1", role="worker"}': "1x10",
        'up{job="web", instance="a"}': "0x10",
    }
    expected = {firing("NoLeader", job): 1 for job in ("pods", "home", "etl")}
    expected |= {firing("NoLeader", job): None for job in ("well", "workers", "web")}
    evaluate(
        tmp_path, series, expected | {firing("NodeDown", "etl"): 1, firing("NodeDown", "web"): None}, "10m"
    )


def test_an_outage_is_still_reported_after_days(tmp_path):
    series = {
        'up{job="etl", instance="a"}': "1 0x80",
        'agentflow_build_info{job="etl", instance="a"}': "1 stale",
        'agentflow_raft_is_leader{job="etl", instance="a"}': "1 stale",
    }
    evaluate(tmp_path, series, {firing("NoLeader", "etl"): 1, firing("NodeDown", "etl"): 1}, "72h", "1h")


def test_the_single_numbers_of_the_board_are_those_of_the_present(tmp_path):
    panels = json.loads(monitoring_files(["m1"], "etl")["agentflow-board.json"])["panels"]
    targets = {each["title"]: each["targets"][0] for each in panels if each["type"] == "stat"}
    assert all(each["instant"] and not each["range"] for each in targets.values())
    names = {name for each in targets.values() for name in re.findall(r"agentflow_\w+", each["expr"])}
    gone = {f'{name}{{job="etl"}}': "1 1 stale" for name in names}
    for up, down in (("1 1 0x8", 1), ("1 1 stale", None)):
        shown = {"Leaders": 0, "Nodes down": down}
        expected = {each["expr"].replace("$job", "etl"): shown.get(title) for title, each in targets.items()}
        evaluate(tmp_path, gone | {'up{job="etl"}': up}, expected, "3m")
