"""Traces whose oldest records are missing: nobody is blamed for what was not seen, and nothing is said to be kept."""

import functools
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

import agentflow as af
from agentflow.agents.mail_facts import mail_facts
from agentflow.check import (
    History,
    MailFact,
    TaskFact,
    check_linearizable,
    judge_messaging,
    judge_once,
    judge_raft,
    judge_scheduling,
)
from agentflow.check.masters.masters_tables import task_facts
from agentflow.check.verdict import Outcome
from agentflow.core.raft.log import RaftLog
from agentflow.labs.fuzzing import fuzzed

SEEDS = st.integers(0, 23)
PLACES = st.floats(0, 1, exclude_min=True)


@functools.cache
def honest(seed):
    """A drawn cluster under every fault: crashes, partitions, failing disks, masters that come and go."""
    return fuzzed(seed, seconds=8)


def cut(records, place):
    return records[max(1, math.ceil(place * len(records)) - 1) :]


def unknown(verdict):
    assert verdict.outcome is Outcome.UNKNOWN, verdict.explanation
    assert not verdict.violations()
    return True


@pytest.mark.slow
@given(SEEDS, PLACES, st.booleans())
def test_judges_of_raft_neither_blame_nor_praise_what_they_did_not_see(seed, place, told_voters):
    sim = honest(seed)
    assert judge_raft(sim.trace)
    records = cut(list(sim.trace), place)
    verdict = judge_raft(
        records,
        voters=tuple(sim.masters) if told_voters else (),
        healed=[record.time for record in sim.trace if record.kind == "healed"],
        within=5,
        now=sim.now,
    )
    assert unknown(verdict)
    assert {part.outcome for part in verdict.parts} == {Outcome.UNKNOWN}
    assert "oldest records are missing" in verdict.explanation


@given(SEEDS, PLACES)
def test_what_clients_saw_is_not_judged_without_its_beginning(seed, place):
    records = cut(list(honest(seed).trace), place)
    assert unknown(check_linearizable(History.from_records(records), "kv"))


@given(SEEDS, PLACES)
def test_whether_commands_took_effect_once_is_told_only_from_all_entries(seed, place):
    sim = honest(seed)
    tables = {
        node: (master.raft.applied, master.plane.keys) for node, master in sim.masters_up().items() if master
    }
    assert not judge_once(cut(list(sim.trace), place), tables).is_violated


@given(SEEDS, PLACES)
def test_tasks_are_not_blamed_for_what_was_not_seen(seed, place):
    facts = list(task_facts(honest(seed).plane()))
    assert judge_scheduling(facts, settled=False)
    assert unknown(judge_scheduling(cut(facts, place), settled=False, whole=False))


@functools.cache
def chatting():
    """Agents who talk while the network loses, copies and delays what they say."""
    sim = af.Simulation(masters=0, seed=5, network=af.Network(latency_ms=(1, 40)))
    a, b, c = (sim.agent(name) for name in "abc")
    for agent in (b, c):
        agent.on("task_request", "notification")(lambda message: message.content)
    sim.nemesis("loss,delay,duplicate,crash,pause", until=15)
    for number in range(150):
        if sim._backend.deployment.host.state("a") == "up":
            a.request("bc"[number % 2], number, timeout_ms=300).ignore()
            a.broadcast(af.AgentMessage("notification", number))
        sim.run_for(0.1)
    return sim.run_for(5)


@given(PLACES)
def test_agents_are_not_blamed_for_what_was_not_seen(place):
    records = list(chatting().trace)
    assert judge_messaging(mail_facts(records))
    assert unknown(judge_messaging(mail_facts(cut(records, place)), whole=False))


# --- and what can be seen is still found --------------------------------------------------------------------


@pytest.fixture
def careless(monkeypatch):
    """A cluster whose masters vote for anybody, and what is found in it."""
    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda log, index, term: True)
    for seed in range(30):
        sim = af.Simulation(masters=3, seed=seed, config=af.RaftConfig.fast())
        sim.load(af.KeyValueLoad(2, 2, until=8))
        sim.nemesis(af.Nemesis("partition", "crash", every=(0.2, 0.8), seconds=(0.3, 1.5)), until=8)
        sim.run_to(10)
        verdict = judge_raft(sim.trace)
        if verdict.is_violated:
            return list(sim.trace), verdict
    raise AssertionError("nothing was broken in thirty runs")


@pytest.mark.parametrize("share", [0.2, 0.5, 0.8])
def test_what_is_broken_after_the_cut_is_found_as_in_the_whole_trace(careless, share):
    records, whole = careless
    begin = int(share * min(part.evidence[0].seq for part in whole.violations()))
    found = judge_raft(records[begin:])
    assert {part.promise for part in found.violations()} == {part.promise for part in whole.violations()}
    assert found.first_bad is whole.first_bad


def test_what_is_broken_since_is_found_though_the_beginning_of_the_facts_is_missing():
    mail = [
        MailFact(0, "handled", 1, "a", "b"),
        MailFact(1, "sent", 3, "a", "b"),
        MailFact(2, "handled", 3, "a", "b"),
        MailFact(3, "handled", 2, "a", "b"),
        MailFact(4, "handled", 1, "a", "b"),
    ]
    found = judge_messaging(mail, whole=False)
    assert [part.promise for part in found.violations()] == ["fifo per pair", "at most once"]
    tasks = [
        TaskFact(0, "completed", "run-1", "a", attempt=1),
        TaskFact(1, "started", "run-1", "a", attempt=4),
        TaskFact(2, "submitted", "run-2", "a"),
        TaskFact(2, "submitted", "run-2", "b", deps=("a",)),
        TaskFact(3, "started", "run-2", "b", attempt=5),
    ]
    found = judge_scheduling(tasks, settled=False, whole=False)
    assert [part.promise for part in found.violations()] == ["inputs first", "completed once"]


def test_a_filtered_trace_can_be_said_to_be_whole():
    records = [each for each in honest(1).trace if each.kind in ("invoke", "return", "fail", "info")]
    assert not History.from_records(records).whole
    assert check_linearizable(History.from_records(records, whole=True), "kv")
