"""Elections over time show how terms ended, who was away, and for how long nobody led."""

import base64
import re

import pytest

import agentflow as af
from agentflow.notebook.pictures.svg import measure


@pytest.fixture(scope="module")
def sim():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.run_for(3)
    sim.kill(first)
    sim.run_until(lambda s: s.leader)
    sim.restart(first)
    sim.run_for(2)
    return sim


@pytest.mark.parametrize("width", [480, 960, 1400])
def test_kills_returns_and_the_time_without_a_leader_are_marked(sim, width, read):
    drawn = sim.plot.elections(width=width).svg()
    assert "master-1 was killed at" in drawn
    assert "master-1 restarted at" in drawn
    assert "no leader for" in read(drawn).words
    assert read(drawn).outside() == []


def test_a_bar_of_the_panel_has_room_for_the_leaders_name(sim, read):
    for width in (480, 960):
        drawn = sim.plot.panel(width=width).svg()
        assert "<title>master-1 was killed</title>" in drawn
        assert not any(word.endswith("…") for word, *_ in read(drawn).texts if word.startswith("mas"))


def test_the_mark_of_a_kill_does_not_cover_the_leaders_name():
    sim = af.Simulation(masters=3, seed=3)
    for _ in range(4):
        sim.run_until(lambda s: s.leader)
        sim.kill(gone := sim.leader)
        sim.run_until(lambda s: s.leader)
        sim.restart(gone)
    sim.run_for(60)
    drawn = sim.plot.panel(width=960).svg()
    marks = [float(x) for x in re.findall(r"<circle cx='([\d.]+)' cy='38' r='7'", drawn)]
    names = re.findall(r"<text x='([\d.]+)' y='49' [^>]*>(master-\d)<", drawn)
    assert marks
    assert names
    for left, name in names:
        half = measure(name, 11) / 2
        assert not any(abs(x - float(left) - half) < half + 7 for x in marks)


def test_a_saved_simulation_shows_the_logs_that_its_player_shows():
    sim = af.Simulation(masters=3, seed=1).run_for(6)
    [encoded, *_] = re.findall(r"<img [^>]*base64,([\w+/=]+)", sim._repr_mimebundle_()["text/html"])
    assert base64.b64decode(encoded).count(b"entry 1, term 1, committed") == 3
