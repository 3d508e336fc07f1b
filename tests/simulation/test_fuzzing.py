"""Clusters drawn from seeds: every promise kept under every fault, and a row for every seed."""

import math
import sys
import warnings

import pytest

import agentflow as af
from agentflow.core.raft import membership
from agentflow.core.raft.log import RaftLog
from agentflow.errors import InvalidConfig
from agentflow.labs.fuzzing import Fuzz, Totals, fuzzed
from agentflow.simulation.sweep import Trial, trials, try_seed

COLUMNS = [name for name in Trial.__struct_fields__ if name != "safety_violated"]


def quick(seed):
    sim = af.Simulation(masters=3, seed=seed, config=af.RaftConfig.fast())
    sim.load(af.KeyValueLoad(2, 2))
    return sim.run_for(2)


def test_a_seed_draws_the_same_cluster_again():
    again = [fuzzed(5, seconds=6) for _ in range(2)]
    assert again[0].trace.digest() == again[1].trace.digest()


def test_the_line_of_a_drawn_cluster_makes_it_again():
    sim = fuzzed(5, seconds=6, nemesis="crash,loss")
    names = {}
    exec(sim.origin, names)
    assert not af.diff(sim, names["sim"])


def test_the_line_of_a_drawn_cluster_that_somebody_went_on_with_makes_all_of_it_again():
    sim = fuzzed(11, masters=3, seconds=4)
    assert sim._reproduction().line.startswith("from agentflow.labs.fuzzing import fuzzed")
    sim.kill("master-1")
    sim.run_for(2)
    names = {}
    exec(sim._reproduction().line, names)
    assert not af.diff(sim, names["sim"])


def test_seeds_draw_clusters_of_every_kind():
    drawn = [fuzzed(seed, seconds=0.5).recipe().spec for seed in range(24)]
    assert {spec.masters for spec in drawn} == {3, 5}
    assert {len(spec.workers) for spec in drawn} == {0, 1, 2, 3}
    assert {spec.config.pre_vote for spec in drawn} == {True, False}
    assert len({spec.compact_after for spec in drawn}) > 2


@pytest.mark.slow
def test_drawn_clusters_install_snapshots():
    kinds = {record.kind for seed in range(12) for record in fuzzed(seed, seconds=12).trace}
    assert {"snapshot", "compact"} <= kinds


def test_a_cluster_whose_snapshots_get_lost_works_again_in_time():
    # Found by fuzzing: two in a row were lost, and each was waited for for ten election time-outs.
    assert fuzzed(20096, seconds=30.0).check()


def test_members_that_need_the_vote_of_one_that_has_left_elect_a_leader_all_the_same():
    # Found by fuzzing: the word that the leaving is committed was lost, and the leaver's log was the longest.
    assert fuzzed(4973, masters=3, workers=3, seconds=30.0).check()


def test_a_moment_without_a_leader_at_the_end_is_no_want_of_liveness():
    # Found by fuzzing: three heartbeats in a row were lost, five seconds after the healing to the moment.
    assert fuzzed(4767, masters=5, workers=0, seconds=30.0).check()


def test_a_sweep_has_a_row_a_seed_in_their_order():
    table = af.sweep(quick, seeds=[4, 2, 9])
    assert list(table.seed) == [4, 2, 9]
    assert list(table.columns) == COLUMNS
    assert (table.verdict == "ok").all()
    assert (table.elections >= 1).all()
    assert (table.operations > 0).all()
    assert table.leader_s.between(0.1, 1).all()


@pytest.mark.slow
def test_processes_give_the_same_rows_and_do_not_run_the_script_again(tmp_path, monkeypatch):
    script = tmp_path / "script.py"
    script.write_text("raise SystemExit('run again')")
    monkeypatch.setattr(sys.modules["__main__"], "__spec__", None)
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(script), raising=False)
    here = sorted(trials(quick, range(10), processes=1), key=lambda trial: trial.seed)
    there = sorted(trials(quick, range(10), processes=2), key=lambda trial: trial.seed)
    for trial in (*here, *there):
        trial.wall_s = 0.0
    assert str(here) == str(there)


def test_a_violation_is_in_its_row_with_the_place_and_the_line(monkeypatch):
    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda log, index, term: True)
    fuzz = Fuzz(masters=3, seconds=15, nemesis="partition,crash")
    trial = next(trial for trial in trials(fuzz.scenario, range(40), processes=1) if trial.failed)
    assert trial.verdict in ("violated", "error")
    assert trial.explanation
    if trial.verdict == "violated":
        assert f"fuzzed({trial.seed}, " in trial.line
        assert 0 < trial.first_bad_s <= 15


def test_a_run_that_raises_is_a_row_too():
    def scenario(seed):
        raise ZeroDivisionError("no cluster today")

    trial = try_seed(scenario, 3)
    assert trial.verdict == "error"
    assert "no cluster today" in trial.explanation
    assert math.isnan(trial.leader_s)


def test_a_seed_whose_scenario_raises_tells_the_error_first_and_the_users_lines():
    def slips(seed):
        return {}["sim"]

    told = af.sweep(slips, range(1)).explanation[0]
    assert told.startswith("KeyError: 'sim'\n")
    assert 'return {}["sim"]' in told
    assert "sweep.py" not in told


class Asker:
    """Asks all others, and answers when the last has replied."""

    def on_local(self, msg, ctx):
        self.request, self.left = ctx.request, len(ctx.peers)
        ctx.broadcast({"type": "ASK"})

    def on_ASK(self, msg, source, ctx):
        ctx.reply({"type": "YES"})

    def on_YES(self, msg, source, ctx):
        self.left -= 1
        if not self.left:
            ctx.reply("all", to=self.request)


def ask_all(seed):
    sim = af.Simulation(seed=seed, nodes=(seed + 2) * [Asker])
    sim.ask("n1", "go")
    return sim


def cost(sim):
    (request,) = sim.frames.requests().itertuples()
    return {"delays": request.delays, "sent": request.messages}


@pytest.mark.parametrize("processes", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_what_a_sweep_measures_becomes_columns(processes):
    table = af.sweep(ask_all, range(3), measure=cost, processes=processes)
    assert list(table.delays) == [2, 2, 2]
    assert list(table.sent) == [2, 4, 6]
    assert list(table.columns[:-2]) == COLUMNS


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("processes", [1, 2])
@pytest.mark.parametrize(
    ("measured", "advice"),
    [(3, "it must return numbers by name"), ({"seed": 3}, "there is a column 'seed' already")],
)
def test_a_measure_that_makes_no_columns_ends_the_sweep(measured, advice, processes):
    with pytest.raises(af.InvalidConfig, match=advice):
        af.sweep(ask_all, [1, 2], measure=lambda sim: measured, processes=processes)


def test_a_sweep_whose_scenario_forgets_the_seed_is_warned_of():
    with pytest.warns(
        UserWarning, match="all 3 runs had the seed 0 and look the same; pass the scenario.s seed on"
    ) as told:
        table = af.sweep(lambda seed: af.Simulation(masters=3, seed=0).run_for(5), range(3))
    assert told[0].filename == __file__
    assert "drawn_from" not in table
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        af.sweep(lambda seed: af.Simulation(masters=3, seed=0).run_for(seed), range(1, 3))


def test_a_sweep_says_what_it_was_not_given():
    forgets = af.sweep(lambda seed: None, range(1))
    assert "it must return the simulation" in forgets.explanation[0]
    with pytest.raises(InvalidConfig, match=r"seeds must be several seeds, such as range\(5\)"):
        af.sweep(quick, 5)
    with pytest.raises(InvalidConfig, match="3 is not a scenario"):
        af.sweep(3)
    assert af.sweep(quick, []).dtypes.equals(af.sweep(quick, [1]).dtypes)


def test_faults_that_do_not_land_are_missed():
    totals = Totals()
    totals.add(Trial(1, virtual_s=30, landed={"crash": 1}))
    assert totals.missed(["crash", "loss"]) == []
    totals.add(Trial(2, virtual_s=600))
    assert totals.missed(["crash", "loss"]) == ["loss"]


def test_what_cannot_be_is_refused_with_words():
    with pytest.raises(InvalidConfig, match="seconds"):
        fuzzed(1, seconds=0)
    with pytest.raises(InvalidConfig, match="there is no fault 'flood'"):
        fuzzed(1, nemesis="flood")
    with pytest.raises(InvalidConfig, match="processes"):
        list(trials(quick, [1], processes=0))


def test_a_disk_that_fails_one_write_is_believed_by_nobody(elected):
    # The write behind the one that failed is empty: it says that what came before is there.
    # Told of each commit at once, a follower has a write behind the one that failed: an empty one, which says that
    # what came before is there.
    sim = elected(disk_ms=(1, 20), config=af.RaftConfig.fast(commit_notice_ms=0))
    follower = next(m for m in sim.masters if m != sim.leader)
    for number in range(40):
        sim.request("c", "set", "x", number)
        sim.run_for(0.004)
        if number == 20:
            sim.fail_disk(follower)
    sim.run_for(1)
    assert len([r for r in sim.trace if r.kind == "persist_failed"]) > 1
    sim.restart(follower)
    assert sim.run_for(2).check()


def test_members_and_leaders_change_while_everything_else_goes_on(busy):
    sim = busy(3, until=10)
    sim.load(af.MembershipLoad(every=(0.1, 0.5), transfers=0.4, until=10))
    sim.run_to(17)
    assert sim.check(), sim.check()
    found = {record.kind for record in sim.trace}
    assert {"transfer", "config"} <= found
    confs = {record.payload.conf for record in sim.trace if record.kind == "config"}
    assert any(conf.learners for conf in confs)
    assert any(conf.voters_outgoing for conf in confs)
    assert sim.prove_deterministic(process=False)


def test_what_an_operator_asks_of_the_wrong_master_is_refused_and_nothing_breaks(elected):
    from agentflow.core.raft import ConfigChange, Transfer

    sim = elected()
    follower = next(m for m in sim.masters if m != sim.leader)
    for request in (ConfigChange.of(remove=[sim.leader]), Transfer(follower)):
        told = []
        sim._backend.deployment.host.ask(
            follower, request, lambda answer, final, told=told: told.append(answer)
        )
        sim.run_for(1)
        assert isinstance(told[0], af.NotLeader)
    assert sim.check()


def bereaved(seed):
    """Four masters that change and then lose a minority for good, the leader and its last words with it."""
    wires = af.Network(latency_ms=(20, 60))
    sim = af.Simulation(masters=4, seed=seed, config=af.RaftConfig.fast(), network=wires)
    sim.load(af.LastWords(2.0))
    return sim.run_for(12)


@pytest.mark.filterwarnings("ignore:masters=4 is even")
def test_a_majority_that_cannot_lead_without_the_dead_is_a_broken_promise(monkeypatch):
    sims = [bereaved(seed) for seed in (5, 16, 23)]
    assert all(sim.check() for sim in sims)
    assert all(sim.leader and "crash" in {record.kind for record in sim.trace} for sim in sims)

    def in_force_at_the_leader(raft):
        return raft.is_leader and not raft.conf.voters_outgoing and raft.pending_config_index <= raft.applied

    monkeypatch.setattr(membership, "is_settled", in_force_at_the_leader)
    verdict = bereaved(16).check()
    assert verdict.is_violated
    assert "there is no leader" in str(verdict)
    assert "af.LastWords(2.0)" in verdict.reproduction.line
