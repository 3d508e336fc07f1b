"""Adversarial schedules of competing Paxos ballots; each breaks a solution that omits one of the rules.

A schedule only delays, duplicates and drops messages, fires timers and restarts nodes, so a correct
solution passes them all. It recognizes phases by causality: a proposer's first messages are its prepare
request, and those that it sends in response to the replies are its proposal.
"""

from __future__ import annotations

import functools
import random
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow.core.record import Record
from agentflow.labs.exercises.schedules import Counterexample, Schedule

TRIES: Final = 6
"""How often a proposer may retry to get the highest ballot number."""

ALL: Final = slice(None)


class Ballots:
    """Runs the phases of ballots one at a time, and records the steps for a hint.

    Schedules name nodes by the roles `a` to `e`. The seed says which node has which role. Seeds `2n` and `2n + 1` mirror
    each other: the order of the names, of the values and of the replies is reversed.

    Parameters
    ----------
    restarts : bool
        Whether a node restarts after each message, as long as it has not proposed anything.
    part : slice
        Which messages arrive where one event sends several to the same node.
    """

    def __init__(self, node: Any, seed: int, size: int, *, restarts: bool, part: slice) -> None:
        names = random.Random(seed // 2).sample("abcde"[:size], size)
        self._order = -1 if seed % 2 else 1
        self._names = {
            role: "abcde"[:size][:: self._order]["abcde".index(name)]
            for role, name in zip("abcde", names, strict=False)
        }
        self._values = iter("uvwxyz"[:: self._order])
        self._restarts, self._part = restarts, part
        self._proposers: set[str] = set()
        self.schedule = Schedule(node, seed, sorted(names))
        self.steps: list[str] = []
        self.twice = False
        """Whether each message arrives twice."""
        self.has_several = False
        """Whether an event has sent several messages to the same node."""
        self.request: list[Record] = []
        """The latest prepare request."""

    def propose(self, role: str, *, anew: bool = False) -> list[Record]:
        """Start a ballot through a user's request or a timeout, and return the prepare request."""
        name, sent = self._names[role], []
        if anew or name not in self._proposers:
            self._proposers.add(name)
            value = next(self._values)
            self.steps.append(f"{name} proposes {value!r}")
            sent = self.schedule.tell(name, value)
        else:
            self._note(f"{name} tries again")
        for _ in range(TRIES):
            if any(each.destination != name for each in sent):
                break
            sent = self.schedule.deliver(sent) or self.schedule.timeout(name)
        self.request = sent
        return sent

    def send(self, messages: Sequence[Record], roles: str) -> list[Record]:
        """Deliver those of the messages that go to these nodes; return the replies."""
        answers = []
        for role in roles[:: self._order]:
            name = self._names[role]
            mine = [each for each in messages if each.destination == name]
            several = len({each.source for each in mine}) < len(mine)
            self.has_several |= several
            answers += self.schedule.deliver(mine[self._part if several else ALL], twice=self.twice)
            if mine and self._restarts and name not in self._proposers:
                self.schedule.restart(name)
        return answers

    def prepare(self, roles: str, *, anew: bool = False) -> list[Record]:
        """Run phase 1 from the first of these nodes to all of them, with retries; return the proposal."""
        request = self.propose(roles[0], anew=anew)
        for _ in range(TRIES):
            sent = self.send(self.send(request, roles), roles[0])
            if sent and _form(sent) != _form(request):
                self.steps.append(f"{self._list(roles)} answer it")
                return sent
            request = self.request = sent or self.propose(roles[0])
        self.steps.append(f"only {self._list(roles)} answer it")
        return []

    def accept(self, proposal: Sequence[Record], roles: str) -> None:
        """Deliver a proposal to these nodes, and their replies to the proposer."""
        if proposal:
            proposer = proposal[0].source
            self.steps.append(f"the proposal of {proposer} reaches {self._list(roles)}")
            answers = self.send(proposal, roles)
            self._learn([each for each in answers if each.destination == proposer], proposer)

    def answer(self, answers: Sequence[Record], role: str) -> list[Record]:
        """Deliver late replies to a proposer; return what it sends."""
        name = self._names[role]
        mine = [each for each in answers if each.destination == name]
        if mine:
            self.steps.append(f"a late answer of {mine[-1].source} reaches {name}")
        return self.schedule.deliver(mine, twice=self.twice)

    def ballot(self, roles: str) -> None:
        """Run both phases among these nodes; the first one proposes."""
        self.accept(self.prepare(roles), roles)

    def outbid(self, role: str) -> list[Record]:
        """Make an isolated proposer raise its ballot number; return what it sends after its last reply to itself."""
        sent = []
        for _ in range(TRIES):
            sent = self.send(self.send(self.propose(role), role), role)
        return sent

    def restart(self, role: str) -> None:
        """Restart a proposer."""
        self.steps.append(f"{self._names[role]} restarts")
        self.schedule.restart(self._names[role])

    def _learn(self, messages: Sequence[Record], name: str) -> None:
        """Deliver replies; a proposer may learn the outcome only from its own announcement."""
        sent = self.schedule.deliver(messages, twice=self.twice)
        self.schedule.deliver(each for each in sent if each.destination == name)

    def _note(self, step: str) -> None:
        if self.steps[-1] != step:
            self.steps.append(step)

    def _list(self, roles: str) -> str:
        return ", ".join(sorted(self._names[role] for role in roles))


def _form(messages: Sequence[Record]) -> set[str]:
    """Return the messages' reprs without digits, because a retry changes only numbers."""
    return {re.sub(r"[\d.]+", "", repr(each.payload)) for each in messages}


Script = tuple[int, Callable[[Ballots], None]]
"""The number of nodes, and the function that runs the schedule."""


def play(scripts: Iterable[Script], node: Any, seed: int, *, restarts: bool = False) -> None:
    """Run schedules, and raise `Counterexample` for the first that leads to a violation."""
    for size, script in scripts:
        # An acceptor that broadcasts its acceptances could hide a bug by spreading the outcome early, so also
        # try with only one of those messages delivered.
        for part in (ALL, slice(1), slice(-1, None)):
            ballots = Ballots(node, seed, size, restarts=restarts, part=part)
            sim = ballots.schedule.sim
            script(ballots)
            verdict = sim.check()
            if not verdict:
                faults = [
                    *(["acceptors restart after each message"] if restarts else []),
                    *(["messages arrive twice"] if ballots.twice else []),
                ]
                setting = ", ".join([f"{size} nodes", *faults])
                what = verdict.explanation.partition(" at t=")[0].partition("\n")[0]
                raise Counterexample(f"{what} ({setting}): {'; '.join(ballots.steps)}", sim)
            if not ballots.has_several:
                break


# --- a proposer needs a majority in each phase, for the current ballot -----------------------------------------


def _two_halves(run: Ballots) -> None:
    run.ballot("ab")
    run.ballot("cd")


def _too_few_promise(run: Ballots) -> None:
    run.ballot("abc")
    run.twice = True
    run.accept(run.prepare("ed"), "edc")


def _too_few_accept(run: Ballots) -> None:
    run.twice = True
    run.accept(run.prepare("abc"), "ab")
    run.ballot("cde")


def _nobody_else_promises(run: Ballots) -> None:
    run.ballot("ab")
    run.accept(run.prepare("c"), "cb")


def _promise_of_an_old_ballot(run: Ballots) -> None:
    late = run.send(run.propose("a"), "b")
    run.ballot("cb")
    run.outbid("a")
    run.accept(run.answer(late, "a"), "ab")


def _promises_of_two_ballots(run: Ballots) -> None:
    run.send(run.send(run.propose("a"), "ab"), "a")
    run.accept(run.prepare("cde"), "cdb")
    run.accept(run.prepare("ae"), "abe")


def _promises_of_a_failed_ballot(run: Ballots) -> None:
    run.prepare("ab")
    run.ballot("cb")
    run.accept(run.outbid("a"), "ab")


def _acceptances_of_two_ballots(run: Ballots) -> None:
    run.accept(run.prepare("abc"), "ab")
    run.accept(run.prepare("ecd"), "e")
    run.accept(run.prepare("abc"), "ac")
    run.ballot("ebd")


def _acceptance_of_an_old_ballot(run: Ballots) -> None:
    late = run.send(run.prepare("abc"), "ab")
    run.accept(run.prepare("ecd"), "e")
    proposal = run.prepare("abc")
    run.answer(late, "a")
    run.accept(proposal, "ac")
    run.ballot("ebd")


QUORUMS: Final[Sequence[Script]] = (
    (4, _two_halves),
    (5, _too_few_promise),
    (5, _too_few_accept),
    (3, _nobody_else_promises),
    (3, _promise_of_an_old_ballot),
    (5, _promises_of_two_ballots),
    (3, _promises_of_a_failed_ballot),
    (5, _acceptances_of_two_ballots),
    (5, _acceptance_of_an_old_ballot),
)


# --- a ballot proposes one value: the one that was accepted with the highest number --------------------------


def _acceptor_proposes(run: Ballots) -> None:
    run.ballot("ab")
    run.ballot("bc")


def _promise_in_between(run: Ballots) -> None:
    run.ballot("ab")
    run.send(run.propose("c"), "b")
    run.ballot("cb")


def _own_value_is_newer(run: Ballots) -> None:
    run.accept(run.prepare("ab"), "a")
    run.ballot("bc")
    run.ballot("ca")


def _own_value_is_older(run: Ballots) -> None:
    run.accept(run.prepare("ab"), "a")
    run.ballot("bc")
    run.ballot("ac")


def _older_value_is_more_frequent(run: Ballots) -> None:
    run.accept(run.prepare("abc"), "ab")
    run.ballot("ecd")
    run.ballot("abc")


def _second_value_at_an_acceptor(run: Ballots) -> None:
    run.accept(run.prepare("ab"), "a")
    run.accept(run.prepare("bc"), "ba")
    run.ballot("ca")


def _same_value_with_a_higher_number(run: Ballots) -> None:
    run.accept(run.prepare("ab"), "a")
    run.accept(run.prepare("cb"), "c")
    run.ballot("ba")
    run.ballot("ca")


def _promise_after_the_majority(run: Ballots) -> None:
    run.accept(run.prepare("ab"), "a")
    first = run.prepare("bc")
    second = run.answer(run.send(run.request, "a"), "b")
    run.accept(first, "bc")
    run.accept(second, "ca")
    run.ballot("ca")


def _user_proposes_twice(run: Ballots) -> None:
    proposal = run.prepare("ab")
    run.propose("a", anew=True)
    run.accept(proposal, "ab")
    run.ballot("cb")


CHOICES: Final[Sequence[Script]] = (
    (3, _acceptor_proposes),
    (3, _promise_in_between),
    (3, _own_value_is_newer),
    (3, _own_value_is_older),
    (5, _older_value_is_more_frequent),
    (3, _second_value_at_an_acceptor),
    (3, _same_value_with_a_higher_number),
    (3, _promise_after_the_majority),
    (3, _user_proposes_twice),
)


# --- an acceptor keeps its promise ----------------------------------------------------------------------------


def _overtaken_proposal(run: Ballots) -> None:
    first, second = run.prepare("ab"), run.prepare("cb")
    run.accept(first, "ab")
    run.accept(second, "cb")


def _proposal_after_the_choice(run: Ballots) -> None:
    first = run.prepare("ab")
    run.ballot("cb")
    run.accept(first, "ab")


def _acceptance_without_a_promise(run: Ballots) -> None:
    first = run.prepare("abc")
    run.accept(run.prepare("edc"), "edb")
    run.accept(first, "ab")
    run.ballot("cab")


def _proposer_restarts(run: Ballots) -> None:
    first = run.prepare("abc")
    run.restart("a")
    run.accept(run.prepare("acd", anew=True), "acd")
    run.accept(first, "bc")
    run.ballot("ebc")


def _promise_reaches_a_restarted_proposer(run: Ballots) -> None:
    request = run.propose("a")
    run.send(run.send(request, "a"), "a")
    late = run.send(request, "b")
    run.ballot("cb")
    run.restart("a")
    run.propose("a", anew=True)
    run.outbid("a")
    run.accept(run.answer(late, "a"), "ab")


def _promises_from_before_a_crash(run: Ballots) -> None:
    late = run.send(run.propose("a"), "abcd")
    run.restart("a")
    run.accept(run.answer(late, "a"), "e")
    run.ballot("edc")


def _acceptances_from_before_a_crash(run: Ballots) -> None:
    late = run.send(run.prepare("abc"), "ab")
    run.accept(run.prepare("ecd"), "e")
    late += run.send(run.prepare("abc"), "ac")
    run.restart("a")
    run.send(run.answer(late, "a"), "a")
    run.ballot("ebd")


def _two_values_with_one_number(run: Ballots, *, restarts: bool = False) -> None:
    """Let a proposer try again when its own acceptor has promised more, and so does not report its first value."""
    if not restarts:
        run.accept(run.prepare("dce"), "d")
    first = run.prepare("abc")
    run.outbid("e")
    run.send(run.request, "a")
    if restarts:
        run.restart("a")
    run.accept(run.prepare("abcd", anew=restarts), "bcd")
    run.accept(first, "bc")
    run.ballot("ebc")


PROMISES: Final[Sequence[Script]] = (
    (3, _overtaken_proposal),
    (3, _proposal_after_the_choice),
    (5, _acceptance_without_a_promise),
    (5, _proposer_restarts),
    (5, _promises_from_before_a_crash),
    (5, _acceptances_from_before_a_crash),
    (5, _two_values_with_one_number),
    (5, functools.partial(_two_values_with_one_number, restarts=True)),
    (3, _promise_reaches_a_restarted_proposer),
)
