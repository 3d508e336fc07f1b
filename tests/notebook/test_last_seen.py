"""Without a quorum, every view says that its counts are the last ones seen, and its running times stand still."""

import re

import pytest

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.notebook.live.line import LineScene
from agentflow.notebook.live.panel import PanelScene
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tables import TABLES
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.reprs import cluster_text, run_text


def live_data(scene):
    tail = Tail()
    tail.look(backend_of(scene.cluster).deployment.trace)
    reading = ClusterReading(scene.cluster, tail)
    scene.fixed(reading)
    return scene.snapshot(reading)


def followers(sim):
    return [each for each in sim.masters if each != sim.leader]


FAULTS = {
    "followers killed": lambda sim: [sim.kill(each) for each in followers(sim)],
    "leader paused": lambda sim: [sim.pause(each) for each in (followers(sim)[0], sim.leader)],
    "all apart": lambda sim: sim.partition(*([each] for each in sim.masters)),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_panel_is_told_when_the_quorum_was_lost_whatever_happens_later(sim, fault):
    assert not live_data(PanelScene(sim.run_for(1)))["last_seen"]
    lost_at = round(sim.now, 3)
    FAULTS[fault](sim)
    for worker in sim.workers:
        data = live_data(PanelScene(sim))
        assert (data["last_seen"], data["last_seen_at"]) == (True, lost_at)
        assert data["quorum"]["text"] == "no quorum: 1 of 3 masters"
        sim.run_for(1).kill(worker)


def words_of(picture):
    return " ".join(re.findall(r">([^<]+)</text>", picture.svg()))


def texts_of_run(run):
    pictures = run.plot.view(), run.graph(), run.gantt(), run.plot.utilisation(), run.plot.task(run.tasks[0])
    return [run_text(run), *map(words_of, pictures)]


def texts_of_cluster(sim):
    panel = live_data(PanelScene(sim))
    return [
        cluster_text(sim).splitlines()[0],
        *map(words_of, (sim.plot.panel(), sim.plot.workers(), sim.plot.waiting(), sim.plot.node("worker-1"))),
        " ".join(live_data(LineScene(sim))["line"]["facts"]),
        *(live_data(TABLES[name](sim))["text"] for name in ("runs", "queue", "workers")),
        panel["workers_text"],
        *(row[-1] for row in panel["workers"]),
    ]


def test_every_view_says_last_seen_only_while_there_is_no_quorum(sim):
    run = sim.map(abs, range(40), duration=1)
    lost = followers(sim.run_for(0.5))
    for change, is_lost in (sim.kill, True), (sim.restart, False):
        for master in lost:
            change(master)
        sim.run_for(2)
        texts = [*texts_of_cluster(sim), *texts_of_run(run)]
        assert [text for text in texts if ("last seen" in text) != is_lost] == []
        assert live_data(RunScene(run))["last_seen"] == is_lost


def test_no_running_time_grows_without_a_quorum(sim):
    def times():
        scene = RunScene(run)
        live = live_data(scene)
        return (
            [live[key] for key in ("took", "now", "critical_text", "legend", "times", "marks")],
            scene.action("tasks", {"filter": "running"}).call()["table"]["rows"],
            live_data(TABLES["runs"](sim))["rows"],
            [run_text(run), words_of(run.gantt()), words_of(run.graph())],
        )

    run = sim.map(abs, range(20), duration=1)
    FAULTS["followers killed"](sim.run_for(0.5))
    sim.run_for(1)
    before = times()
    sim.run_for(8)
    assert times() == before
    assert before[0][:2] == ["last seen after", pytest.approx(0.5, abs=0.02)]
    assert re.search(
        r"last seen after \d+ ms.* 8 last seen running.*longest: abs\[\d\], \d+ ms", words_of(run.plot.view())
    )


def test_a_run_whose_masters_are_all_down_is_not_called_released_or_running(sim):
    run = sim.map(abs, range(20), duration=1)
    for master in sim.run_for(0.5).masters:
        sim.kill(master)
    assert live_data(RunScene(run))["took"] == "no available master has this run"
    assert "no available master has this run" in words_of(run.plot.view())
    words = words_of(sim.plot.panel())
    assert words.count("unknown while all masters are down") == 2, "the runs and the queue"
    assert "0 log entries" not in words


def test_the_quorum_is_lost_with_the_master_that_ends_the_majority():
    sim = af.Simulation(masters=5, workers=1, seed=1)
    for master in list(sim.masters)[:4]:
        sim.run_for(2).kill(master)
    assert live_data(PanelScene(sim.run_for(1)))["last_seen_at"] == 6


def test_the_counts_of_an_election_with_a_quorum_are_current(sim):
    sim.kill(sim.leader)
    data = live_data(PanelScene(sim.run_for(0.01)))
    assert (data["leader"], data["last_seen"]) == (None, False)
    assert data["reigns"][-1][-1] == 0.01
