"""Situations that everybody who learns Raft should have seen, each a simulation that stands where it shows.

What is done by hand in them is a script: `split_vote().script()` says how it is made. They can be rewound,
branched, drawn and judged like any other simulation, and they end the same for every seed that they work
with; the seed decides the latencies. In a notebook the player tells them from the beginning, step by step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from agentflow.core.raft import RaftConfig, RaftStatus
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.simulation.simulation import Simulation
from agentflow.simulation.story import Told, tell

__all__ = [
    "SCENARIOS",
    "avoided_split_vote",
    "disruptive_server",
    "figure_8",
    "log_catch_up",
    "partitioned_leader",
    "scenario",
    "split_vote",
]

WAIT_LIMIT = 10.0
"""Virtual seconds within which what a scenario waits for has come."""


def scenario(name: str, seed: int = 7, **options: Any) -> Simulation:
    """Give a scenario by its name.

    Parameters
    ----------
    name : str
        One of `SCENARIOS`; hyphens and underscores count as spaces.
    seed : int
        Decides the latencies.
    **options
        What that scenario takes besides.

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
    """Everybody's patience ends at once, and everybody votes for himself: nobody has a majority.

    It stands where the votes of the first term are counted. Let it run on, and random time-outs will have
    one master ask before the others.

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
    # Every request for a vote is answered within two ways, and no time-out is that short.
    return _narrated(sim.run_for(0.02), SPLIT_VOTE)


def avoided_split_vote(seed: int = 7, *, masters: int = 3) -> Simulation:
    """One master's patience ends well before the others': it has all votes before they ask for any.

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
    """A follower comes back that missed much and holds what nobody else does; the leader finds where they agree.

    The first leader was cut off with entries that it could not commit. The second has committed others in
    their place, and the third, who assumes that everybody's log is like its own, is told where that is not
    so. It stands where all logs are the same again.

    Parameters
    ----------
    seed : int
        Decides the latencies.
    entries : int
        How many entries the one that comes back has missed.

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
    """Figure 8 of the Raft paper: an entry of an earlier term is on a majority and yet not committed.

    It stands at the end: `master-5` has put its own entry in the place of the one that a majority held. No
    promise is broken, for the leader of the third term did not count copies of an entry of the first. The
    stages b, c and d of the figure begin with the three crashes of its trace.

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
    sim.request("c", "set", "x", "of the first term")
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
    """The leader is cut off with a minority: it can commit nothing, and another leads the majority.

    Whoever asks the old leader gets no answer; it steps down when it has heard from no majority for an
    election time-out. It stands after healing, when what the minority took is undone everywhere.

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
    """A master is alone for twenty time-outs and comes back.

    With pre-vote it has asked whether it could win, and its term has not moved: the leader stays. Without,
    it comes back with a term far above all others', and the leader must give way.

    Parameters
    ----------
    seed : int
        Decides the latencies.
    pre_vote : bool
        Whether candidates ask first (thesis 9.6). Without it nobody sticks to his leader either.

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


# --- how they are made ------------------------------------------------------------------------------------


def _cluster(masters: int, seed: int, **config: Any) -> Simulation:
    return Simulation(masters=masters, seed=seed, config=RaftConfig.fast(**config))


def _narrated(sim: Simulation, steps: tuple[Told, ...]) -> Simulation:
    sim.story = tell(sim.trace, steps)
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
    """Have a master elected, and everybody know it."""
    sim.timeout(master)
    _await(sim, lambda: sim.leader == master)
    _await(sim, lambda: all(_status(sim, other).commit_index >= 1 for other in sim.masters))
    return master


def _campaign(sim: Simulation, master: NodeId) -> None:
    """Let a master stand until it is elected: the others may be ahead of its term."""
    for _ in range(20):
        sim.timeout(master)
        if sim.run_until(lambda _: _status(sim, master).role == "leader", limit=0.05):
            return
    raise AssertionError(f"{master} is not elected with seed {sim.seed}; use another seed")


def _lose_held(sim: Simulation) -> None:
    """Lose what is held on its wires, and hold no more."""
    for number in sim.pending().query("held").message:
        sim.drop(int(number))
    sim.release()


# --- narration ----------------------------------------------------------------------------------------------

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


def _votes(*, granted: bool) -> Trigger:
    return lambda r: r.kind == "vote" and r.payload.granted is granted and r.payload.candidate != r.node


def _network(*, cut: bool) -> Trigger:
    return lambda r: r.kind == "fault" and r.type == "network" and ("partition" in r.payload) is cut


SPLIT_VOTE: Final = (
    Told(
        _begins,
        "All masters lose patience at once: each stands for leader and votes for itself.",
        "A master has one vote in a term, and theirs are gone.",
        "their requests cross on the wires.",
    ),
    Told(
        _votes(granted=False),
        "{node} refuses its vote: it has voted for itself.",
        "All the others will do the same, so nobody can get a majority.",
        "the candidates count their votes.",
    ),
    Told(
        None,
        "The votes are split: the term ends without a leader.",
        "Each master waits for a random time before it tries again, so that a second tie is unlikely.",
        "press play, and see who is first.",
    ),
)

AVOIDED_SPLIT_VOTE: Final = (
    Told(
        _begins,
        "master-1 loses patience first, and asks for votes.",
        "Time-outs are random, so that usually one master is well before the others.",
        "the others answer.",
    ),
    Told(
        _votes(granted=True),
        "{node} votes for master-1.",
        "It has not stood itself, so its vote in this term was free.",
        "master-1 counts a majority.",
    ),
    Told(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "It sends an empty entry at once: the others hear that there is a leader, and stop waiting.",
        "the entry reaches a majority.",
    ),
    Told(None, "The entry is committed.", "From here on master-1 can serve clients."),
)

LOG_CATCH_UP: Final = (
    Told(
        _begins,
        "Three masters start, and none of them leads.",
        "One of them will miss a lot, and has to catch up.",
        "master-1 is elected.",
    ),
    Told(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "All logs are still the same.",
        "the network cuts it off.",
    ),
    Told(
        _writes("master-1", 3),
        "master-1 is cut off. It has written entries 2 and 3, and nobody else gets them.",
        "Without a majority it can commit nothing.",
        "the two others elect a leader.",
    ),
    Told(
        _leads(),
        "{node} leads term {term}.",
        "It writes other entries in the places where master-1 has its own.",
        "clients write, and master-1 misses all of it.",
    ),
    Told(
        _leads(),
        "{node} takes over, in term {term}.",
        "A new leader does not know the others' logs. It assumes that they are like its own.",
        "the network is mended, and master-1 hears of it.",
    ),
    Told(
        _is("reject", "master-1"),
        "master-1 refuses what the leader sends: the entry before it is missing in its log.",
        "Its answer tells where their logs may agree, so the leader need not go back one entry at a time.",
        "the leader sends everything from there on.",
    ),
    Told(
        None,
        "master-1 has replaced the entries that only it had, and got the rest: all logs are the same again.",
        "Its own entries were never committed, so nobody was told that they are safe.",
    ),
)

FIGURE_8: Final = (
    Told(
        _begins,
        "Five masters start, and none of them leads.",
        "This is figure 8 of the Raft paper: an entry that is on a majority of the masters can still be lost.",
        "master-1 is elected.",
    ),
    Told(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "All logs get its first entry. It is the last thing that all five agree on for a while.",
        "a client writes while the network is cut.",
    ),
    Told(
        _writes("master-2", 2),
        "The client's write is entry 2 on master-1 and master-2.",
        "Two of five are not a majority, so it is not committed.",
        "master-1 crashes, and master-5 stands.",
    ),
    Told(
        _leads("master-5"),
        "master-5 leads term {term}, with the votes of master-3 and master-4.",
        "None of the three has the client's write. master-5 puts an entry of its own in the same place.",
        "it crashes before anybody gets that entry, and master-1 comes back.",
    ),
    Told(
        _leads("master-1"),
        "master-1 leads again, in term {term}.",
        "It goes on where it was, and sends the client's write to master-3.",
        "master-3 stores it.",
    ),
    Told(
        _writes("master-3", 2),
        "The client's write is on master-1, master-2 and master-3: a majority.",
        "And yet master-1 does not commit it, for it is of an earlier term. What comes next is the reason for this rule.",
        "master-1 crashes again, and master-5 comes back.",
    ),
    Told(
        _leads("master-5"),
        "master-5 leads term {term}.",
        "master-3 could vote for it, because the last entry of master-5 is of a higher term than its own.",
        "master-5 makes all logs like its own.",
    ),
    Told(
        _is("replace"),
        "{node} replaces the client's write by the entry of master-5.",
        "If master-1 had called it committed, a client would have been promised what is lost here.",
        "the others follow.",
    ),
    Told(None, "All five logs are the same again.", "The client's write is gone, and no promise was broken."),
)

PARTITIONED_LEADER: Final = (
    Told(
        _begins,
        "Five masters start, and none of them leads.",
        "The one that is elected will be cut off with a minority.",
        "master-1 is elected.",
    ),
    Told(
        _leads("master-1"),
        "master-1 leads term {term}.",
        "It commits a client's first write with the whole network behind it.",
        "the network is cut.",
    ),
    Told(
        _writes("master-2", 3),
        "The network is cut. master-1 has another write, and only master-2 gets it.",
        "Two of five are not a majority: the client waits for an answer.",
        "the three others miss their leader.",
    ),
    Told(
        _leads(),
        "{node} leads term {term} on the other side.",
        "Whatever master-1 still believes: its term is lower, and only the new leader has a majority.",
        "master-1 notices that it hears too few.",
    ),
    Told(
        _is("quorum-lost", "master-1"),
        "master-1 steps down.",
        "It has heard from no majority for an election time-out, so another may lead.",
        "a client on the other side writes.",
    ),
    Told(
        _is("info", "c"),
        "The client of the minority gives up.",
        "It was told neither yes nor no. Its write may have taken effect, and it must not assume either.",
        "the network is mended.",
    ),
    Told(
        _is("replace", "master-1", "master-2"),
        "{node} replaces the write of the minority.",
        "It was never committed. What the majority committed stays.",
        "all logs become the same.",
    ),
    Told(None, "All five logs are the same again.", "Everybody reads what the majority wrote."),
)

_ISOLATION: Final = (
    Told(
        _begins,
        "Three masters start, and none of them leads.",
        "One of them will be alone for a long time, and come back.",
        "master-1 is elected.",
    ),
    Told(_leads("master-1"), "master-1 leads term {term}.", "All is well.", "the network cuts master-3 off."),
)

DISRUPTIVE_WITH_PRE_VOTE: Final = (
    *_ISOLATION,
    Told(
        _is("election", "master-3"),
        "master-3 hears no leader, and asks whether it could win an election.",
        "This is the pre-vote. It gets no answer, so its term stays {term}, however often it asks.",
        "it asks again and again, until the network is mended.",
    ),
    Told(
        _network(cut=False),
        "The network is mended, and master-3 hears its leader again.",
        "Its term is the leader's, so nothing has to change.",
        "a second passes.",
    ),
    Told(None, "master-1 still leads.", "Without the pre-vote, master-3 would have deposed it."),
)

DISRUPTIVE_WITHOUT_PRE_VOTE: Final = (
    *_ISOLATION,
    Told(
        _is("election", "master-3"),
        "master-3 hears no leader, and stands for the next term.",
        "Nobody answers, so it tries again, and each time its term grows.",
        "this goes on until the network is mended.",
    ),
    Told(
        _steps_down("master-1"),
        "master-1 hears of term {term}, and steps down.",
        "A higher term always wins. A working leader is deposed by a master that nobody missed.",
        "somebody has to be elected.",
    ),
    Told(_leads(), "{node} leads term {term}.", "The pre-vote is there to avoid this election."),
)
