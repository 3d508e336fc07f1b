"""The views of a home that another program stops keep its last true numbers, and count the outage."""

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.notebook.live.panel import PanelScene
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.remote.homes.home_site import ObservedFolder
from agentflow.remote.homes.node_lock import Signal


def snapshot(scene):
    tail = Tail()
    reading = ClusterReading(scene.cluster, tail)
    scene.cluster.read(lambda: tail.look(backend_of(scene.cluster).deployment.trace))
    scene.fixed(reading)
    return scene.snapshot(reading)


def test_a_stopped_home_shows_its_last_numbers_and_then_the_outage(tmp_path):
    with af.Cluster(masters=1, workers=1, home=tmp_path) as owner:
        owner.submit(int).wait(SOON)
        owner.map(abs, range(48), group="gpu")
        with af.Cluster(home=ObservedFolder(tmp_path)) as viewer:
            try:
                with pytest.raises(af.NoSuchTask, match=r"this cluster has run-1, run-2$"):
                    viewer.attach("run-9")
                run = viewer.attach("run-2")
                before, age_s = snapshot(PanelScene(viewer)), snapshot(RunScene(run))["now"]
            finally:
                owner.shutdown()
            panel, of_run = snapshot(PanelScene(viewer)), snapshot(RunScene(run))
            assert panel["queue"]["caption"] == "48 waiting when last seen"
            assert panel["term"] == before["term"] > 0
            assert panel["commit"] >= before["commit"] > 0
            assert [each["counts"] for each in panel["runs"]] == [each["counts"] for each in before["runs"]]
            assert (of_run["took"], of_run["counts"][1]) == ("last seen after", 48)
            assert of_run["now"] >= age_s > 0

            stopped_at, restarted_at = panel["now"], viewer.now
            with af.Cluster(home=tmp_path) as again:
                try:
                    until(lambda: snapshot(PanelScene(viewer))["won"] == 2)
                    first, second = snapshot(PanelScene(viewer))["reigns"]
                finally:
                    again.shutdown()
    _, _, _, ended_at, leaderless_s = first
    assert ended_at <= stopped_at + 0.01 < second[2]
    assert leaderless_s > restarted_at - stopped_at


@pytest.mark.slow
def test_the_quorum_leaves_out_masters_that_do_not_respond(tmp_path):
    def quorum():
        found = snapshot(PanelScene(cluster))["quorum"]
        return found["text"], found["is_met"], found["cut_off"]

    with af.Cluster(masters=3, workers=0, home=tmp_path) as cluster:
        until(lambda: quorum() == ("quorum 3 of 3 masters", True, ""))
        first, second = (each for each in cluster.masters if each != cluster.leader)
        try:
            cluster.home.signal(first, Signal.PAUSE)
            until(lambda: quorum() == ("quorum 2 of 3 masters", True, f"{first} not responding"))
            cluster.home.signal(second, Signal.PAUSE)
            until(lambda: quorum()[:2] == ("quorum unknown: 1 of 3 masters", False))
        finally:
            for master in (first, second):
                cluster.home.signal(master, Signal.RESUME)
            cluster.shutdown()
