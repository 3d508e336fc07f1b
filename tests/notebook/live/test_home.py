"""Views of a cluster whose nodes are processes show these as they are, and do to them what is clicked."""

import json
import socket

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tables import TABLES
from agentflow.notebook.live.tail import Tail


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """The folder of one cluster a module."""
    with af.Cluster(masters=3, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.submit(int).wait(SOON)
        with socket.create_connection(cluster.home.address_of("master-1")) as stranger:
            stranger.sendall(b"GET / HTTP/1.1\r\n\r\n")
            stranger.recv(1)  # the master ends the connection when it has refused it
        yield cluster.home
        cluster.shutdown()


@pytest.fixture
def cluster(home):
    """A client of the test's own: its threads end with it."""
    with af.Cluster(home=home) as cluster:
        yield cluster


def shown(view):
    return json.loads(view.snapshot or b"{}")


def test_one_refused_connection_is_counted_in_the_singular(cluster):
    until(lambda: not cluster.frames.refused().empty)
    reading = cluster.read(lambda: ClusterReading(cluster, Tail()))
    assert TABLES["refused"](cluster).rows(reading)[0] == "1 connection"


@pytest.mark.slow
def test_a_click_kills_a_process_and_another_starts_it(cluster):
    view, said = cluster.watch(), []
    view.send = lambda content, buffers=None: said.append(content)
    victim = next(master for master in cluster.masters if master != cluster.leader)
    for clicks, (act, state) in enumerate((("kill", "down"), ("restart", "up")), 1):
        view._heard(view, {"what": "do", "do": act, "node": victim}, [])
        until(lambda clicks=clicks: len(said) == clicks)
        until(lambda state=state: cluster.masters[victim].state == state)
        until(
            lambda state=state: (
                {each["id"]: each["state"] for each in shown(view).get("masters", ())}.get(victim) == state
            )
        )
    assert [each["line"] for each in said] == [f"cluster.kill('{victim}')", f"cluster.restart('{victim}')"]
    assert not any(each["error"] for each in said)
    assert shown(view)["leader"] == cluster.leader


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("part", TABLES)
def test_every_part_shows_itself_with_a_cell_a_column(cluster, part):
    cluster.agent("listener")
    with cluster.lock("etl"):
        tail = Tail()
        tail.look(cluster._backend.deployment.trace)
        reading = cluster.read(lambda: ClusterReading(cluster, tail))
        scene = TABLES[part](cluster)
        columns = scene.fixed(reading)["columns"]
        data = scene.snapshot(reading)
    assert data["rows"] or part == "refused", "nobody was"
    assert all(len(row) == len(columns) for row in data["rows"])


def test_a_run_and_what_happened_are_drawn(cluster, tmp_path):
    run = cluster.submit(pow, 2, 3).wait(SOON)
    for name, drawing in {
        "diagram": cluster.diagram(),
        "panel": cluster.plot.panel(),
        "gantt": run.plot.gantt(),
        "graph": run.plot.graph(),
    }.items():
        drawing.save(tmp_path / f"{name}.svg")
        assert "<svg" in (tmp_path / f"{name}.svg").read_text(), name
    assert "master-2" in (tmp_path / "diagram.svg").read_text()
    assert "worker-1" in cluster._repr_mimebundle_()["text/html"]


def test_a_report_tells_of_the_nodes_and_the_runs(cluster, tmp_path):
    run = cluster.submit(pow, 2, 3).wait(SOON)
    text = cluster.report(tmp_path / "report.html").read_text()
    assert run.id in text
    assert cluster.name in text


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("part", [(), ("agents",)])
def test_a_program_without_agents_sees_those_of_another(cluster, home, part):
    cluster.agent("writer").on("task_request")(lambda message: "a draft")
    cluster.agent("editor").request("writer", timeout_ms=SOON * 1000).result()
    with af.Cluster(home=home) as viewer:
        view = viewer.watch(*part)
        until(lambda: b"2 open" in view.fixed and b"a draft" in view.fixed)
