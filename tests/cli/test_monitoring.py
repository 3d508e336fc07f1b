"""A real Prometheus watches a cluster with the files that `agentflow monitoring` writes."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import time
import urllib.parse
import urllib.request

import pytest
import typer
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard
from own_program import running
from polling import SOON

import agentflow as af
from agentflow.cli.deploy import monitoring

pytestmark = pytest.mark.timeout(300)

METRIC = re.compile(r"\b(?:agentflow|process)_\w+|\bup\b")


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the programs; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def node(nothing_left_behind, tmp_path_factory, machines_at):
    """Where a master on a machine of its own serves its metrics."""
    made = machines_at(tmp_path_factory.mktemp("machines"), "m1")
    made.certify(nodes="m1")
    made.master("m1", "--metrics", "0")
    try:
        yield re.search(r"http://(.*)/metrics", made.await_words("m1", "m1")[1])[1]
    finally:
        made.end("m1", signal.SIGKILL)


@pytest.fixture(scope="module")
def cluster(nothing_left_behind):
    """A cluster in this process to which all has happened that is measured."""
    with af.Cluster(masters=3, workers=2) as made, made.agent("a") as a, made.agent("b"):
        made.serve_metrics(0)
        made.kill(made.leader)
        flow = af.Workflow("x")
        flow.map(pow, range(50), id="each", kwargs={"exp": 2})
        made.submit(flow).wait(SOON)
        with pytest.raises(af.NoResponders):
            af.run_sync(a.send_to_agent(af.AgentMessage("notification", to="nobody")))
        with made.lock("k"):
            yield made


@pytest.fixture(scope="module")
def files(tmp_path_factory, node, cluster):
    folder = tmp_path_factory.mktemp("monitoring")
    kernel = cluster.serve_metrics(0).url.removeprefix("http://").removesuffix("/metrics")
    with pytest.raises(typer.Exit) as ended:
        monitoring(nodes=f"{node},{kernel}", name="etl", out=folder)
    assert ended.value.exit_code == 0
    return folder


@pytest.fixture(scope="module")
def ask(files, tmp_path_factory):
    """Ask a Prometheus that has read all metrics at least twice, of clusters that have leaders."""
    config = files / "prometheus.yml"
    config.write_text(config.read_text().replace("interval: 15s", "interval: 200ms"))
    command = [
        "prometheus",
        f"--config.file={config}",
        f"--storage.tsdb.path={tmp_path_factory.mktemp('data')}",
    ]
    with running(
        [*command, "--web.listen-address=127.0.0.1:0", "--log.format=json"], stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            for line in process.stderr:
                if found := re.search(r'"address":"(127[^"]+:[1-9][^"]*)"', line):
                    place = f"http://{found[1]}/api/v1"
                if "ready to receive" in line:
                    break

            def get(path, **query):
                with urllib.request.urlopen(
                    f"{place}/{path}?{urllib.parse.urlencode(query)}", timeout=30
                ) as answer:
                    return json.load(answer)["data"]

            limit = time.monotonic() + SOON
            leads = "count_over_time(agentflow_raft_is_leader[1m]) > 2 and agentflow_raft_is_leader == 1"
            while len(get("query", query=leads)["result"]) < 2:
                assert time.monotonic() < limit, get("targets")
                time.sleep(0.05)
            yield get
        finally:
            process.terminate()


def test_prometheus_accepts_what_is_written(files):
    subprocess.run(["promtool", "check", "config", str(files / "prometheus.yml")], check=True)


def test_the_format_is_as_prometheus_wants_it(node, cluster):
    with urllib.request.urlopen(f"http://{node}/metrics", timeout=30) as answer:
        texts = [answer.read(), cluster.metrics().encode()]
    for text in texts:
        done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, check=False)
        assert (done.returncode, done.stdout + done.stderr) == (0, b"")


def test_every_metric_that_a_panel_or_an_alert_names_is_there(files, ask):
    panels = json.loads((files / "agentflow-board.json").read_text())["panels"]
    shown = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    alerts = [rule["query"] for group in ask("rules")["groups"] for rule in group["rules"]]
    assert len(shown) > 20
    assert len(alerts) > 5
    there = set(ask("label/__name__/values"))
    named = {name for each in (*shown, *alerts) for name in METRIC.findall(each)}
    assert named - there == set()
    for each in shown:
        query = each.replace("$job", "etl").replace("$__rate_interval", "1m")
        if "> 0" not in query:
            assert ask("query", query=query)["result"], query


def test_grafana_s_own_types_have_every_field_of_the_board(files):
    written = json.loads((files / "agentflow-board.json").read_text())
    register_default_plugins()  # the types of what Prometheus is asked
    read = json.loads(JSONEncoder().encode(Dashboard.from_json(written)))
    assert dict(leaves(written)).items() <= dict(leaves(read)).items()


def leaves(value, place=()):
    """All that is written anywhere in a JSON document, with where it stands."""
    if isinstance(value, dict | list) and value:
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(each, (*place, key))
    else:
        yield place, repr(value)
