"""The lanes of locks: what they say, and that they stay small."""

from xml.etree import ElementTree as ET

import pytest

import agentflow as af
from agentflow.notebook.live.locks import LocksSection
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=2, max_tasks=500, seed=3).run_for(5)


def words(picture):
    return " ".join(each.text or "" for each in ET.fromstring(picture.svg()).findall(".//{*}text"))


def test_a_paused_holders_lease_runs_out_and_the_next_token_takes_over(sim):
    sim.submit(int, id="report", locks="ledger", duration=40)
    sim.map(abs, range(27), locks="ledger", duration=40)
    owner = sim.run_for(8).lock_rows()[0].owner
    assert f"held by report of run-1 on {owner}, token 1" in words(sim.plot.leases())
    assert "27 waiting: abs[0], abs[1], abs[2], …" in words(sim.plot.leases())
    before = sim.mark()
    sim.pause(owner)
    assert f"{owner} was paused, so token 1 of ledger expires in" in words(sim.run_for(2).plot.leases())
    assert "took over with token 2" in words(sim.run_for(40).plot.leases())
    assert "was paused" not in words(sim.rewind(before).plot.leases())


def test_among_a_thousand_keys_those_in_trouble_are_drawn(sim):
    flow = af.Workflow("many")
    for number in [*range(1000), 500]:
        flow.add(int, locks=f"key-{number}", duration=60)
    sim.submit(flow)
    sim.run_for(2).force_release("key-777")
    picture = sim.plot.leases()
    assert "999 of 1,000 keys held, 1 with waiters, 12 shown" in words(picture)
    assert {"key-500", "key-777"} < set(words(picture).split())
    assert len(picture.svg()) < 25_000
    assert "key-901" in words(sim.plot.leases("key-901"))


def test_brief_leases_share_a_shape(sim):
    sim.map(abs, range(300), locks="etl", duration=0.01).wait()
    assert "300 leases, from token 1" in (drawn := sim.plot.leases().svg())
    assert len(drawn) < 15_000


def test_names_stay_text(sim):
    name = "<b x='1'>&amp;"
    sim.submit(int, id=name, locks=name, duration=9)
    sim.run_for(1).force_release(name, f"{name}\x1b")
    assert f"token 1 of {name} was released by force ({name}" in words(sim.plot.leases())


def test_a_view_shows_nothing_without_locks_and_does_not_redraw_free_ones(sim):
    section, reading = LocksSection(), ClusterReading(sim, Tail())
    assert (section.snapshot(reading), section.still(sim)) == (None, "")
    assert "no lock has been used" in words(sim.plot.leases())
    sim.submit(int, locks="etl").wait()
    first = section.snapshot(reading)
    sim.run_for(100)
    assert LocksSection().snapshot(reading) == first
    assert "locks: 0 of 1 key held" in section.still(sim)


def test_the_legend_has_only_the_symbols_in_use(sim):
    sim.submit(int, locks="ledger", duration=1).wait()
    assert words(sim.run_for(1).plot.leases()).endswith("# token")
    sim.submit(int, locks="ledger", duration=9)
    assert words(sim.run_for(1).plot.leases()).endswith("# token time left")
