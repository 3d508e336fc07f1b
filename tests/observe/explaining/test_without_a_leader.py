"""Whatever broke, `diagnose` names the least that brings a leader back: done, one leads, and not sooner."""

import random

import pytest

import agentflow as af
from agentflow.storage.faulty import FaultyDisk

PATIENCE = 15.0
"""Seconds, fifty election time-outs, after which who could lead does."""


def broken(seed):
    """A cluster whose masters have come, gone, died, stopped, lost their disks and been cut off, as the seed says."""
    rng = random.Random(seed)
    sim = af.Simulation(masters=rng.choice((1, 3, 5)), seed=seed, config=af.RaftConfig.fast())
    sim.run_until(lambda s: s.leader)
    for _ in range(rng.randint(1, 7)):
        master = rng.choice(list(sim.masters))
        act = rng.choice(("kill", "kill", "pause", "cut", "disk", "add", "remove", "lead", "wait"))
        try:
            if act in ("kill", "pause"):
                getattr(sim, act)(master)
            elif act == "cut":
                side = set(rng.sample(list(sim.masters), rng.randint(1, len(sim.masters))))
                sim.partition(side, set(sim._backend.deployment.master_ids) - side)
            elif act == "disk":
                sim.fail_disk(master)
                sim.request("c", "set", "x", 1)
            elif act == "add":
                sim.add_master(timeout=rng.choice((0.02, 2.0)))
            elif act == "remove":
                sim.remove_master(master, timeout=rng.choice((0.02, 2.0)))
            elif act == "lead" and sim.leader:
                sim.kill(sim.leader)
        except (af.TimedOut, af.Refused):
            pass
        sim.run_for(rng.choice((0.0, 0.005, 0.3, 3.0)))
    return sim.run_for(10)


def is_due_to_fail(sim):
    """Whether a disk will fail the next write: then no restart helps yet, and nobody could know."""
    disks = [sim._backend.deployment.host.disk(master) for master in sim._backend.deployment.master_ids]
    faulty = [disk for disk in disks if isinstance(disk, FaultyDisk)]
    return any(write > disk.writes for disk in faulty for write in disk.plan)


def leads(sim):
    """Whether somebody leads for good: one that was cut off just now thinks so for a while."""
    return sim.run_until(lambda s: s.leader, limit=PATIENCE) and bool(sim.run_for(2).leader)


def mend(sim, said, leave_out=None):
    """Do what was said, or all of it but one thing."""
    ways = [way for way in ("cluster.heal()",) if way in said.findings[0].said]
    ways += said.facts.get("back", ())
    for way in ways:
        if way == leave_out:
            continue
        if way == "cluster.heal()":
            sim.heal()
        elif f"cluster.resume({way!r})" in said:
            sim.resume(way)
        else:
            sim.restart(way)
    return ways


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 120, 20))
def test_what_diagnose_names_is_what_it_takes(first):
    causes = set()
    for seed in range(first, first + 20):
        sim = broken(seed)
        said = sim.diagnose()
        if sim.leader or is_due_to_fail(sim):
            continue
        causes.add(said.cause)
        assert said.cause in ("lost_quorum", "cut", "election"), (seed, said)
        begin = sim.now
        ways = mend(sim, said)
        assert leads(sim), (seed, said)
        for way in ways:
            sim.rewind(to=begin)
            mend(sim, said, leave_out=way)
            assert not leads(sim), (seed, way, said)
    assert causes
