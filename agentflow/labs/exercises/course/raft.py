"""Lab 3: Raft, with elections, replication, persistence and snapshots (Ongaro and Ousterhout 2014)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from agentflow.labs.exercises.adversary import distinct, older_half
from agentflow.labs.exercises.course.raft_adversary import short_terms
from agentflow.labs.exercises.course.raft_testbed import ENTRY_SECS, ONE_WAY_SECS, CompactsOn, RaftTestbed
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.hints import looks_for
from agentflow.labs.exercises.isolation.mirrors import apply
from agentflow.labs.exercises.isolation.student_snapshots import with_own_snapshots
from agentflow.labs.exercises.long_waits import MANY, STOPPED
from agentflow.labs.exercises.rules import raft_rules, with_rules
from agentflow.labs.exercises.runner import Test
from agentflow.labs.exercises.testbed import HEARTBEAT_SECS, LIMITS

STATEMENT = """
# Lab 3: Raft

Write `Raft`, a member of a group of three or five nodes, as in figures 2 and 13 of "In Search of an Understandable Consensus
Algorithm" (extended version). Messages may be lost, duplicated, reordered or delayed for long, nodes crash and restart, and
a clock may run fast or stand still. You choose the messages. The tests read these attributes after every event:

| Attribute | Meaning |
|---|---|
| `self.role` | `"follower"`, `"candidate"` or `"leader"` |
| `self.stable["term"]` | the current term |
| `self.stable["base"]` | the index of the last entry that the snapshot covers, or 0 |
| `self.stable["log"]` | the entries after `base`, each a pair `(term, command)`; the first entry ever has index 1 |
| `self.commit` | the commit index, which never decreases while the node is up |

Later labs subclass `Raft`, and replace `others` and the methods of the state machine. Leave those as they are, and:

* Send only to `self.others(ctx)`, the other members of the group.
* `propose(command, ctx)` appends a command to the leader's log and returns its index. Any other node returns None.
* Call `self.apply(index, command, ctx)` once for each committed entry, in order. A leader may add entries of its own whose
  command is None; do not apply those.
* `apply` may call `compact(index, ctx)`, on each node at other indices. Store a deep copy of `self.snapshot()`, and discard
  the entries up to `index`.
* Call `self.restore(state)` with a copy of the snapshot after a restart, and when you install the leader's snapshot.

On a reliable network a message takes 5 ms. There, a connected majority must elect a leader within 5 s, and commit and apply
a command within 10 s.

* A leader sends each follower a heartbeat every 0.05 to 0.15 s, and a new entry within 0.02 s. It does not send an entry
  again that the follower has acknowledged, and it does not forget an acknowledgement.
* Election timeouts are random, between 0.3 and 1 s. A follower restarts its timeout only when it grants a vote or hears from the
  leader of its term, even if it rejects the leader's entries.
* Set a timer for the moment that you need; polling the clock makes the tests slow.
* Answer every request, also a repeated one or one of an earlier term.
"""

SKELETON = """
class Raft:
    def on_start(self, ctx):
        self.stable = {"term": 0, "base": 0, "log": []}  # add what else must survive a crash
        self.role, self.commit, self.commands = "follower", 0, []
        raise NotImplementedError("restore the snapshot, if there is one, and start the election timer")

    def on_timer(self, name, ctx):
        raise NotImplementedError("start an election, or send heartbeats")

    def on_message(self, msg, source, ctx):
        raise NotImplementedError("RequestVote, AppendEntries, InstallSnapshot and their replies")

    def propose(self, command, ctx):
        raise NotImplementedError("append the command if this node is the leader, and return its index")

    def compact(self, index, ctx):
        raise NotImplementedError("replace the entries up to index by a snapshot")

    # --- given: the group and the state machine ---

    def others(self, ctx):
        return list(ctx.peers)

    def on_local(self, command, ctx):
        ctx.reply(self.propose(command, ctx))

    def apply(self, index, command, ctx):
        self.commands.append((index, command))
        if command.endswith("!"):
            self.compact(index, ctx)

    def snapshot(self):
        return self.commands

    def restore(self, state):
        self.commands = state
"""


# --- elections ----------------------------------------------------------------------------------------------


def _first_election(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    bed.elect()
    bed.run(1)
    bed.elect()
    before = len(bed.sent)
    bed.keeps_term(3, bed.names, "the leader is up and the network is reliable")
    count = len(bed.sent) - before
    bed.require(
        count <= 250,
        f"an idle group has sent {count} messages in 3 s; heartbeats and replies need at most 250",
    )


def _reelection(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed, 5)
    for _ in range(4):
        leader, *others = bed.elect()
        away = [leader, bed.rng.choice(others)]
        bed.split(away, bed.without(*away))
        bed.elect(bed.without(*away))
        bed.heal()
        bed.run(0.5)
    leader, *others = bed.elect()
    bed.split([leader], others[:2], others[2:])
    bed.sim.network.duplicate = 1.0
    bed.run(2)
    bed.require(not bed.raft.leader(others), "a minority has elected a leader", "majority quorum")
    bed.repair()
    bed.elect()


def _rivals(node: Any, seed: int) -> None:
    """Have two candidates of one term ask for the same vote: that of a third node, or that of either candidate."""
    for between in ("nothing", "restart", "heartbeat", "rejection", "rival", "resignation"):
        bed = RaftTestbed(node, seed)
        if between == "rejection":  # a voter that is behind gains no entry from the winner's heartbeat
            *others, behind = bed.agree()
            bed.kill(behind)
            bed.agree(others)
            bed.run(0.02)
            bed.restart(*bed.names)
            bed.clocks(0.3, behind)
        first = bed.candidate(bed.names)
        bed.clocks(STOPPED, first)
        bed.sim.hold(first)
        second = bed.candidate(bed.without(first))
        (voter,) = bed.without(first, second)
        bed.sim.hold(second)
        bed.clocks(STOPPED, second, voter)
        bed.sim.cut(first, voter if between == "rival" else second)
        bed.sim.release(first)
        if between == "rejection":
            bed.until(partial(bed.raft.leader, [first]), 0.05)
            bed.sim.cut(voter, first)
        if between in ("heartbeat", "rejection"):
            bed.clocks(1, first)  # it may send its first heartbeat from a timer
            bed.run(0.05)
        bed.run(0.001)
        if between == "resignation":
            _resign(bed, first)
        else:
            bed.sim.hold(first)
        if between == "restart":
            bed.restart(voter)
        bed.sim.release(second)
        bed.run(0.05)


def _resign(bed: RaftTestbed, winner: str) -> None:
    """Make the winner of an election a follower in the same term: through CheckQuorum, or else by a restart."""
    bed.run(ENTRY_SECS)
    bed.isolate(winner)
    bed.clocks(1, winner)
    if not bed.until(lambda: bed.role(winner) != "leader", 2.1):
        bed.restart(winner)
    bed.run(ONE_WAY_SECS)
    bed.heal()


def _late_votes(node: Any, seed: int) -> None:
    for is_cut in (True, False):  # with PreVote, a candidate needs the voter to reach its next term
        bed = RaftTestbed(node, seed)
        candidate = bed.candidate(bed.names)
        voter, third = bed.without(candidate)
        bed.kill(third)
        bed.clocks(STOPPED, voter)
        bed.delay((voter, candidate))
        bed.run(0.02)
        votes = bed.undelay((voter, candidate))
        if is_cut:
            bed.sim.cut(candidate, voter)
        bed.until(partial(bed.is_ahead, candidate, voter), 2)
        bed.deliver(votes)

    bed = RaftTestbed(node, seed)
    candidate = bed.candidate(bed.names)
    voter, third = bed.without(candidate)
    bed.kill(third)
    bed.clocks(STOPPED, candidate, voter)
    bed.sim.hold(candidate)
    requests = bed.between(candidate, voter)
    bed.require(requests, f"{candidate} began an election, but did not ask {voter} for its vote")
    bed.delay((voter, candidate))
    bed.deliver_copies(requests[-1:])
    bed.undelay((voter, candidate))
    bed.sim.release()
    claim = f"the first reply of {voter} was lost, and a copy of the request did not win {candidate} the vote"
    bed.expect(lambda: bed.role(candidate) == "leader", 0.1, claim)
    _late_request(RaftTestbed(node, seed))


def _late_request(bed: RaftTestbed) -> None:
    """Deliver a request of an earlier term to a node that has not voted in its own, and then a current one."""
    early = bed.candidate(bed.names)
    candidate, voter = bed.without(early)
    bed.kill(early)
    bed.isolate(early, candidate)
    bed.run_only(candidate)
    if not bed.until(partial(bed.is_ahead, candidate, early), 3):
        return  # with PreVote, a node cannot reach a later term alone
    bed.run_only(voter)
    bed.run(2 * ONE_WAY_SECS)
    requests = bed.between(candidate, voter)[-1:]
    bed.heal()
    bed.until(lambda: not bed.is_ahead(candidate, voter), 3)
    if bed.role(voter) == "follower":  # a rejection has told it the term
        bed.deliver_copies(bed.between(early, voter) + requests)
        claim = f"{voter} got a request of an earlier term, and then did not vote for {candidate}"
        bed.expect(lambda: bed.role(candidate) == "leader", 0.1, claim)


def _deposed_leader(node: Any, seed: int) -> None:
    _earlier_term_is_answered(RaftTestbed(node, seed))
    _candidate_follows(RaftTestbed(node, seed))

    # A node that cannot win deposes the leader, which must then stand again.
    bed = RaftTestbed(node, seed)
    *others, behind = bed.agree()
    bed.isolate(behind)
    leader, follower = bed.agree(others)
    bed.kill(follower)
    bed.run(1.1)
    bed.heal()
    bed.agree([leader, behind])


def _earlier_term_is_answered(bed: RaftTestbed, compacts_on: CompactsOn = None) -> None:
    """Have a deposed leader send entries or its snapshot to the next leader's follower, and then to that leader."""
    old, other, behind = bed.agree()
    rejections = bed.rejections(old, behind, other)
    bed.kill(behind)
    bed.agree([old, other], compacts_on=compacts_on)
    before = len(bed.between(old, behind))
    bed.deliver_copies(rejections)
    bed.run(HEARTBEAT_SECS)
    late = bed.between(old, behind)[before:]
    bed.clocks(STOPPED, old)
    bed.isolate(old)
    bed.restart(behind)
    bed.agree([other, behind])
    bed.split([old], [other])
    bed.clocks(1, old)
    claim = f"{old}, which can reach {behind} in a later term, did not step down"
    bed.expect(lambda: bed.role(old) != "leader", 1, claim)
    bed.kill(old)
    bed.restart(other)
    bed.heal()
    bed.clocks(0.25, other)  # so that it does not win, but grants a pre-vote in the end
    leader, _ = bed.elect([behind, other])
    bed.deliver_copies(late)
    bed.require(bed.role(leader) == "leader", f"{leader} stepped down for a message of an earlier term")


def _candidate_follows(bed: RaftTestbed, compacts_on: CompactsOn = None) -> None:
    """Have a candidate get entries or a snapshot from the winner of its term."""
    loser = bed.candidate(bed.names)
    bed.clocks(STOPPED, loser)
    bed.isolate(loser)
    bed.agree(bed.without(loser), compacts_on=compacts_on)
    bed.heal()
    bed.until(lambda: bed.last(loser), 1)
    claim = f"{loser} has heard from the leader of its term, but is still a candidate"
    bed.require(bed.role(loser) != "candidate", claim)


def _election_timer(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed, 5)
    leader, behind, *others = bed.agree()
    bed.sim.cut(behind, leader)
    for _ in range(25):  # so often that no heartbeat is due
        bed.propose(leader)
        bed.keeps_term(0.045, [behind], f"{behind} receives the leader's entries")
    bed.kill(behind)
    bed.agree([leader, *others])
    bed.restart(leader)
    leader, *others = bed.agree([leader, *others])
    bed.sim.cut(behind, leader)
    bed.restart(behind)
    bed.run(0.2)
    bed.keeps_term(1.5, [behind], f"{behind} hears from the leader, whose entries it must reject")

    bed = RaftTestbed(node, seed)
    leader, follower, behind = bed.agree()
    bed.isolate(behind)
    bed.agree([leader, follower])
    bed.kill(bed.raft.leader([leader, follower]))
    bed.heal()
    bed.clocks(4, behind)
    bed.agree(bed.without(*bed.down))
    _deaf_leader(RaftTestbed(node, seed))


def _deaf_leader(bed: RaftTestbed, compacts_on: CompactsOn = None) -> None:
    """Have a leader send entries or its snapshot, and get no reply. That prevents elections only during its term."""
    *others, behind = bed.agree()
    bed.kill(behind)
    old, other = bed.agree(others, compacts_on=compacts_on)
    bed.run(ENTRY_SECS)
    bed.sim.cut(behind, old)
    bed.restart(behind)
    bed.keeps_term(1.1, [behind], f"{behind} hears from the leader")
    bed.sim.cut(other, old)
    bed.sim.cut(old, other)
    bed.clocks(STOPPED, old)
    bed.agree([other, behind])
    bed.clocks(1, old)
    bed.kill(other)
    bed.restart(behind)
    bed.run(ENTRY_SECS)
    claim = f"{behind}, which hears only from the leader of an earlier term, did not ask {other} for a vote"
    before = len(bed.between(behind, other))
    bed.expect(lambda: len(bed.between(behind, other)) > before, 5, claim)


# --- replication --------------------------------------------------------------------------------------------


def _agreement(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    bed.agree()
    leader, follower, _ = bed.agree(count=5)
    bed.propose(follower)
    began = bed.sim.now
    for _ in range(10):
        command = bed.propose(leader, label=" payload")
        bed.expect(lambda: bed.commit(leader) == bed.last(leader), 1, "the leader did not commit a command")
        bed.run(0.001)  # otherwise the second acknowledgement could prompt the next entry
    bed.require(bed.sim.now - began < 0.45, "committing ten commands in a row has taken more than 0.45 s")
    bed.expect(
        lambda: bed.has_applied(command, bed.names), 1, "the followers did not learn of the last commit"
    )
    bed.run(0.2)  # the last acknowledgements arrive
    before = len(bed.sent)
    bed.agree()
    bed.require(
        not any(each.source == leader and " payload" in repr(each.payload) for each in bed.sent[before:]),
        f"{leader} sent an entry again that both followers had acknowledged",
    )
    leader, *_ = bed.elect()
    for command in ("", "same", "same"):  # only None is no command, and equal commands are different entries
        bed.tell(leader, command)
    bed.agree()


def _minority(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed, 5)
    leader, *others = bed.agree()
    bed.isolate(*others[:2])
    leader, follower, _ = bed.agree([leader, *others[2:]], 3)
    bed.split([leader, follower], bed.without(leader, follower))
    bed.propose(leader, 2)
    bed.run(2)
    bed.heal()
    bed.agree()
    _different_lags(RaftTestbed(node, seed, 5))
    _long_partition(RaftTestbed(node, seed))


def _long_partition(bed: RaftTestbed) -> None:
    """Leave each node alone for many terms and a day. Reconnect the old leader last, and repeat all messages."""
    old, *others = bed.agree()
    bed.isolate(*bed.names)
    bed.propose(old)
    bed.wait_long()
    for name in bed.names:
        bed.propose(name)
    bed.run(HEARTBEAT_SECS)
    bed.isolate(old)
    bed.agree(others)
    bed.heal()
    bed.agree()
    bed.deliver_copies(distinct(bed.sent))
    bed.agree()


def _different_lags(bed: RaftTestbed) -> None:
    """Let the leader reach one follower at a time, so that no two logs have the same length."""
    leader, *followers = bed.agree()
    early = {name: bed.between(name, leader) for name in followers}
    bed.agree()
    bed.run_only(leader)
    bed.rng.shuffle(followers)

    def is_committed(index: int) -> bool:
        return bed.role(leader) != "leader" or bed.commit(leader) >= index  # CheckQuorum may depose it

    for follower in followers + followers[::-1]:
        bed.split([leader, follower], bed.without(leader, follower))
        bed.catch_up(follower, leader, bed.last(leader))
        bed.run(ENTRY_SECS)
        index = sorted(map(bed.last, bed.names))[2]
        claim = f"{leader} did not commit entry {index}, which three of five nodes had acknowledged,"
        bed.expect(partial(is_committed, index), 0.35, claim)
        if bed.role(leader) != "leader":
            break
        bed.sim.cut(leader, follower)
        bed.propose(leader)
        bed.deliver_copies(early[follower])  # its vote and its first acknowledgements


def _conflicts(node: Any, seed: int) -> None:
    """Leave long uncommitted tails with several leaders, after a long common prefix."""
    bed = RaftTestbed(node, seed, 5)
    leader, follower, *rest = bed.agree(count=20)
    bed.split([leader, follower], rest)
    bed.propose(leader, 30)
    second, partner, third = bed.agree(rest, 12)
    bed.split([leader, follower], [second, partner], [third])
    bed.propose(second, 15)
    bed.run(0.3)
    bed.split([leader, follower, third], [second, partner])
    bed.agree([leader, follower, third], 10)
    bed.heal()
    bed.agree()

    # After a restart, a leader may resend the common prefix in batches that end before the conflict.
    bed = RaftTestbed(node, seed)
    old, *rest = bed.agree(count=35)
    bed.isolate(old)
    bed.propose(old)
    bed.restart(bed.agree(rest)[0])
    bed.agree(rest)
    bed.restart(old)
    bed.heal()
    bed.agree()


def _old_terms(node: Any, seed: int) -> None:
    """Figure 8: a leader spreads an entry of an earlier term while a node that is down has a later one."""
    bed = RaftTestbed(node, seed)
    first, *others = bed.agree()
    bed.isolate(first)
    bed.propose(first, 10)
    second, third = bed.elect(others)
    bed.isolate(second)
    bed.propose(second)
    bed.kill(second)
    bed.restart(first)
    bed.elect([first, third])
    bed.run(1)
    bed.kill(first)
    bed.heal()
    bed.restart(second)
    bed.agree([second, third])
    bed.restart(first)
    bed.agree()
    _own_entry_is_not_acknowledged(RaftTestbed(node, seed))
    _outdated_candidates(RaftTestbed(node, seed))


def _own_entry_is_not_acknowledged(bed: RaftTestbed) -> None:
    """Acknowledge entries of an earlier term to a leader whose log ends with one of its own."""
    leader, follower, _ = bed.agree()
    index = bed.last(leader) + 1
    bed.isolate(leader)
    bed.propose(leader, 10)  # more than a small batch
    bed.reelect(leader, [follower])
    bed.catch_up(follower, leader, index)
    bed.sim.cut(leader, follower)
    bed.propose(leader)
    bed.run(HEARTBEAT_SECS)


def _outdated_candidates(bed: RaftTestbed) -> None:
    """Ask for a vote with a log that is longer but of an earlier term, and with one that lacks uncommitted entries."""
    old, *others = bed.agree()
    bed.isolate(old)
    bed.propose(old, 5)
    new, third = bed.elect(others)
    bed.isolate(old, new)
    bed.propose(new)
    bed.run(ENTRY_SECS)
    for candidate, voter in ((old, new), (third, old)):
        bed.restart(candidate, voter)
        bed.split([candidate, voter], bed.without(candidate, voter))
        bed.run_only(candidate)
        bed.run(2)


def _late_entries(node: Any, seed: int) -> None:
    """Deliver entries after newer ones: before those are committed, after that, and in a later term."""
    bed = RaftTestbed(node, seed)
    leader, follower, third = bed.agree()
    bed.isolate(third)
    bed.delay((leader, follower))
    for _ in range(3):
        bed.propose(leader)
        bed.run(0.025)
    late = bed.undelay((leader, follower))
    bed.sim.cut(follower, leader)
    bed.propose(leader)
    bed.run(0.025)
    bed.deliver(late[:1])
    bed.heal()
    bed.agree(count=2)
    bed.deliver(late[1:2])
    bed.kill(leader)
    bed.agree([follower, third], 2)
    bed.deliver(late[2:])
    bed.agree([follower, third])

    # A leader that pipelines sends each entry once, so only a duplicate arrives after newer ones.
    bed = RaftTestbed(node, seed)
    old, *others = bed.agree()
    for name in others:
        bed.sim.cut(name, old)
    bed.delay((old, others[0]))
    bed.propose(old)
    copies = bed.copies([(old, others[0])], 0.05)
    bed.propose(old)
    bed.run(0.03)
    bed.deliver(copies)

    # An entry of the old leader arrives where the new one's is not yet committed.
    bed = RaftTestbed(node, seed)
    old, *others = bed.agree()
    links = [(old, name) for name in others]
    bed.delay(*links)
    bed.propose(old)
    bed.run(0.025)
    bed.kill(old)
    new, follower = bed.elect(others)
    bed.sim.cut(follower, new)
    bed.propose(new)
    bed.run(0.03)
    bed.deliver(bed.undelay(*links))
    _requests_of_the_previous_term(RaftTestbed(node, seed))


def _requests_of_the_previous_term(bed: RaftTestbed, compacts_on: CompactsOn = None) -> None:
    """Deliver a leader's entries or snapshot in its next term, whose number the replies then have."""
    leader, follower, behind = bed.agree()
    bed.clocks(STOPPED, behind)
    bed.isolate(behind)
    bed.agree([leader, follower], compacts_on=compacts_on)
    bed.reelect(leader, [follower])
    before = len(bed.between(leader, behind))
    bed.agree([leader, follower])
    late = bed.between(leader, behind)[before - 4 :]
    bed.reelect(leader, [follower])
    bed.run(ENTRY_SECS)
    bed.heal()
    bed.until(lambda: not bed.is_ahead(leader, behind), 1)
    bed.deliver_copies(late)
    before = len(bed.between(leader, behind))
    bed.clocks(1, behind)
    bed.agree()
    # Now entries of earlier terms arrive again, after later ones.
    late = bed.between(leader, behind)[before:]
    bed.agree()
    bed.deliver_copies(late)


def _late_replies(node: Any, seed: int) -> None:
    """Deliver acknowledgements after newer ones, and then those of an earlier term."""
    bed = RaftTestbed(node, seed, 5)
    leader, follower, third, *rest = bed.agree()
    bed.clocks(STOPPED, follower, third, *rest)
    bed.split([leader, follower], [third, *rest])
    bed.delay((follower, leader))
    bed.propose(leader)
    bed.run(0.04)
    late = bed.undelay((follower, leader))
    bed.propose(leader)
    index = bed.last(leader)
    bed.run(0.2)
    bed.sim.cut(leader, follower)
    bed.run(0.02)
    bed.deliver(late)
    bed.split([leader, third], [follower, *rest])
    claim = f"{leader} did not commit an entry that {follower} and then {third} had acknowledged"
    # The deadline is short, because a leader with CheckQuorum soon steps down here.
    if bed.until(lambda: bed.last(third) >= index, 1):
        bed.expect(lambda: bed.role(leader) != "leader" or bed.commit(leader) >= index, 0.35, claim)
    for are_late in (False, True):
        _second_term(RaftTestbed(node, seed, 5), are_late)
    _shorter_log(RaftTestbed(node, seed, 5))
    _late_rejection(RaftTestbed(node, seed), compacts=False)
    _long_term(RaftTestbed(node, seed))


def _long_term(bed: RaftTestbed) -> None:
    """Repeat old messages of a term with many entries, while only the leader has the last. Links differ in speed."""
    leader, near, far = bed.agree()
    bed.slow(20, (near, leader))
    bed.slow(100, (leader, far))
    for _ in range(MANY // 10):
        bed.agree(count=10)
    late = distinct(bed.sent)
    bed.delay((leader, near), (leader, far))
    bed.propose(leader, 10)
    bed.deliver_copies(older_half(late))
    bed.run(ENTRY_SECS)
    bed.undelay((leader, near), (leader, far))
    bed.repair()
    bed.agree()


def _late_rejection(bed: RaftTestbed, *, compacts: bool) -> list[str]:
    """Have a leader send a new entry together with some that the follower has committed. Return those two and the third."""
    leader, follower, third = bed.agree()
    bed.clocks(0.2, follower)  # so that the leader stays
    rejections = bed.rejections(leader, follower, third)
    bed.run(ONE_WAY_SECS)
    bed.sim.cut(follower, leader)
    bed.agree([leader, third], compacts_on=[follower] if compacts else None)
    bed.run(ENTRY_SECS)
    bed.isolate(third)
    bed.deliver_copies(rejections)
    bed.agree([leader, follower])
    bed.heal()
    return [leader, follower, third]


def _second_term(bed: RaftTestbed, are_late: bool) -> None:
    """Have a leader lose entries that a follower has acknowledged, and put others in their place in a later term."""
    first, follower, *rest = bed.agree()
    bed.split([first, follower], rest)
    bed.delay((follower, first))
    for _ in range(6):
        bed.propose(first)
        bed.run(0.03)
    late = bed.undelay((follower, first))
    if not are_late:
        bed.deliver(late)
    bed.kill(follower)
    bed.agree(rest)
    bed.heal()
    second, *rest = bed.agree(bed.without(follower))
    if second != first:  # only `first` gets the next entry, so only it can be elected
        rest.remove(first)
        bed.split([second, first], rest)
        bed.propose(second)
        bed.run(0.1)
        bed.kill(second)
        bed.heal()
        first, *rest = bed.elect([first, *rest])
    bed.isolate(*rest[1:])
    bed.propose(first, 5)
    bed.run(0.1)
    if are_late:
        bed.deliver(late)
    bed.run(0.2)


def _shorter_log(bed: RaftTestbed) -> None:
    """Elect a leader again after both it and a follower have lost entries that the follower had acknowledged."""
    first, follower, *rest = bed.agree()
    bed.split([first, follower], rest)
    bed.propose(first, 8)
    bed.run(HEARTBEAT_SECS)
    bed.clocks(STOPPED, first, follower)
    bed.agree(rest)
    bed.heal()
    bed.clocks(1, first, follower)
    second, *_ = bed.agree()
    bed.split([second, first], bed.without(second, first))
    bed.propose(second)  # only `first` gets this entry, so only it can be elected
    bed.run(ENTRY_SECS)
    majority = [first, follower, next(name for name in rest if name != second)]
    bed.kill(*bed.without(*majority))
    bed.heal()
    bed.elect(majority)
    bed.run(ENTRY_SECS)
    bed.agree(majority)


def _unmatched_tail(node: Any, seed: int) -> None:
    """Let a follower with a stale tail answer a heartbeat, and lose the entries that should replace that tail."""
    bed = RaftTestbed(node, seed)
    old, *others = bed.agree()
    bed.isolate(old)
    bed.propose(old, 2)
    new, third = bed.elect(others)
    bed.kill(third)
    bed.heal()
    bed.delay((old, new))
    bed.run(0.2)
    late = bed.undelay((old, new))
    bed.sim.cut(new, old)
    bed.propose(new, 2)
    bed.deliver(late)
    bed.run(0.2)
    bed.repair()
    bed.agree()

    # A leader that begins its term with an entry sends no such heartbeat, but a batch may end before the tail.
    bed = RaftTestbed(node, seed)
    old, *others = bed.agree(count=35)
    bed.isolate(old)
    bed.propose(old, 6)
    bed.restart(bed.agree(others)[0], old)
    bed.clocks(STOPPED, old)
    new, third = bed.elect(others)
    bed.kill(third)
    bed.propose(new, 6)
    bed.heal()
    for _ in range(12):  # the first batches arrive twice
        bed.until(bed.next_message_of(old), HEARTBEAT_SECS)
        bed.deliver_copies(bed.between(new, old)[-1:])
    bed.run(1)
    _rejections_are_no_copies(RaftTestbed(node, seed, 5))


def _rejections_are_no_copies(bed: RaftTestbed) -> None:
    """Have one follower acknowledge new entries while another rejects them along a stale tail."""
    old, stale, *rest = bed.agree()
    bed.split([old, stale], rest)
    bed.propose(old, 8)
    bed.catch_up(stale, old, bed.last(old))
    bed.kill(old)
    bed.clocks(STOPPED, stale)
    leader, _, third = bed.elect(rest)
    bed.kill(third)
    bed.propose(leader, 4)
    for _ in range(5):
        bed.run(ENTRY_SECS)
        bed.heal()
        bed.until(bed.next_message_of(stale), HEARTBEAT_SECS)
        bed.sim.cut(leader, stale)
        bed.propose(leader)


# --- crashes and snapshots ----------------------------------------------------------------------------------


def _restarts(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    bed.agree()
    bed.restart(*bed.names)
    bed.restart(bed.agree()[0])
    leader, follower, behind = bed.agree()
    bed.kill(behind)
    leader, follower = bed.elect([leader, follower])
    command = bed.propose(leader)
    bed.until(lambda: bed.has_applied(command, [leader]), 1)
    bed.kill(leader, follower)
    bed.restart(behind)
    bed.run(1)
    bed.restart(follower)
    bed.agree([follower, behind])
    bed.restart(leader)
    bed.agree()


def _compaction(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    later_snapshots: list[CompactsOn] = [None, "all"]
    for compacts_on in later_snapshots:
        bed.agree(count=4)
        bed.agree(compacts_on="all")
        for name, replica in bed.raft.replicas.items():
            bed.require(len(replica.log) < 3, f"{name} has kept {len(replica.log)} entries after compact")
        for _ in range(2):
            bed.agree(count=2, compacts_on=compacts_on)
            bed.restart(*bed.names)
    bed.agree()
    _follower_compacts_later(RaftTestbed(node, seed))
    _leader_compacts_later(RaftTestbed(node, seed))
    _voter_has_compacted(RaftTestbed(node, seed))
    _everything_again(RaftTestbed(node, seed))


def _installation(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    for turn in range(4):
        order = bed.agree()
        away = order[turn % 2]
        bed.isolate(away)
        bed.propose(away, 6)
        bed.agree(bed.without(away), 2, compacts_on="all")
        bed.run(0.3)
        if turn > 1:
            bed.restart(away)
        bed.unreliable(turn > 1)
        bed.heal()
        bed.run(0.5)
        bed.repair()
        bed.agree()
        bed.restart(away)
    bed.agree()
    _candidate_follows(RaftTestbed(node, seed), compacts_on="all")
    _deaf_leader(RaftTestbed(node, seed), compacts_on="all")
    _snapshot_before_a_stale_tail(RaftTestbed(apply(with_own_snapshots, node), seed))


def _snapshot_before_a_stale_tail(bed: RaftTestbed) -> None:
    """Repair a log that matches the leader's snapshot and conflicts after it. A leader that backs up far sends the snapshot."""
    old, *others = bed.agree()
    bed.agree(compacts_on=others)
    bed.isolate(old)
    bed.propose(old, 10)
    bed.agree(others)
    bed.restart(old)
    bed.heal()
    bed.run(2 * HEARTBEAT_SECS)
    bed.agree()


def _late_snapshots(node: Any, seed: int) -> None:
    bed = RaftTestbed(node, seed)
    leader, follower, third = bed.agree()
    bed.clocks(STOPPED, follower)
    bed.delay((leader, follower))
    bed.agree([leader, third], compacts_on="all")
    bed.run(0.3)
    late = bed.undelay((leader, follower))
    bed.clocks(1, follower)
    bed.agree(count=2)
    bed.deliver(late)

    # The follower has the snapshot's last entry and a later one, but the leader does not know that.
    leader, follower, third = bed.agree()
    bed.sim.cut(follower, leader)
    bed.delay((third, leader))
    bed.propose(leader, compacts_on="all")
    bed.run(0.03)
    late = bed.undelay((third, leader))
    bed.sim.cut(leader, third)
    bed.propose(leader)
    bed.run(0.03)
    bed.deliver(late)
    bed.run(0.2)
    bed.heal()
    bed.agree()
    _snapshots_on_rejection(RaftTestbed(node, seed))
    _earlier_term_is_answered(RaftTestbed(node, seed), compacts_on="all")
    _requests_of_the_previous_term(RaftTestbed(node, seed), compacts_on="all")
    _snapshot_between_terms(RaftTestbed(node, seed, 5), ends_in_new_term=seed % 2 == 1)
    _different_snapshots(RaftTestbed(apply(with_own_snapshots, node), seed))


def _different_snapshots(bed: RaftTestbed) -> None:
    """Deliver entries that a follower has compacted, and snapshots that it has passed."""
    leader, follower, third = _late_rejection(bed, compacts=True)

    # The follower needs no snapshot, as the leader learns from late acknowledgements.
    bed.delay((follower, leader))
    bed.propose(leader, compacts_on=[leader])
    bed.catch_up(follower, leader, bed.last(leader))
    bed.sim.cut(leader, follower)
    bed.run(HEARTBEAT_SECS)
    late = bed.between(leader, follower)[-3:]
    bed.deliver(bed.undelay((follower, leader)))
    bed.run(ONE_WAY_SECS)
    bed.heal()
    bed.agree()
    bed.deliver_copies(late)

    # Snapshots and entries arrive in reverse order.
    rejections = bed.rejections(leader, follower, third)
    bed.sim.cut(leader, follower)
    before = len(bed.between(leader, follower))
    for _ in range(2):
        bed.propose(leader, compacts_on="all")
        bed.agree([leader, third])
        bed.deliver_copies(rejections)
        bed.run(HEARTBEAT_SECS)
    bed.propose(leader, 5)  # a leader with small batches compacts entries that it has not sent yet
    bed.propose(leader, compacts_on="all")
    bed.agree([leader, third])
    bed.heal()
    bed.deliver_copies(reversed(bed.between(leader, follower)[before:]))
    bed.agree()


def _snapshot_between_terms(bed: RaftTestbed, *, ends_in_new_term: bool) -> None:
    """Send a snapshot to a follower whose log goes on, up to an entry that is not committed.

    The snapshot ends with the last entry of one term, or with the first of the next.
    """
    leader, follower, *rest = bed.agree()
    bed.reelect(leader, rest[:2], compacts_on=None if ends_in_new_term else "all")
    bed.run_only(leader)
    bed.split([leader, follower], rest)
    bed.propose(leader, compacts_on="all" if ends_in_new_term else None)
    index = bed.last(leader)
    bed.catch_up(follower, leader, index)
    bed.sim.cut(follower, leader)
    rejections = [each for each in bed.between(follower, leader) if each.time < bed.sim.now][-2:]
    bed.run(ONE_WAY_SECS)
    bed.delay((follower, leader))
    bed.isolate(rest[2])
    for name in rest[:2]:
        bed.catch_up(name, leader, index)
    for name in rest:
        bed.sim.cut(leader, name)
    bed.propose(leader)
    bed.sim.hold(rest[1], leader)
    bed.run(ENTRY_SECS)
    bed.sim.release()
    bed.run(ONE_WAY_SECS)
    bed.deliver_copies(rejections)  # a leader that pipelines sends a snapshot only after one
    bed.run(HEARTBEAT_SECS)


def _snapshots_on_rejection(bed: RaftTestbed) -> None:
    """Repeat both cases for a leader that pipelines, which sends a snapshot only after a rejection."""
    *others, behind = bed.agree()
    bed.kill(behind)
    leader, _ = bed.agree(others, compacts_on="all")
    bed.run(0.02)
    bed.restart(behind)
    bed.delay((behind, leader))
    bed.run(0.2)
    bed.sim.cut(leader, behind)  # the first snapshot is lost
    bed.deliver(bed.undelay((behind, leader)))
    bed.run(0.03)
    bed.heal()
    copies = bed.copies([(leader, behind)], 0.5)
    bed.agree(count=2)
    bed.deliver(copies)

    leader, follower, third = bed.agree()
    bed.run(0.02)
    bed.delay((leader, follower), (follower, leader), (third, leader))
    bed.propose(leader, compacts_on="all")
    for _ in range(4):
        bed.run(0.025)
        bed.propose(leader, 4)
    entries = bed.undelay((leader, follower))
    bed.deliver(entries[-1:] + entries[:-1])
    bed.run(0.001)
    bed.deliver(bed.undelay((third, leader))[:1] + bed.undelay((follower, leader))[:1])
    bed.agree()


def _follower_compacts_later(bed: RaftTestbed) -> None:
    """Have a follower compact its whole log in a later term, and then compete with a longer log."""
    old, new, follower = bed.agree()
    bed.delay((new, old), (follower, old))
    bed.propose(old, compacts_on="all")
    bed.run(0.03)
    bed.kill(follower)
    bed.deliver(bed.undelay((new, old), (follower, old)))
    bed.run(0.2)
    bed.isolate(old)
    bed.propose(old)
    bed.kill(old)
    bed.restart(follower)
    bed.clocks(4, new)  # only `new` knows that the entry is committed, so it should win
    bed.elect([new, follower])
    bed.run(0.2)
    bed.kill(new)
    bed.run(0.01)
    bed.heal()
    bed.restart(old)
    bed.elect([old, follower])


def _everything_again(bed: RaftTestbed) -> None:
    """Deliver every message of the first term again after a snapshot, also those that begin with the first entry."""
    bed.agree()
    bed.agree(compacts_on="all")
    bed.deliver_copies(list(bed.sent))
    bed.agree()


def _voter_has_compacted(bed: RaftTestbed) -> None:
    """Have a node that is one entry behind ask for the vote of a node whose whole log is in its snapshot."""
    *others, behind = bed.agree()
    bed.kill(behind)
    bed.agree(others, compacts_on="all")
    bed.kill(*others)
    bed.run(ONE_WAY_SECS)
    bed.restart(*bed.names)
    bed.run_only(behind)
    bed.run(1.1)


def _leader_compacts_later(bed: RaftTestbed) -> None:
    """Have a leader compact in a later term, unaware that a follower has the snapshot's last entry and later ones."""
    old, *others = bed.agree()
    for name in others:
        bed.sim.cut(name, old)
    bed.propose(old, compacts_on="all")
    bed.run(0.03)
    bed.restart(old)
    bed.heal()
    leader, follower, third = bed.elect()
    bed.sim.cut(follower, leader)
    bed.delay((third, leader))
    bed.propose(leader)
    bed.run(0.03)
    bed.deliver(bed.undelay((third, leader)))
    bed.heal()
    bed.agree()


def _churn(snapshots: float) -> Callable[[Any, int], None]:
    """Return a scenario of random faults and then of the adversary, in which this share of the commands causes a snapshot."""

    def scenario(node: Any, seed: int) -> None:
        bed = RaftTestbed(node, seed, 5 if seed % 2 else 3)
        bed.unreliable()
        for _ in range(30):
            for leader in [name for name in bed.names if bed.role(name) == "leader"]:
                count = bed.rng.randint(1, 2)
                bed.propose(leader, count, compacts_on="all" if bed.rng.random() < snapshots else None)
            bed.sim.network.reorder_ms = bed.rng.choice([30, 30, 1000])
            bed.run(bed.rng.choice([0.01, 0.05, 0.2, 0.6]))
            if bed.rng.random() < 0.5:
                bed.churn(bed.names, 0)
        bed.repair()
        bed.agree()
        if snapshots:
            node = apply(with_own_snapshots, node)
        short_terms(RaftTestbed(node, seed, 5 if seed % 3 else 3), 5, snapshots)

    return scenario


EXERCISE = Exercise(
    name="raft",
    statement=STATEMENT,
    skeleton=SKELETON,
    limits=LIMITS,
    tests=[
        Test(
            "a leader is elected and stays",
            _first_election,
            seeds=range(3),
        ),
        Test(
            "only a majority elects",
            _reelection,
            seeds=range(2),
            hint=looks_for(
                "elections that stall, or that a minority wins, under partitions and duplicated messages"
            ),
        ),
        Test(
            "a node votes once in a term",
            _rivals,
            seeds=range(3),
            hint=looks_for(
                "a node that supports two candidates of one term, with a restart or other events between "
                "their requests"
            ),
        ),
        Test(
            "votes may be late or lost",
            _late_votes,
            seeds=range(3),
            hint=looks_for(
                "elections that go wrong when a vote or a request for one is late, lost or repeated"
            ),
        ),
        Test(
            "a deposed leader steps down",
            _deposed_leader,
            seeds=range(3),
            hint=looks_for("mistakes where a leader or a candidate meets a later term or another leader"),
        ),
        Test(
            "the right events restart the election timer",
            _election_timer,
            seeds=range(2),
            hint=looks_for(
                "an election that begins, or fails to begin, against the statement's rules on timeouts"
            ),
        ),
        Test(
            "commands are applied in order",
            _agreement,
            seeds=range(3),
        ),
        Test(
            "only a majority commits",
            _minority,
            seeds=range(2),
            hint=looks_for(
                "commits that come too early or never while nodes are cut off, also for long, and return"
            ),
        ),
        Test(
            "conflicting entries are replaced",
            _conflicts,
            seeds=range(2),
            hint=looks_for("mistakes in repairing logs that end with uncommitted entries of former leaders"),
        ),
        Test(
            "entries of earlier terms are not counted",
            _old_terms,
            seeds=range(3),
            hint=looks_for(
                "commits and elections that go wrong when logs end in different terms (section 5.4 of the "
                "paper)"
            ),
        ),
        Test(
            "entries may arrive late",
            _late_entries,
            seeds=range(3),
            hint=looks_for("entries that do harm when they arrive after newer ones, or in a later term"),
        ),
        Test(
            "acknowledgements may arrive late",
            _late_replies,
            seeds=range(2),
            hint=looks_for(
                "a node that is misled by replies or entries that arrive after newer ones, or by replies of"
                " an earlier term"
            ),
        ),
        Test(
            "a follower acknowledges only what matches",
            _unmatched_tail,
            seeds=range(3),
            hint=looks_for(
                "mistakes where a follower's log goes on beyond the part that matches the leader's"
            ),
        ),
        Test(
            "committed entries survive restarts",
            _restarts,
            seeds=range(3),
            hint=looks_for("state or progress that is lost when some or all nodes restart"),
        ),
        Test(
            "random faults",
            _churn(0),
            seeds=range(6),
        ),
        Test(
            "snapshots replace the log",
            _compaction,
            seeds=range(3),
            hint=looks_for(
                "restarts, elections and replication that go wrong once entries are in a snapshot"
            ),
        ),
        Test(
            "a follower installs a snapshot",
            _installation,
            seeds=range(2),
            hint=looks_for(
                "mistakes where a follower needs the leader's snapshot, also with lost messages and restarts"
            ),
        ),
        Test(
            "snapshots may arrive late",
            _late_snapshots,
            seeds=range(3),
            hint=looks_for("snapshots and entries that do harm when they arrive late, twice or out of order"),
        ),
        Test(
            "random faults with snapshots",
            _churn(0.3),
            seeds=range(6),
        ),
    ],
)
EXERCISE.tests = with_rules(EXERCISE.tests, raft_rules)
