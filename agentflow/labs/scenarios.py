"""Classic situations in Raft, each returned as a simulation that is paused at the interesting point.

`split_vote().script()` shows the steps that set a scenario up. Scenarios can be rewound, branched, drawn
and checked like any other simulation. The seed only determines the latencies: every seed that works leads
to the same outcome. In a notebook, the player narrates a scenario step by step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from agentflow.core.raft import RaftConfig, RaftStatus
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.simulation.simulation import Simulation
from agentflow.simulation.story import StepSpec, match_steps

WAIT_LIMIT = 10.0
"""The virtual seconds that a scenario waits for each of its conditions."""


def scenario(name: str, seed: int = 7, **options: Any) -> Simulation:
    """Return a scenario by name.

    Parameters
    ----------
    name : str
        One of `SCENARIOS`; hyphens and underscores count as spaces.
    seed : int
        Determines the latencies.
    **options
        The keyword arguments of that scenario's function.

    Examples
    --------
    >>> scenario("figure 8").check()
    <Verdict ok: simulation>
    """
    make = SCENARIOS.get(str(name).replace("_", " ").replace("-", " ").lower())
    if make is None:
        raise InvalidConfig(
            f"there is no scenario {name!r}; choose one of {', '.join(SCENARIOS)}", field="name"
        )
    return make(seed, **options)


def split_vote(seed: int = 7, *, masters: int = 3) -> Simulation:
    """Return a split vote: all masters time out at once and vote for themselves, so none gets a majority.

    The simulation is paused after the votes of the first term. If you run it further, randomized election
    timeouts let one master start before the others and win.

    Examples
    --------
    >>> sim = split_vote()
    >>> sim.leader, sim.frames.elections().votes.tolist()
    (None, [1, 1, 1])
    >>> sim.run_until(lambda s: s.leader)
    True
    """
    sim = _cluster(masters, seed, pre_vote=False)
    for master in sim.masters:
        sim.timeout(master)
    # Long enough for one round trip, and shorter than any election timeout.
    return _narrated(sim.run_for(0.02), SPLIT_VOTE)


def avoided_split_vote(seed: int = 7, *, masters: int = 3) -> Simulation:
    """Return an election in which one master times out well before the others, and wins at once.

    Examples
    --------
    >>> sim = avoided_split_vote()
    >>> sim.leader, sim.frames.elections().votes.tolist()
    ('master-1', [2])
    """
    sim = _cluster(masters, seed, pre_vote=False)
    sim.timeout("master-1")
    _await(sim, lambda: sim.leader == "master-1")
    return _narrated(sim, AVOIDED_SPLIT_VOTE)


def log_catch_up(seed: int = 7, *, entries: int = 12) -> Simulation:
    """Return a run in which a leader repairs the log of a follower that has missing and conflicting entries.

    The first leader is partitioned with entries that it cannot commit, and the second commits others at
    the same indexes. The third starts by assuming that all logs match its own, and backtracks when the
    old leader rejects its entries. The simulation is paused when all logs are identical again.

    Parameters
    ----------
    seed : int
        Determines the latencies.
    entries : int
        The number of entries that the partitioned master misses.

    Examples
    --------
    >>> sim = log_catch_up()
    >>> len({master.status().last_index for master in sim.masters.values()})
    1
    >>> [record.payload.hint for record in sim.trace if record.kind == "rejected"]
    [3]
    """
    sim = _cluster(3, seed, max_inflight_messages=4)
    old = _elect(sim, "master-1")
    sim.partition({old}, _masters_except(sim, old))
    for number in range(2):
        sim.request("c", "set", "lost", number)
        sim.run_for(0.02)
    _await(sim, lambda: sim.leader not in (None, old))
    for number in range(entries):
        sim.client("d").set(f"kept-{number}", number)
    (third,) = _masters_except(sim, old, sim.leader or old)
    sim.transfer_leadership(third)
    sim.heal()
    last = _status(sim, sim.leader or old).last_index
    _await(sim, lambda: all(_status(sim, master).commit_index >= last for master in sim.masters))
    return _narrated(sim, LOG_CATCH_UP)


def figure_8(seed: int = 7) -> Simulation:
    """Return figure 8 of the Raft paper: an entry of an earlier term is on a majority, but is not committed.

    The simulation is paused at the end, when `master-5` has overwritten that entry. No property is
    violated, because the leader of the third term did not commit an entry of the first by counting its
    replicas. Stages (b), (c) and (d) of the figure begin with the three crashes in the trace.

    Examples
    --------
    >>> sim = figure_8()
    >>> b, c, d = (record for record in sim.trace if record.kind == "crash")
    >>> before = sim.state_at(d).masters
    >>> [name for name, status in before.items() if status.last_index >= 2]
    ['master-1', 'master-2', 'master-3']
    >>> before["master-1"].commit_index
    1
    """
    config = {"pre_vote": False, "check_quorum": False, "max_size_per_message": 1}
    sim = _cluster(5, seed, **config, max_inflight_messages=1)
    _elect(sim, "master-1")
    sim.partition({"master-1", "master-2"}, {"master-3", "master-4", "master-5"})
    sim.request("c", "set", "x", 1)
    _await(sim, lambda: _status(sim, "master-2").last_index == 2)
    sim.kill("master-1")
    sim.hold(source="master-5", type="MsgApp")
    _campaign(sim, "master-5")
    sim.kill("master-5")
    _lose_held(sim)
    sim.restart("master-1")
    sim.partition({"master-1", "master-2", "master-3"}, {"master-4", "master-5"})
    _campaign(sim, "master-1")
    _await(sim, lambda: _status(sim, "master-1").peers["master-3"].match == 2)
    assert _status(sim, "master-1").commit_index < 2, "copies of an entry of an earlier term do not count"
    sim.hold(source="master-1")
    sim.kill("master-1")
    _lose_held(sim)
    sim.partition({"master-1", "master-2"}, {"master-3", "master-4", "master-5"})
    sim.restart("master-5")
    _campaign(sim, "master-5")
    _await(sim, lambda: sim.leader == "master-5")
    sim.heal()
    sim.restart("master-1")
    last = _status(sim, "master-5").last_index
    _await(sim, lambda: all(_status(sim, master).commit_index >= last for master in sim.masters))
    return _narrated(sim, FIGURE_8)


def partitioned_leader(seed: int = 7) -> Simulation:
    """Return a run in which the leader is partitioned with a minority, and the majority elects another.

    The old leader cannot commit, so its clients get no reply. It steps down after an election timeout
    without contact with a majority. The simulation is paused after the partition has healed and the
    minority's entries have been overwritten.

    Examples
    --------
    >>> sim = partitioned_leader()
    >>> sim.leader != "master-1", sim.client("d").get("x"), sim.check()
    (True, 'majority', <Verdict ok: simulation>)
    """
    sim = _cluster(5, seed)
    old = _elect(sim, "master-1")
    sim.client("c").set("x", "both")
    sim.client("d")
    sim.partition({old, "master-2", "c"}, _masters_except(sim, old, "master-2") | {"d"})
    sim.request("c", "set", "x", "minority", timeout=1.0)
    _await(sim, lambda: sim.leader not in (None, old))
    sim.client("d").set("x", "majority")
    _await(sim, lambda: _status(sim, old).role != "leader")
    sim.run_for(1.0)
    sim.heal()
    last = _status(sim, sim.leader or old).last_index
    _await(sim, lambda: all(_status(sim, master).commit_index >= last for master in sim.masters))
    return _narrated(sim, PARTITIONED_LEADER)


def disruptive_server(seed: int = 7, *, pre_vote: bool = True) -> Simulation:
    """Return a run in which a master is isolated for twenty election timeouts and then rejoins.

    With pre-vote, its term does not grow while it is isolated, and the leader stays in place. Without, it
    returns with a much higher term and forces the leader to step down.

    Parameters
    ----------
    seed : int
        Determines the latencies.
    pre_vote : bool
        Whether to use pre-vote (Raft thesis, section 9.6). False also turns off `check_quorum`, which
        makes followers ignore candidates while they hear from a leader.

    Examples
    --------
    >>> sim = disruptive_server()
    >>> sim.leader, sim.masters["master-3"].status().term
    ('master-1', 1)
    >>> disruptive_server(pre_vote=False).masters["master-3"].status().term > 10
    True
    """
    sim = _cluster(3, seed, pre_vote=pre_vote, check_quorum=pre_vote)
    leader = _elect(sim, "master-1")
    sim.partition({"master-3"}, _masters_except(sim, "master-3"))
    sim.run_for(20 * 0.3)
    assert sim.leader == leader
    sim.heal()
    sim.run_for(1.0)
    _await(sim, lambda: sim.leader is not None)
    return _narrated(sim, DISRUPTIVE_WITH_PRE_VOTE if pre_vote else DISRUPTIVE_WITHOUT_PRE_VOTE)


SCENARIOS: dict[str, Callable[..., Simulation]] = {
    "split vote": split_vote,
    "avoided split vote": avoided_split_vote,
    "log catch up": log_catch_up,
    "figure 8": figure_8,
    "partitioned leader": partitioned_leader,
    "disruptive server": disruptive_server,
}
"""The scenarios by name."""


# --- helpers ----------------------------------------------------------------------------------


def _cluster(masters: int, seed: int, **config: Any) -> Simulation:
    return Simulation(masters=masters, seed=seed, config=RaftConfig.fast(**config))


def _narrated(sim: Simulation, steps: tuple[StepSpec, ...]) -> Simulation:
    sim.story = match_steps(sim.trace, steps)
    return sim


def _status(sim: Simulation, master: NodeId) -> RaftStatus:
    status = sim.masters[master].status()
    assert status is not None, f"{master} is down"
    return status


def _masters_except(sim: Simulation, *without: NodeId) -> set[NodeId]:
    return {master for master in sim.masters if master not in without}


def _await(sim: Simulation, condition: Callable[[], bool]) -> None:
    if not sim.run_until(lambda _: condition(), limit=WAIT_LIMIT):
        raise AssertionError(f"the scenario develops differently with seed {sim.seed}; use another seed")


def _elect(sim: Simulation, master: NodeId) -> NodeId:
    """Elect a master, and wait until all others have committed its first entry."""
    sim.timeout(master)
    _await(sim, lambda: sim.leader == master)
    _await(sim, lambda: all(_status(sim, other).commit_index >= 1 for other in sim.masters))
    return master


def _campaign(sim: Simulation, master: NodeId) -> None:
    """Start elections on a master until it wins; the others may have a higher term at first."""
    for _ in range(20):
        sim.timeout(master)
        if sim.run_until(lambda _: _status(sim, master).role == "leader", limit=0.05):
            return
    raise AssertionError(f"{master} is not elected with seed {sim.seed}; use another seed")


def _lose_held(sim: Simulation) -> None:
    """Drop all held messages, and stop holding new ones."""
    for number in sim.pending().query("held").message:
        sim.drop(int(number))
    sim.release()


# --- narration ----------------------------------------------------------------------------------------------

# Each step is located by an event, never by a time or a term, so the narration works for any seed.
# Only its last sentence may tell the future, because that is the one that the player can hide.

Trigger: TypeAlias = Callable[[Record], bool]


def _begins(_: Record) -> bool:
    return True


def _leads(node: str = "") -> Trigger:
    return lambda r: r.kind == "role" and r.payload.role == "leader" and r.node == (node or r.node)


def _steps_down(node: str) -> Trigger:
    return lambda r: r.kind == "role" and r.payload.role == "follower" and r.node == node


def _is(kind: str, *nodes: str) -> Trigger:
    return lambda r: r.kind == kind and (not nodes or r.node in nodes)


def _writes(node: str, index: int) -> Trigger:
    return lambda r: (
        r.kind == "persist" and r.node == node and any(each.index == index for each in r.payload.entries)
    )


def _acknowledges(node: str, index: int) -> Trigger:
    """Match the moment at which the leader learns that a follower has stored an entry."""
    reply = ("deliver", "MsgAppResp", node)
    return lambda r: (r.kind, r.type, r.source) == reply and not r.payload.reject and r.payload.index == index


def _votes(*, granted: bool) -> Trigger:
    return lambda r: r.kind == "vote" and r.payload.granted is granted and r.payload.candidate != r.node


SPLIT_VOTE: Final = (
    StepSpec(
        _is("fault"),
        "All masters time out at once: each becomes a candidate and votes for itself.",
        "A master has one vote per term, and each has used its own.",
        "their vote requests cross in the network.",
    ),
    StepSpec(
        _votes(granted=False),
        "{node} refuses its vote: it has voted for itself.",
        "A candidate needs the votes of a majority.",
        "the others refuse too, and the candidates count their votes.",
    ),
    StepSpec(
        None,
        "The votes are split: the term ends without a leader.",
        "Each master waits for a random time before it tries again, so that a second tie is unlikely.",
        "press play, and see which master times out first.",
    ),
)

AVOIDED_SPLIT_VOTE: Final = (
    StepSpec(
        _begins,
        "master-1 times out first, and requests votes.",
        "Election timeouts are randomized, so one master usually starts well before the others.",
        "the others answer.",
    ),
    StepSpec(
        _votes(granted=True),
        "{node} votes for master-1.",
        "It is not a candidate itself, so it had not voted in this term.",
        "master-1 counts a majority.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "It appends an empty entry, a no-op: committing that also commits any entries of earlier terms.",
        "the entry reaches a majority.",
    ),
    StepSpec(None, "The entry is committed.", "From here on master-1 can serve clients."),
)

LOG_CATCH_UP: Final = (
    StepSpec(
        _begins,
        "Three masters start, and none of them leads.",
        "Their logs are empty.",
        "master-1 is elected. Later it misses many entries, and has to catch up.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "It begins its term with an empty entry, a no-op.",
        "all three store that entry, and then the network cuts master-1 off.",
    ),
    StepSpec(
        _writes("master-1", 3),
        "master-1 is cut off. It has written entries 2 and 3, which reach no other master.",
        "Without a majority it can commit nothing.",
        "the two others elect a leader.",
    ),
    StepSpec(
        _leads(),
        "{node} leads term {term}.",
        "Its no-op is entry 2, where master-1 has a different entry.",
        "clients write, and master-1 misses all of it.",
    ),
    StepSpec(
        _leads(),
        "{node} takes over, in term {term}.",
        "A new leader does not know the others' logs. It assumes that they are like its own.",
        "the partition heals, and the new leader contacts master-1.",
    ),
    StepSpec(
        _is("reject", "master-1"),
        "master-1 rejects the leader's entries: the preceding entry is not in its log.",
        "Its reply has a hint where their logs may match, so the leader need not go back one entry at a time.",
        "the leader sends everything from there on.",
    ),
    StepSpec(
        None,
        "master-1 has replaced its conflicting entries and received the rest: all logs are the same again.",
        "Its old entries were never committed, so replacing them loses no acknowledged write.",
    ),
)

FIGURE_8: Final = (
    StepSpec(
        _begins,
        "Five masters start, and none of them leads.",
        "This is figure 8 of the Raft paper. Is an entry safe once it is on a majority of the masters?",
        "master-1 is elected.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "It begins its term with an empty entry, a no-op.",
        "all five store that entry, and then a client writes while the network is partitioned.",
    ),
    StepSpec(
        _writes("master-2", 2),
        "The client's write is entry 2 on master-1 and master-2.",
        "Two of five are not a majority, so it is not committed.",
        "master-1 crashes, and master-5 starts an election.",
    ),
    StepSpec(
        _leads("master-5"),
        "master-5 leads term {term}, with the votes of master-3 and master-4.",
        "None of the three has the client's write. master-5 appends its no-op at the same index.",
        "it crashes before it replicates that entry, and master-1 comes back.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads again, in term {term}.",
        "It still has the client's write, and appends the no-op of its new term as entry 3.",
        "it sends the client's write to master-3.",
    ),
    StepSpec(
        _acknowledges("master-3", 2),
        "master-1 learns that the client's write is on master-1, master-2 and master-3: a majority.",
        "It does not commit the write, which is from an earlier term. Entry 3, of its own term, has no majority.",
        "master-1 crashes again, and master-5 comes back.",
    ),
    StepSpec(
        _leads("master-5"),
        "master-5 leads term {term}.",
        "master-3 could vote for it, because the last entry of master-5 has a higher term than its own last entry.",
        "master-5 replicates its log to the others.",
    ),
    StepSpec(
        _is("replace"),
        "{node} overwrites the client's write with the entry of master-5.",
        "If master-1 had committed it, an acknowledged write would be lost here.",
        "the others follow.",
    ),
    StepSpec(
        None,
        "All five logs are the same again.",
        "The client's write is gone, but it was never acknowledged.",
    ),
)

PARTITIONED_LEADER: Final = (
    StepSpec(
        _begins,
        "Five masters start, and none of them leads.",
        "Any three of them are a majority.",
        "master-1 is elected. Later it is cut off with a minority.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "All masters are connected.",
        "it commits a client's first write, and then the network is partitioned.",
    ),
    StepSpec(
        _writes("master-2", 3),
        "The network is partitioned. master-1 has another write, and only master-2 gets it.",
        "Two of five are not a majority: the client waits for an answer.",
        "the three others time out.",
    ),
    StepSpec(
        _leads(),
        "{node} leads term {term} on the other side.",
        "Even if master-1 still acts as leader, its term is lower and only the new leader has a majority.",
        "the minority, which cannot reach a majority, is left without a leader.",
    ),
    StepSpec(
        _is("quorum-lost", "master-1"),
        "master-1 steps down.",
        "It has not heard from a majority for an election timeout, so there may be a newer leader.",
        "the client of the majority gets its answer, and that of the minority does not.",
    ),
    StepSpec(
        _is("info", "c"),
        "The client of the minority gives up.",
        "It got no reply, so it cannot know whether its write took effect.",
        "the partition heals.",
    ),
    StepSpec(
        _is("replace", "master-1", "master-2"),
        "{node} replaces the write of the minority.",
        "It was never committed. What the majority committed stays.",
        "all logs become the same.",
    ),
    StepSpec(None, "All five logs are the same again.", "All clients read what the majority wrote."),
)

_ISOLATION: Final = (
    StepSpec(
        _begins,
        "Three masters start, and none of them leads.",
        "Any two of them are a majority.",
        "master-1 is elected. Later master-3 is isolated for a long time, and rejoins.",
    ),
    StepSpec(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "All masters are connected.",
        "the network cuts master-3 off.",
    ),
)

DISRUPTIVE_WITH_PRE_VOTE: Final = (
    *_ISOLATION,
    StepSpec(
        _is("election", "master-3"),
        "master-3 hears from no leader, and asks whether it could win an election.",
        "This is the pre-vote: its term stays {term} unless a majority says yes.",
        "it gets no answer, and keeps retrying until the partition heals.",
    ),
    StepSpec(
        _steps_down("master-3"),
        "The partition has healed, and master-3 hears from the leader again.",
        "It has the same term as the leader, so nothing changes.",
        "a second passes.",
    ),
    StepSpec(None, "master-1 still leads.", "Without the pre-vote, master-3 would have deposed it."),
)

DISRUPTIVE_WITHOUT_PRE_VOTE: Final = (
    *_ISOLATION,
    StepSpec(
        _is("election", "master-3"),
        "master-3 hears from no leader, and starts an election for the next term.",
        "Without the pre-vote, every attempt raises its term.",
        "it gets no replies, and keeps retrying until the partition heals.",
    ),
    StepSpec(
        _steps_down("master-1"),
        "master-1 learns of term {term}, and steps down.",
        "A higher term always wins. A healthy leader is deposed by a master that was merely isolated.",
        "a new leader has to be elected.",
    ),
    StepSpec(_leads(), "{node} leads term {term}.", "Pre-vote avoids this election."),
)
