"""Random walks through the state space, biased towards orders that uniform sampling rarely produces.

Most bugs need one late message, one node that lags behind, or one crash at the wrong moment, followed by
an ordinary execution. A walk therefore draws random priorities and changes them only occasionally, as in
probabilistic concurrency testing (Burckhardt et al., ASPLOS 2010).

Invariant: a walk depends only on its name and the nodes, not on earlier walks.
"""

from __future__ import annotations

import math
import operator
import random
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from agentflow.model_checker.local_states import START, Action
from agentflow.model_checker.path import Path
from agentflow.model_checker.space import COPIES_LEFT, CRASHES_LEFT, TIMEOUTS_LEFT, Event, Space

WALK_LENGTH: Final = 250
"""Maximum number of events in a walk."""

PRIORITIES: Final = ("any", "wire", "node", "message", "oldest")
"""How a walk ranks the messages in flight.

For properties that read the order of all replies there is also `request`: one request makes progress
while the others are stalled, with an occasional switch. The other strategies rarely produce such orders.
"""

TIMEOUT_BUDGETS: Final = (0,) * 24 + (1,) * 6 + (2,) * 4 + (3, 3, 4, 6, 12, WALK_LENGTH)
"""How often a walk may fire timers. Retries make a walk longer and any given order less likely, so most allow few."""

AIMED_SHARE: Final = 0.6
"""The fraction of the liveness walks that aim their crashes at senders.

Each such walk costs a simulation, so there are few. A crash at a random step mostly hits an idle node or a heartbeat.
"""

BRANCHES: Final = 1 << 30

MAX_CACHED_STATES: Final = 100_000
"""The number of node states at which the random walks clear their cache."""

MAX_IDLE_WAITS: Final = 2
"""How often time may pass when no event is pending; a duration in the code may still run out."""

MAX_PARTITION_EVENTS: Final = 20
"""Maximum duration of a partition, in events."""


def random_walk(
    space: Space, name: str, *, length: int = WALK_LENGTH, is_liveness: bool = False, is_busy: bool = False
) -> Path:
    """Apply random events until a violation, a goal or a pruned state, until no event is enabled, or `length` times.

    The same `name` gives the same path. With `is_liveness`, messages are lost even if that cannot affect safety.
    With `is_busy`, timers fire often and without a budget: they may stand for work, such as a critical section.
    """
    return _Walk(space, name, is_liveness, is_busy).go(length)


class _Walk:
    def __init__(self, space: Space, name: str, is_liveness: bool, is_busy: bool) -> None:
        rng = random.Random(name)
        self.space, self.rng = space, rng
        choices = [len(space.locals.moves(node, START)) for node in range(space.size)]
        starts = [
            Event(node, "start", None, rng.randrange(count))
            for node, count in enumerate(choices)
            if count > 1
        ]
        self.path = Path(space, starts)
        self.has_cuts = space.sees_losses or is_liveness
        self.lose, self.partition = (
            space.problem.lose * self.has_cuts,
            space.problem.partition * self.has_cuts,
        )
        self.times = [self.path.now]
        """The distinct times of the events so far."""
        self.timeouts_left = rng.choice(TIMEOUT_BUDGETS)
        shows_downtime = space.problem.downtime and (self.has_cuts or space.invariants.reads_nodes)
        self.recovery = rng.choice((0.0, 0.1, 1.0, 1.0, 1.0)) if shows_downtime else 1.0
        """The probability that a crashed node restarts in a step; 1 means immediately."""
        self.orphan_rate = 0.0
        """The probability that a message is lost when its sender crashes for good."""
        if not space.problem.restart:
            self.recovery, self.orphan_rate = 0.0, rng.choice((0.0, 0.5, 0.5, 1.0)) * self.has_cuts
        self.cut: frozenset[int] = frozenset()
        """The nodes on one side of a partition."""
        self.heals_at = 0
        self.priority = rng.choice(PRIORITIES)
        self.ranks: dict[Any, float] = {}
        self.reshuffle_rate = rng.choice((0.02, 0.1, 0.3))
        self.timer_rate = rng.choice((0.0, 0.02, 0.1, 0.3))
        """The probability that a timer fires while messages are in flight."""
        self.request_rate = rng.choice((1.0, 0.5, 0.1))
        """The probability that a request is made while messages are in flight."""
        self.idle = 0
        self.fault_rate = rng.choice((0.02, 0.1, 0.3))
        has_twins = self.has_cuts and space.problem.system.byzantine
        self.withhold_rate = rng.choice((0.0, 0.3, 1.0)) if has_twins else 0.0
        """The probability that a step loses a message from or to a twin."""
        self.sent_before: set[int] | None = None
        """The messages so far, in a walk that crashes only a node that has just sent a new one."""
        if is_liveness and space.problem.crash and rng.random() < AIMED_SHARE:
            self.sent_before = set()
        self.requests: _RequestTracker | None = None
        if space.model.requests and random.Random(f"{name}/request").random() < 0.5:
            self.requests = _RequestTracker(self.path)
            self.priority, self.request_rate, self.reshuffle_rate = "request", 0.1, 0.05
        if is_busy:
            self.timeouts_left, self.timer_rate = WALK_LENGTH, rng.choice((0.1, 0.3, 0.6))

    def go(self, length: int) -> Path:
        path = self.path
        if self.space.model.time:
            # If time passes, states never repeat, so the cache does not help and each event costs more.
            length = min(length, WALK_LENGTH // 2)
        while (
            not (path.violation or path.is_pruned)
            and len(path.events) < length
            and path.moves < 2 * WALK_LENGTH
            and self._step()
        ):
            if self.requests is not None:
                self.requests.note()
        return path

    def _apply(self, node: int, kind: str, what: Any = None) -> bool:
        self.path.apply(Event(node, kind, what, int(self.rng.random() * BRANCHES)))
        if self.path.now > self.times[-1]:
            self.times.append(self.path.now)
        return True

    def _step(self) -> bool:
        """Apply one event; return False if none is enabled."""
        space, path, draw = self.space, self.path, self.rng.random
        global_state, in_flight = path.global_state, path.ready() if space.has_off else path.in_flight
        if space.has_crashes and self._crash_or_restart():
            return True
        if (self.lose or self.partition or self.cut) and in_flight and self._lose_message():
            return True
        if self.withhold_rate and self._withhold():
            return True
        if space.model.time:
            is_due = path.next_timer()[0] <= path.now
            if (is_due or (not in_flight and draw() < self.timer_rate * 2)) and self._wait():
                return True
        next_requests = space.next_requests(global_state)
        if next_requests and (not in_flight or draw() < self._request_probability()):
            number = next_requests[int(draw() * len(next_requests))]
            self.ranks[("request", number)] = 0.5 + draw()
            return self._apply(space.requests.users[number], "tell", number)
        if (not in_flight or draw() < self.timer_rate) and (
            self._wait() if space.model.time else self._fire_timer()
        ):
            return True
        if not in_flight:
            return False
        if space.locals.has_due and not space.model.time and self._fire_timer(space.locals.due, 0.8):
            return True
        message = self._choose()
        again = global_state[COPIES_LEFT] and draw() < self.fault_rate and message not in space.locals.notices
        return self._apply(space.locals.goes_to[message], "duplicate" if again else "deliver", message)

    def _crash_or_restart(self) -> bool:
        space, path, draw = self.space, self.path, self.rng.random
        if (
            self.recovery < 1 and path.global_state[CRASHES_LEFT] < space.problem.crash
        ) or space.problem.earlier:
            down = [node for node in space.active if not space.locals.is_up(path.global_state[node])]
            if down and self.recovery and (not path.ready() or draw() < self.recovery):
                return self._apply(self.rng.choice(down), "restart")
        if not path.global_state[CRASHES_LEFT]:
            return False
        if self.sent_before is not None:
            return self._crash_sender(self.sent_before)
        if draw() >= self.fault_rate:
            return False
        # Prefer the node that acted last: it has fresh state to lose.
        last = path.events[-1].node if path.events else -1
        node = last if draw() < 0.5 and last >= 0 else self.rng.randrange(space.size)
        if node not in space.active or not space.locals.is_up(path.global_state[node]):
            return False
        cuttable_tail = self.rng.randint(0, len(path.cuttable_tail(node))) if self.has_cuts else 0
        self._apply(node, "crash" if self.recovery == 1 else "stop", cuttable_tail)
        if self.orphan_rate:
            self._cut_messages_of(node, self.orphan_rate)
        return True

    def _crash_sender(self, sent_before: set[int]) -> bool:
        """Perhaps crash a node that has just sent a new message, so that only some of its messages arrive."""
        space, path, rng = self.space, self.path, self.rng
        senders = [space.locals.comes_from[each] for each in path.sent if each not in sent_before]
        sent_before.update(path.sent)
        # The probability falls, so that the later senders get their turn too.
        probability = space.size / (space.size + len(sent_before))
        if not senders or rng.random() >= probability:
            return False
        node = rng.choice(senders)
        if node not in space.active or not space.locals.is_up(path.global_state[node]):
            return False
        if space.problem.restart:
            unsent = rng.randint(0, len(path.cuttable_tail(node)))
            return self._apply(node, "crash" if self.recovery == 1 else "stop", unsent)
        self._apply(node, "stop", 0)
        self._cut_messages_of(node, 0.5)
        return True

    def _cut_messages_of(self, node: int, rate: float) -> None:
        """Lose some of the messages in flight from a node that has just crashed for good."""
        path, local = self.path, self.space.locals
        for message in [each for each in reversed(path.in_flight) if local.comes_from[each] == node]:
            is_chosen = self.rng.random() < rate and not (path.violation or path.is_pruned)
            if is_chosen and message in self.space.orphans(path.global_state, path.in_flight):
                self._apply(local.goes_to[message], "cut", message)

    def _fire_timer(self, among: list[tuple[Action, ...]] | None = None, probability: float = 1.0) -> bool:
        """Fire a timer while time is frozen; `among` lists the candidates for each node state."""
        space, global_state = self.space, self.path.global_state
        if not space.locals.has_timers:
            return False
        among = among if self.timeouts_left else space.locals.due
        enabled_timers = [
            (node, name)
            for node in space.active
            for _, name in (
                space.enabled_timers(global_state, node) if among is None else among[global_state[node]]
            )
        ]
        if not enabled_timers or self.rng.random() >= probability:
            return False
        self.timeouts_left -= among is None
        node, name = self.rng.choice(enabled_timers)
        return self._apply(node, "timer", name)

    def _request_probability(self) -> float:
        """Return the probability of a request now. It is high right after a reply, which exposes stale reads."""
        return 0.9 if self.requests is not None and self.requests.is_answered else self.request_rate

    def _wait(self) -> bool:
        """Advance time; return False if a message must arrive first or nothing more can happen."""
        path, space, rng = self.path, self.space, self.rng
        seconds = path.next_timer()[0] - path.now
        if seconds <= 0:
            return self._apply(-1, "wait", 0.0)
        has_timer = seconds < math.inf and bool(path.global_state[TIMEOUTS_LEFT])
        if not has_timer and not path.ready() and not space.next_requests(path.global_state):
            self.idle += 1
            if self.idle > MAX_IDLE_WAITS:
                return False
        if has_timer and rng.random() < 0.7:
            seconds = path.seconds_to_timer()
        elif space.model.spans and rng.random() < 0.8:
            # Bugs cluster at the end of a duration that the code uses, counted from an earlier event.
            span = rng.choice(space.model.spans) * rng.choice((0.5, 0.999, 1.0, 1.0, 1.001, 1.001))
            seconds = rng.choice(self.times[-4:]) + span - path.now
            seconds = seconds if seconds > 0 else span
        else:
            seconds = 10 ** rng.uniform(-3, 1 if has_timer else 6)
        seconds = min(seconds, path.arrival_deadline() - path.now)
        return seconds > 0 and self._apply(-1, "wait", seconds)

    def _choose(self) -> int:
        """Return the message that arrives next."""
        in_flight, draw = self.path.ready(), self.rng.random
        if self.space.latency < math.inf and self.path.arrival_deadline() <= self.path.now:
            return in_flight[0]
        if self.priority == "any" or (self.priority == "oldest" and draw() < self.reshuffle_rate):
            return in_flight[int(draw() * len(in_flight))]
        if self.priority == "oldest":
            return in_flight[0]
        messages, ranks = self.space.locals.messages, self.ranks
        best, first, chosen = -1, -1.0, None
        for message in in_flight:
            who: Any = message
            if self.priority == "wire":
                who = (messages[message].source, messages[message].destination)
            elif self.priority == "node":
                who = messages[message].destination
            elif self.requests is not None:
                who = self.requests.of(message)
            rank = ranks.get(who)
            if rank is None:
                rank = ranks[who] = draw()
            if rank > first:
                best, first, chosen = message, rank, who
        if draw() < self.reshuffle_rate:
            ranks[chosen] = draw() * 0.5
        if self.requests is not None:
            its = [message for message in in_flight if self.requests.of(message) == chosen]
            return its[int(draw() * len(its))]
        return best

    def _withhold(self) -> bool:
        """Lose a message from or to a twin; return False if none is lost."""
        optional = [each for each in self.path.in_flight if self.space.is_optional(each)]
        if not optional or self.rng.random() >= self.withhold_rate:
            return False
        message = self.rng.choice(optional)
        return self._apply(self.space.locals.goes_to[message], "lose", message)

    def _lose_message(self) -> bool:
        """Lose a message, at random or across a partition; return False if none is lost."""
        space, path, draw = self.space, self.path, self.rng.random
        goes_to, comes_from = space.locals.goes_to, space.locals.comes_from
        if self.cut and len(path.events) >= self.heals_at:
            self.cut = frozenset()
        if self.partition and not self.cut and draw() < self.fault_rate:
            self.partition -= 1
            side = [node for node in range(space.size) if draw() < 0.5]
            self.cut = frozenset(side or [self.rng.randrange(space.size)])
            self.heals_at = len(path.events) + self.rng.randrange(1, MAX_PARTITION_EVENTS)
        losable = space.unreliable(path.in_flight)
        for message in losable:
            if self.cut and (goes_to[message] in self.cut) != (comes_from[message] in self.cut):
                return self._apply(goes_to[message], "lose", message)
        if self.lose and losable and draw() < self.fault_rate:
            self.lose -= 1
            message = losable[int(draw() * len(losable))]
            return self._apply(goes_to[message], "lose", message)
        return False


class _RequestTracker:
    """Tracks which request caused each message on a path."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._sent_for: dict[int, int] = {}
        self._answers = 0
        self.is_answered = False
        """Whether the last event answered a request."""

    def of(self, message: int) -> tuple[str, int]:
        """Return the request that caused a message; -1 if a timer or a start did."""
        return "request", self._sent_for.get(message, -1)

    def note(self) -> None:
        """Record what the last event sent and answered."""
        path, (_, kind, what, _) = self._path, self._path.events[-1]
        is_message = kind in ("deliver", "duplicate")
        number = self._sent_for.get(what, -1) if is_message else what if kind == "tell" else -1
        for message in path.sent:
            self._sent_for[message] = number
        before, self._answers = (
            self._answers,
            path.space.requests.answered[path.global_state[path.space.size]],
        )
        self.is_answered = self._answers > before


SPAN_WALKS: Final = 20
SPAN_WALK_LENGTH: Final = 40
MAX_SPANS: Final = 12

_OPERATIONS: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod")
_COMPARISONS: Final = ("lt", "le", "gt", "ge")


def learn_spans(space: Space) -> tuple[float, ...]:
    """Return the durations that the code adds to or compares with the time, observed in a few random walks.

    The result depends only on the problem and its seed.
    """
    seen: Counter[float] = Counter()
    watched = Space(space.problem, space.model, space.guard, space.shared_state, _instant_class(seen))
    for number in range(SPAN_WALKS):
        random_walk(watched, f"{space.problem.seed}/spans/{number}", length=SPAN_WALK_LENGTH)
    # The walks wait for irregular durations, so a round number must come from the user's code.
    constants = [
        span for span, count in seen.most_common() if float(f"{span:.6g}") == span or count > SPAN_WALKS
    ]
    return tuple(sorted(constants[:MAX_SPANS]))


def _instant_class(seen: Counter[float]) -> type[float]:
    """Return a subclass of float that counts the plain numbers that it is combined with."""

    def method(operation: Callable[[float, Any], Any]) -> Callable[[float, Any], Any]:
        def call(instant: float, other: Any) -> Any:
            if type(other) in (int, float) and 1e-6 <= abs(other) <= 1e9:
                seen[float(abs(other))] += 1
            result = operation(float(instant), float(other) if type(other) is kind else other)
            return kind(result) if type(result) is float else result

        return call

    def reflected(operation: Callable[[Any, float], Any]) -> Callable[[float, Any], Any]:
        return lambda instant, other: operation(other, instant)

    methods = {f"__{name}__": method(getattr(operator, name)) for name in (*_OPERATIONS, *_COMPARISONS)}
    methods |= {f"__r{name}__": method(reflected(getattr(operator, name))) for name in _OPERATIONS}
    # Nodes in another process count in a copy of the class, and their counts are added to `seen`.
    namespace = {"__slots__": (), "__hash__": float.__hash__, "seen": seen, **methods}
    kind: type[float] = type("Instant", (float,), namespace)
    return kind
