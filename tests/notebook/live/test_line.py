"""A cluster in a line or two: what it says, as text, as HTML and live."""

import json

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.notebook.live.line import LineScene, cluster_line, line_html, line_text
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.observe.status import published


def test_a_line_says_who_leads_what_is_up_what_runs_and_what_is_wrong():
    sim = af.Simulation(masters=3, workers=2, seed=7)
    assert line_text(cluster_line(published(backend_of(sim)))).startswith(
        "Simulation: no leader, 3 of 3 masters, 0 of 2 workers\n! There is no leader yet"
    )
    sim.run_until(lambda s: s.leader)
    sim.run_for(3)
    well = line_text(cluster_line(published(backend_of(sim))))
    assert well == f"Simulation: leader {sim.leader}, 3 of 3 masters, 2 of 2 workers, 0 of 8 slots busy"
    flow = af.Workflow("<b>bold</b>")
    flow.map(int, range(20), duration=100)
    sim.submit(flow)
    sim.run_for(1)
    sim.kill("worker-2")
    said = cluster_line(published(backend_of(sim)))
    assert line_text(said).endswith(
        "3 of 3 masters, 1 of 2 workers, 4 of 4 slots busy, 12 waiting, <b>bold</b> 0 of 20\n"
        "! worker-2 is down; cluster.restart('worker-2') brings it back."
    )
    assert "<b>bold" not in line_html(said)


def test_the_live_line_sends_the_panel_only_once_it_is_unfolded():
    sim = af.Simulation(masters=3, workers=2, seed=7)
    scene, tail = LineScene(sim), Tail()
    folded = scene.snapshot(ClusterReading(sim, tail))
    assert len(json.dumps(folded)) < 600
    scene.action("unfold", {}).call()
    assert {*folded, "masters", "flights"} <= set(scene.snapshot(ClusterReading(sim, tail)))
