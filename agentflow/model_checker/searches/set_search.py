"""An exhaustive search over sets of states, for spaces that are too large to visit one state at a time.

Most steps are *silent*: a node counts a vote or ignores a stale message, and no other node can tell. Their combinations
multiply the states. This search branches only on steps with an *output*: a message to another node, a request or its reply, or
the use of a budget. For each node it keeps a *set* of the pairs of state and inbox that silent steps lead to. A *group* has one
set for each node, and stands for every combination of their members.

A message that its receiver would ignore is dropped as stale. That is a guess, so it is checked in every later state of the
receiver. If one of them reacts to the message, the search starts again and keeps it.

Invariant: the combinations of node states in the groups are exactly those that `search` visits, because a silent step commutes
with every step of another node. As there, a lost message is never delivered, so an inbox covers the smaller ones.

This search proves the textbook Paxos with two proposers and a crash, Ricart-Agrawala with four nodes, and Raft's
elections with three timeouts. It does not apply with `fifo`, `depth`, `deadlock`, `byzantine` or stages, if time passes
or a property reads `state.messages`, or to nodes that retry without `timeouts=`.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.model_checker.local_states import CRASH, STOP, Action, Move
from agentflow.model_checker.requests import REQUESTED, Entries
from agentflow.model_checker.searches.projection import Projection
from agentflow.model_checker.searches.search import Limits, SearchResult
from agentflow.model_checker.space import (
    COPIES_LEFT,
    CRASHES_LEFT,
    TIMEOUTS_LEFT,
    Event,
    GlobalState,
    Space,
)

_Messages: TypeAlias = tuple[int, ...]
_Member: TypeAlias = tuple[int, _Messages]
"""The state of a node, and the sorted messages in flight to it."""

_Group: TypeAlias = GlobalState
"""A global state with the numbers of sets in place of those of node states."""

_FREE: Final[Action] = ("free", None)
"""Stands for the inputs that need no budget, as the next two stand for all timeouts and all duplicates."""
_TIMEOUT: Final[Action] = ("timeout", None)
_DUPLICATE: Final[Action] = ("duplicate", None)
_BUDGETS: Final = {_TIMEOUT: TIMEOUTS_LEFT, _DUPLICATE: COPIES_LEFT, CRASH: CRASHES_LEFT, STOP: CRASHES_LEFT}


class _Output(NamedTuple):
    """All that the rest of the system can tell about a step; `sent` has the messages by receiver."""

    cause: Action
    sent: tuple[tuple[int, _Messages], ...] = ()
    entries: Entries = ()
    violation: str = ""


_SILENT: Final = _Output(_FREE)


class _LimitReached(Exception):
    """Ends the search early."""


class _NotStale(Exception):
    """Its arguments are messages that were dropped, although their receivers may react to them later."""


def can_search_sets(space: Space) -> bool:
    """Return whether messages may overtake each other, time is frozen, and the search has one stage."""
    problem, model = space.problem, space.model
    is_staged = problem.earlier is not None or problem.goal or problem.prune or problem.off
    # This search lets a node stop only after all other events, so nobody could react to a crash notice.
    has_other_model = problem.system or (problem.crash and problem.failure_detector)
    return not (
        is_staged or space.has_memory or space.sees_losses or has_other_model or model.time or model.draws
    )


def search_sets(space: Space, limits: Limits) -> SearchResult:
    """Visit all groups of a new space within the limits, which cannot include a depth.

    The result's `states` counts groups, and its path to a violation need not be a shortest one.
    """
    projection, kept = Projection(space), set[int]()
    while True:
        try:
            return _SetSearch(space, limits, projection, kept).run()
        except _NotStale as error:
            kept.update(error.args)


class _SetSearch:
    """One breadth-first pass over the groups, in which the `kept` messages are never dropped."""

    def __init__(self, space: Space, limits: Limits, projection: Projection, kept: set[int]) -> None:
        self._space, self._limits, self._projection = space, limits, projection
        self._result = SearchResult()
        self._sets = _Sets(space, kept, self._poll)
        self._origins: dict[_Group, tuple[_Group, int, _Output] | None] = {}
        self._starts: dict[_Group, Sequence[Move]] = {}
        self._alike: dict[tuple[Any, ...], list[_Group]] = {}
        self._waiting: deque[_Group] = deque()
        self._polls = 0

    def run(self) -> SearchResult:
        result, checked = self._result, 0
        with contextlib.suppress(_LimitReached):
            for moves in self._space.starts:
                self._start(moves)
            while self._waiting and not result.violation:
                # A proof needs only the last check. These make a wrong guess cheaper.
                if result.states > 4 * checked:
                    self._sets.check_dropped()
                    checked = result.states
                self._expand(self._waiting.popleft())
            if not result.violation:
                self._sets.check_dropped()
                result.complete = True
        return result

    def _poll(self) -> None:
        self._polls += 1
        result, limits = self._result, self._limits
        if self._polls & 255:
            return
        # Silent steps without end add no group.
        states = max(result.states, self._sets.steps.cache_info().currsize)
        if states >= limits.states or limits.should_stop(result):
            raise _LimitReached

    def _start(self, moves: Sequence[Move]) -> None:
        if violation := next((move.violation for move in moves if move.violation), ""):
            self._result.events, self._result.violation = _start_events(moves), violation
            return
        sets = [self._sets.closed(frozenset({member})) for member in self._first_members(moves)]
        group = (*sets, *self._space.before_start[len(sets) :])
        self._starts[group] = moves
        self._visit(group, None)

    def _first_members(self, moves: Sequence[Move]) -> list[_Member]:
        sent = self._sets.by_receiver(each for move in moves for each in move.sent)
        return [(move.state, sent.get(node, ())) for node, move in enumerate(moves)]

    def _expand(self, group: _Group) -> None:
        self._poll()
        space, sets, size = self._space, self._sets, self._space.size
        states = [sets.states[each] for each in group[:size]]
        if found := self._projection.violation(states, group[size:], self._poll):
            self._result.events, self._result.violation = self._path_to(group, found[0]), found[1]
            return
        for node, cause in self._causes(group):
            for output, target in sets.outputs(group[node], cause):
                if output.violation:
                    self._result.events = self._path_to(group, None, (node, output))
                    self._result.violation = output.violation
                    return
                after = list(group)
                after[node] = target
                for receiver, messages in output.sent:
                    after[receiver] = sets.received(group[receiver], messages)
                if output.entries:
                    after[size] = space.requests.after(group[size], output.entries)
                if cause in _BUDGETS:
                    after[_BUDGETS[cause]] -= 1
                if (successor := tuple(after)) not in self._origins:
                    self._visit(successor, (group, node, output))

    def _causes(self, group: _Group) -> list[tuple[int, Action]]:
        space, origin = self._space, self._origins[group]
        nodes, found = range(space.size), []
        # Anything that the others do after a node has stopped, they can also do before it stops.
        if origin is None or origin[2].cause != STOP:
            budgeted = (_TIMEOUT, _DUPLICATE, CRASH) if space.problem.restart else (_TIMEOUT, _DUPLICATE)
            causes = [_FREE, *[each for each in budgeted if group[_BUDGETS[each]] > 0]]
            found = [(node, cause) for cause in causes for node in nodes]
            for number in space.requests.next_requests[group[space.size]]:
                found.append((space.requests.users[number], ("tell", number)))
        if group[CRASHES_LEFT] and space.problem.downtime and space.invariants.reads_nodes:
            found += [(node, STOP) for node in nodes]
        return found

    def _visit(self, group: _Group, origin: tuple[_Group, int, _Output] | None) -> None:
        self._origins[group] = origin
        sets, numbers = self._sets, group[: self._space.size]
        alike = self._alike.setdefault((*[sets.states[each] for each in numbers], *group[len(numbers) :]), [])
        for other in alike:
            if all(map(sets.covers, other, numbers)):
                return
        alike.append(numbers)
        self._waiting.append(group)
        self._result.states += 1

    def _path_to(
        self, group: _Group, states: GlobalState | None, *last: tuple[int, _Output]
    ) -> tuple[Event, ...]:
        """Return events that lead to given states of a group, or else through the group to a last output."""
        outputs = list(last)
        while (origin := self._origins[group]) is not None:
            group = origin[0]
            outputs.insert(0, origin[1:])
        moves = self._starts[group]
        events: list[tuple[float, Event]] = []
        for node, member in enumerate(self._first_members(moves)):
            events += self._events_of(node, member, outputs, states[node] if states else None)
        return (*_start_events(moves), *[event for _, event in sorted(events, key=lambda each: each[0])])

    def _events_of(
        self, node: int, first: _Member, outputs: Sequence[tuple[int, _Output]], goal: int | None
    ) -> tuple[tuple[float, Event], ...]:
        """Return one node's part of a run with these outputs, each event with its position among them."""
        waiting: deque[tuple[int, _Member, tuple[tuple[float, Event], ...]]] = deque([(0, first, ())])
        seen = set()
        while True:
            at, member, events = waiting.popleft()
            if (at, member) in seen:
                continue
            seen.add((at, member))
            if at == len(outputs) and goal in (None, member[0]):
                return events
            for after, event in self._sets.steps(member, _FREE).get(_SILENT, {}).items():
                waiting.append((at, after, (*events, (at - 0.5, event))))
            for source, output in outputs[at : at + 1]:
                if source == node:
                    for after, event in self._sets.steps(member, output.cause).get(output, {}).items():
                        waiting.append((at + 1, after, (*events, (at, event))))
                else:
                    waiting.append((at + 1, _with(member, dict(output.sent).get(node, ())), events))


class _Sets:
    """The sets of single nodes and the transitions between them, computed once and numbered.

    Attributes
    ----------
    states : list of frozenset
        The node states in each set.
    """

    def __init__(self, space: Space, kept: set[int], poll: Callable[[], None]) -> None:
        self._local, self._kept, self._poll = space.locals, kept, poll
        self._dropped: dict[int, set[int]] = defaultdict(set)
        """For each message, the states in which it was dropped."""
        self._successors: dict[int, set[int]] = defaultdict(set)
        self._free_timers = (
            space.locals.enabled_timers if space.problem.timeouts is None else space.locals.due
        )
        self.states: list[frozenset[int]] = []
        self._members: list[frozenset[_Member]] = []
        self._numbers: dict[frozenset[_Member], int] = {}
        self.closed, self.received = cache(self._closed), cache(self._received)
        self.outputs, self.covers = cache(self._outputs), cache(self._covers)
        self.steps, self._effects = cache(self._steps), cache(self._effects_of)
        self._includes, self._drops = cache(_includes), cache(self._drop)

    def by_receiver(self, messages: Iterable[int]) -> dict[int, _Messages]:
        """Return the sorted messages for each node that gets any."""
        found: dict[int, _Messages] = {}
        for message in sorted(messages):
            node = self._local.goes_to[message]
            found[node] = (*found.get(node, ()), message)
        return found

    def check_dropped(self) -> None:
        """Raise `_NotStale` unless each dropped message is ignored in all states that have followed."""
        if wrong := [each for each, states in self._dropped.items() if not self._stays_ignored(each, states)]:
            raise _NotStale(*wrong)

    def _stays_ignored(self, message: int, states: set[int]) -> bool:
        reached, waiting = set(states), list(states)
        while waiting:
            self._poll()
            state = waiting.pop()
            if not self._ignores(state, message):
                return False
            waiting += self._successors[state] - reached
            reached |= self._successors[state]
        return True

    def _ignores(self, state: int, message: int) -> bool:
        return all(_is_idle(state, move) for move in self._local.moves(state, message))

    def _drop(self, state: int, message: int) -> bool:
        """Drop a message if it seems stale in a state; return whether it does."""
        is_stale = message not in self._kept and self._ignores(state, message)
        if is_stale:
            self._dropped[message].add(state)
        return is_stale

    def _closed(self, first: frozenset[_Member]) -> int:
        """Return the set that silent steps lead to, without the members that others cover."""
        inboxes: dict[int, list[_Messages]] = {}
        waiting, seen, includes = deque(first), set(first), self._includes
        while waiting:
            state, inbox = waiting.popleft()
            inbox = tuple([each for each in inbox if not self._drops(state, each)])
            others = inboxes.get(state)
            if others is None:
                inboxes[state] = [inbox]
            elif inbox in others or any(includes(other, inbox) for other in others):
                continue
            else:
                inboxes[state] = [inbox, *[other for other in others if not includes(inbox, other)]]
            for after in self.steps((state, inbox), _FREE).get(_SILENT, ()):
                if after not in seen:
                    seen.add(after)
                    waiting.append(after)
        members = frozenset([(state, inbox) for state, each in inboxes.items() for inbox in each])
        number = self._numbers.setdefault(members, len(self._members))
        if number == len(self._members):
            self._members.append(members)
            self.states.append(frozenset(inboxes))
        return number

    def _received(self, number: int, messages: _Messages) -> int:
        return self.closed(frozenset([_with(member, messages) for member in self._members[number]]))

    def _outputs(self, number: int, cause: Action) -> list[tuple[_Output, int]]:
        """Return each output that a member of a set can have, with the set after it."""
        targets: dict[_Output, list[_Member]] = defaultdict(list)
        for member in self._members[number]:
            for output, after in self.steps(member, cause).items():
                targets[output] += after
        targets.pop(_SILENT, None)
        # No code runs after a violation.
        return [
            (output, number if output.violation else self.closed(frozenset(after)))
            for output, after in targets.items()
        ]

    def _covers(self, number: int, other: int) -> bool:
        members = self._members[number]
        return all(
            any(state == each and self._includes(larger, inbox) for each, larger in members)
            for state, inbox in self._members[other] - members
        )

    def _steps(self, member: _Member, cause: Action) -> dict[_Output, dict[_Member, Event]]:
        """Return the successors of a member by output, each with an event that leads to it."""
        self._poll()
        found: dict[_Output, dict[_Member, Event]] = {}
        for given, left in self._inputs(member, cause):
            for output, state, to_itself, event in self._effects(member[0], given, cause):
                found.setdefault(output, {})[_with((state, left), to_itself)] = event
        return found

    def _inputs(self, member: _Member, cause: Action) -> Iterator[tuple[int | Action, _Messages]]:
        """Yield the enabled inputs of one kind, each with the inbox that it leaves."""
        local, (state, inbox) = self._local, member
        if not local.is_up(state):
            return
        if cause == _FREE:
            for at, message in enumerate(inbox):
                yield message, inbox[:at] + inbox[at + 1 :]
            yield from ((timer, inbox) for timer in self._free_timers[state])
        elif cause == _TIMEOUT:
            yield from ((each, inbox) for each in local.enabled_timers[state] if each not in local.due[state])
        elif cause == _DUPLICATE:
            yield from ((message, inbox) for message in inbox)
        else:
            yield cause, () if cause == STOP else inbox

    def _effects_of(
        self, state: int, given: int | Action, cause: Action
    ) -> list[tuple[_Output, int, _Messages, Event]]:
        """Return the output, next state, messages to the node itself and event of each move that has an effect."""
        node, found = self._local.states[state].node, []
        kind, what = (
            given if isinstance(given, tuple) else ("deliver" if cause == _FREE else "duplicate", given)
        )
        requested = ((cause[1], REQUESTED),) if cause[0] == "tell" else ()
        for move in self._local.moves(state, given):
            if isinstance(given, int) and _is_idle(state, move):
                continue
            self._successors[state].add(move.state)
            sent = self.by_receiver(move.sent)
            to_itself = sent.pop(node, ())
            output = _Output(cause, tuple(sent.items()), (*requested, *move.answers), move.violation)
            found.append((output, move.state, to_itself, Event(node, kind, what, move.branch)))
        return found


def _is_idle(state: int, move: Move) -> bool:
    return move.state == state and not (move.sent or move.answers or move.violation)


def _with(member: _Member, messages: _Messages) -> _Member:
    return (member[0], tuple(sorted(member[1] + messages))) if messages else member


def _includes(inbox: _Messages, other: _Messages) -> bool:
    """Return whether a sorted inbox has at least the messages of another.

    Examples
    --------
    >>> _includes((1, 2, 3), (1, 3)), _includes((1, 2, 3), (1, 1))
    (True, False)
    """
    rest = iter(inbox)
    return all(message in rest for message in other)


def _start_events(moves: Sequence[Move]) -> tuple[Event, ...]:
    return tuple(Event(node, "start", None, move.branch) for node, move in enumerate(moves) if move.branch)
