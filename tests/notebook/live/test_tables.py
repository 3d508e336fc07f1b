"""Small views, dashboards and magics."""

import json
import os
import subprocess
import sys
from datetime import datetime

import pytest
from ipywidgets.embed import embed_data

import agentflow as af
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tables import TABLES
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.magics import status_text, workflow_of


@pytest.mark.parametrize("part", TABLES)
def test_every_part_shows_itself_with_a_cell_a_column(part):
    with af.Cluster(masters=1, workers=2) as cluster:
        cluster.agent("a")
        assert cluster.submit(int).result(timeout=60) == 0, "by now a worker has registered"
        with cluster.lock("etl"):
            tail = Tail()
            tail.look(cluster._backend.deployment.host.trace)
            scene = TABLES[part](cluster)
            reading = ClusterReading(cluster, tail)
            columns = scene.fixed(reading)["columns"]
            assert scene.fixed(reading) is None, "told once"
            data = scene.snapshot(reading)
    json.dumps(data)
    assert data["rows"] or part == "refused", "within one process nobody connects"
    assert all(len(row) == len(columns) for row in data["rows"])


def test_runs_have_a_state_and_a_date_and_their_names_stay_apart():
    sim = af.Simulation(masters=1, workers=1)
    for region in ("north", "south"):
        flow = af.Workflow(f"{'monthly revenue ' * 5}of the {region} {'and all its shops ' * 3}")
        flow.add(int, "1" if region == "north" else "one")
        sim.submit(flow).wait()
    _, (south, north) = TABLES["runs"](sim).rows(ClusterReading(sim, Tail()))
    assert ("south" in south[1], south[2], "north" in north[1], north[2]) == (True, "failed", True, "done")
    assert datetime.fromisoformat(south[3]) == sim.frames.runs().submitted_at[1].floor("s")
    _, (worker,) = TABLES["workers"](sim).rows(ClusterReading(sim, Tail()))
    assert worker[1:4] == ("idle", None, None), "a simulation measures nothing"


def test_a_terminal_is_shown_the_whole_table():
    with af.Cluster(masters=1, workers=2) as cluster, cluster.lock("etl/nightly"):
        said, columns, lock = TABLES["locks"](cluster).still()["text/plain"].splitlines()
    assert said == "locks: 1 held"
    assert columns.split() == ["key", "owner", "token", "left,", "s", "task"]
    assert lock.startswith("  etl/nightly  ")


def test_a_part_that_is_not_there_is_refused():
    with pytest.raises(af.InvalidConfig, match="no live view 'moods'"):
        af.Simulation(masters=1).watch("moods")


def test_a_dashboard_takes_what_can_be_watched_and_widgets():
    sim = af.Simulation(masters=1, seed=1)
    inner = af.dashboard(sim, sim.watch("queue"))
    assert len(af.dashboard(inner, sim).children) == 2
    with pytest.raises(af.InvalidConfig):
        af.dashboard(7)
    with pytest.raises(af.InvalidConfig):
        af.dashboard()


def test_a_script_can_export_a_view_as_it_does_other_widgets():
    view = af.Simulation(masters=1, seed=1).watch()
    data = embed_data(views=[view])
    assert data["view_specs"][0]["model_id"] in data["manager_state"]["state"]


def test_a_front_end_without_widgets_is_shown_pictures_from_the_first_cell(monkeypatch):
    monkeypatch.setattr("agentflow.notebook.live.widget.is_warm", lambda: False)
    shown = af.dashboard(af.Simulation(masters=1, seed=1))._repr_mimebundle_()[0]
    assert "<img" in shown["text/html"]


CELL = """
def report(clean, scale): return sum(clean) * scale
def load(): return [1, 2, 3]
async def clean(load, keep=2): return [each for each in load if each >= keep]
"""


def test_functions_of_a_cell_become_tasks_and_their_parameters_dependencies():
    flow = workflow_of("etl", CELL, {"scale": 10})
    with af.Cluster(masters=1, workers=1) as cluster:
        assert cluster.submit(flow).result("report", timeout=60) == 50


@pytest.mark.parametrize(
    ("cell", "error"),
    [
        ("x = 1", af.InvalidConfig),
        ("def a(b): ...", af.InvalidConfig),
        ("def a(b): ...\ndef b(a): ...", af.CycleInWorkflow),
    ],
)
def test_a_cell_that_makes_no_workflow_is_refused(cell, error):
    with pytest.raises(error):
        workflow_of("bad", cell, {})


MAGICS = """
ip = get_ipython()
ip.run_line_magic("load_ext", "agentflow")
flow = ip.run_cell_magic("workflow", "etl", "def one(): return 1\\ndef two(one): return one + 1")
print(flow is etl, flow)
ip.run_line_magic("agentflow", "status")
"""


@pytest.mark.slow
def test_the_magics_work_in_ipython(tmp_path):
    done = subprocess.run(
        [sys.executable, "-m", "IPython", "--no-banner", "--simple-prompt", "-c", MAGICS],
        capture_output=True,
        text=True,
        timeout=800,
        env={**os.environ, "IPYTHONDIR": str(tmp_path)},
        check=False,
    )
    assert "True <Workflow 'etl': 2 tasks>" in done.stdout, done.stdout + done.stderr
    assert "no cluster is open" in done.stdout


def test_status_names_every_open_cluster_and_its_runs():
    with af.Cluster(masters=1, workers=1, name="mine") as cluster:
        cluster.submit(pow, 2, 3).wait(60)
        said = status_text()
    assert "'mine'" in said
    assert "run-1" in said
