"""What a change of the masters leaves behind: a majority that can lead, and nobody who counts and is not there."""

import threading
import time

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.backends.checks import EvenMasters

pytestmark = pytest.mark.filterwarnings(f"ignore::{EvenMasters.__module__}.{EvenMasters.__name__}")


def led(seed=7, masters=3, **options):
    sim = af.Simulation(masters=masters, seed=seed, config=af.RaftConfig.fast(), **options)
    assert sim.run_until(lambda s: s.leader, limit=10)
    return sim


def lose(sim, master):
    """Let a master die for good, and what it was just saying with it."""
    sim.network.isolate(master)
    sim.kill(master)


def others(sim):
    return [master for master in sim.masters if master != sim.leader]


def cut_off_leader(sim):
    leader = sim.leader
    sim.partition({leader}, set(sim._backend.deployment.master_ids) - {leader})
    return leader


# --- a majority that can lead -------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("later", [0.0, 0.001, 0.004])
@pytest.mark.parametrize("change", ["remove", "remove a dead one", "remove the leader", "add", "replace two"])
def test_when_a_change_has_returned_the_leader_may_die_with_its_last_words(change, later):
    for seed in range(6):
        sim = led(seed, {"add": 3, "replace two": 3}.get(change, 4))
        sim.run_for(1)
        if change == "remove a dead one":
            sim.kill(others(sim)[0])
        if change == "add":
            sim.add_master()
        elif change == "replace two":
            for master in list(sim.masters)[:2]:
                sim.add_master()
                sim.remove_master(master)
        else:
            sim.remove_master(sim.leader if change == "remove the leader" else others(sim)[0])
        sim.run_for(later)
        sim.run_until(lambda s: s.leader)
        lose(sim, sim.leader)
        assert sim.run_until(lambda s: s.leader, limit=20 * 0.3), (seed, sim.diagnose())
        assert sim.run_for(3).check()


def test_a_live_cluster_leads_again_when_its_leader_dies_right_after_a_master_was_removed():
    for _ in range(5):
        with af.Cluster(masters=4, workers=0) as cluster:
            cluster.remove_master(others(cluster)[0])
            lose(cluster, cluster.leader)
            until(lambda cluster=cluster: cluster.leader, lambda: cluster.diagnose())


def test_a_master_that_leaves_is_there_until_the_others_can_do_without_it():
    sim = led(masters=4)
    gone = others(sim)[0]
    sim.slow(sim.leader, ms=20)
    sim.at(sim.now + 0.06, lambda s: s.kill(s.leader))  # in the middle of the change
    sim.remove_master(gone)
    assert gone not in sim._backend.deployment.host.nodes
    assert len(sim.masters) == 3
    assert sim.run_until(lambda s: s.leader, limit=5)


def test_leadership_is_handed_on_though_messages_get_lost():
    for seed in range(12):
        sim = led(seed, network=af.Network(latency_ms=(1, 10), loss=0.2))
        heir = others(sim)[0]
        sim.transfer_leadership(heir, timeout=30)
        assert sim.leader == heir


def test_of_two_masters_that_are_to_go_at_once_one_stays():
    with af.Cluster(masters=2, workers=0) as cluster:
        refused = []

        def remove(master):
            try:
                cluster.remove_master(master, timeout=SOON)
            except af.Refused as error:
                refused.append(error)

        threads = [threading.Thread(target=remove, args=(master,)) for master in ("master-1", "master-2")]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(refused) == 1
        assert len(cluster.masters) == 1


# --- a majority that a change would take away --------------------------------------------------------------


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("masters", [3, 5])
@pytest.mark.parametrize("fault", ["kill", "pause", "cut"])
def test_a_master_that_the_others_need_for_a_majority_stays_until_they_do_not(fault, masters):
    sim = led(masters=masters)
    away, needed = others(sim)[: masters // 2], others(sim)[-1]
    for master in away:
        {"kill": sim.kill, "pause": sim.pause, "cut": sim.network.isolate}[fault](master)
    for master in (needed, sim.leader):
        with pytest.raises(af.Refused, match=f"{master} cannot leave while {away[0]}"):
            sim.remove_master(master)
    leader = sim.leader
    assert sim.run_for(20).leader == leader
    sim.remove_master(away[0])
    sim.remove_master(needed if masters == 3 else away[1])
    assert sim.run_for(20).leader == leader


def test_a_removal_that_was_given_up_takes_no_majority_away_later():
    for seed in range(6):
        sim = led(seed, 5)
        leader, near, *far = sim.leader, *others(sim)
        sim.partition({leader, near}, set(far))
        with pytest.raises(af.TimedOut):
            sim.remove_master(far[0], timeout=0.01)
        sim.run_for(10)
        assert sim.leader in far, sim.diagnose()
        assert f"{far[0]} is leaving: without it the others would lack a majority" in str(sim.diagnose())
        sim.heal()
        sim.run_for(10)
        assert far[0] not in sim.masters
        assert sim.leader


# --- time, and what comes of a change that took too long ----------------------------------------------------


@pytest.mark.parametrize("timeout", [0.05, 1, 2.5])
def test_a_time_limit_is_kept_in_virtual_time(timeout):
    sim = af.Simulation(masters=3, seed=8)
    assert sim.run_until(lambda s: s.leader)
    for master in sim.masters:
        sim.network.isolate(master)  # so nobody can decide anything, whoever leads
    for change in (sim.add_master, lambda **limit: sim.remove_master("master-1", **limit)):
        began = sim.now
        with pytest.raises((af.TimedOut, af.Refused)):
            change(timeout=timeout)
        assert sim.now - began <= timeout + 1e-6


def test_a_time_limit_is_kept_on_a_live_cluster():
    with af.Cluster(masters=3, workers=0, config=af.RaftConfig(heartbeat_interval_ms=100)) as cluster:
        cut_off_leader(cluster)
        began = time.monotonic()
        with pytest.raises(af.TimedOut):
            cluster.add_master(timeout=0.2)
        # The call must not wait for the election timeout, which is 5 s.
        assert time.monotonic() - began < 4


@pytest.mark.parametrize("timeout", ["1", -1, True, float("nan")])
def test_what_is_no_time_limit_is_refused_before_anything_starts(timeout):
    sim = led()
    for change in (sim.add_master, lambda **limit: sim.remove_master("master-1", **limit)):
        with pytest.raises(af.InvalidConfig, match="timeout"):
            change(timeout=timeout)
    assert len(sim._backend.deployment.host.nodes) == 4


def test_a_master_that_came_too_late_joins_when_it_can():
    sim = led()
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut):
        sim.add_master(timeout=0.1)
    assert len(sim.masters) == 3
    with pytest.raises(
        af.NoSuchNode, match="'master-4' is not a voting master; these are: master-1, master-2, master-3"
    ):
        sim.transfer_leadership("master-4")
    sim.run_for(20)
    sim.heal()
    assert "master-4" in sim.run_for(5).masters
    assert sim.diagnose().cause == "well"


def test_whoever_asks_again_waits_for_the_master_that_is_still_joining():
    sim = led()
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut, match="add_master\\(\\) waits for it again"):
        sim.add_master(timeout=0.1)
    sim.heal()
    assert sim.add_master().id == "master-4"
    assert sim.add_master().id == "master-5"


def test_a_master_that_never_joined_can_be_called_off():
    sim = led()
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut):
        sim.add_master(timeout=0.1)
    sim.heal()
    sim.remove_master("master-4")
    assert "master-4" not in sim._backend.deployment.host.nodes
    assert list(sim.run_for(5).masters) == ["master-1", "master-2", "master-3"]


def test_a_master_that_left_too_late_has_left_when_it_is_removed_again():
    sim = led()
    gone = others(sim)[0]
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut, match="It leaves as soon as the other masters agree"):
        sim.remove_master(gone, timeout=0.1)
    assert gone in sim.masters
    sim.heal()
    sim.run_for(5)
    assert gone not in sim.masters
    sim.remove_master(gone)
    with pytest.raises(af.NoSuchNode):
        sim.remove_master("master-9")


def test_without_a_leader_nothing_begins_and_the_master_stays():
    sim = led()
    first, second = others(sim)
    sim.kill(sim.leader)
    sim.kill(first)
    with pytest.raises(
        af.TimedOut, match=f"{first} is still a master: no leader could begin to remove it within 2 s"
    ):
        sim.remove_master(first, timeout=2)
    with pytest.raises(af.Refused, match="there is no leader to admit a master"):
        sim.add_master()
    for master in list(sim.masters):
        sim.restart(master)
    sim.run_for(10)
    assert {first, second} < set(sim.masters)


def test_a_master_that_is_to_leave_does_so_though_the_leader_that_was_asked_falls():
    sim = led(masters=5)
    gone = others(sim)[0]
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut):
        sim.remove_master(gone, timeout=0.05)
    sim.kill(sim.leader)
    sim.run_for(5)
    assert gone not in sim.masters


def test_several_may_change_the_masters_at_once():
    with af.Cluster(masters=3, workers=0) as cluster:
        threads = [threading.Thread(target=cluster.add_master, kwargs={"timeout": SOON}) for _ in range(3)]
        threads.append(
            threading.Thread(target=cluster.remove_master, args=("master-1",), kwargs={"timeout": SOON})
        )
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert list(cluster.masters) == ["master-2", "master-3", "master-4", "master-5", "master-6"]


def test_a_change_that_was_given_up_is_made_again_by_who_goes_back_in_time():
    sim = led()
    cut_off_leader(sim)
    with pytest.raises(af.TimedOut):
        sim.add_master(timeout=0.1)
    sim.heal()
    sim.add_master()
    then = sim.now
    sim.run_for(3)
    digest = sim.trace.digest()
    sim.rewind(to=then)
    assert list(sim.masters)[-1] == "master-4"
    assert sim.run_for(3).trace.digest() == digest
