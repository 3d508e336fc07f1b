"""Random orders, drawn to be unlike those that happen by themselves.

Most bugs need one message that is late, one node that hears last, or one crash at the wrong moment, and then an order that
goes on as usual. So a walk draws what it favours, holds to it for a while, and changes its mind seldom; the idea is that
of probabilistic concurrency testing (Burckhardt and others, ASPLOS 2010).

Law: a walk depends on its name and the nodes alone, not on the walks before it.
"""

from __future__ import annotations

import math
import random
from typing import Any, Final

from agentflow.model_checker.local_states import START, Action
from agentflow.model_checker.space import COPIES_LEFT, CRASHES_LEFT, RINGS_LEFT, Event, Space
from agentflow.model_checker.way import Way

__all__ = ["LENGTH", "wander"]

LENGTH: Final = 250
"""Events after which a walk ends."""

FAVOURS: Final = ("any", "wire", "node", "message", "oldest")
"""Whose messages a walk delivers first. There is also `request`, for properties that look at the order of all answers: one
request goes on while the others stand still, and now and then another one has its turn. The others seldom meet such moments."""

PATIENCE: Final = (0,) * 24 + (1,) * 6 + (2,) * 4 + (3, 3, 4, 6, 12, LENGTH)
"""How often a walk lets timers ring. Each retry makes a walk longer and a given order less likely, so most allow few."""

BRANCHES: Final = 1 << 30

IDLE: Final = 2
"""How often time passes where nothing more is to come: a span may still run out."""

CUT: Final = 20
"""Events that a partition lasts at most."""


def wander(space: Space, name: str, *, length: int = LENGTH, is_liveness: bool = False) -> Way:
    """Take random events until a property is violated, nothing is left to happen, or there were `length` of them.

    The same `name` gives the same way. With `is_liveness`, messages are lost even where safety cannot tell.
    """
    return _Walk(space, name, is_liveness).go(length)


class _Walk:
    def __init__(self, space: Space, name: str, is_liveness: bool) -> None:
        rng = random.Random(name)
        self.space, self.rng = space, rng
        choices = [len(space.locals.moves(node, START)) for node in range(space.size)]
        starts = [
            Event(node, "start", None, rng.randrange(count))
            for node, count in enumerate(choices)
            if count > 1
        ]
        self.way = Way(space, starts)
        self.has_cuts = space.sees_losses or is_liveness
        self.lose, self.partition = (
            space.problem.lose * self.has_cuts,
            space.problem.partition * self.has_cuts,
        )
        self.times = [0.0]
        """When the events so far have happened."""
        self.rings = rng.choice(PATIENCE)
        shows_downtime = space.problem.downtime and (self.has_cuts or space.invariants.of_nodes)
        self.recovery = rng.choice((0.0, 0.1, 1.0, 1.0, 1.0)) if shows_downtime else 1.0
        """How soon a crashed node starts again."""
        self.cut: frozenset[int] = frozenset()
        """The nodes on one side of a partition."""
        self.heals_at = 0
        self.favours = rng.choice(FAVOURS)
        self.ranks: dict[Any, float] = {}
        self.changes = rng.choice((0.02, 0.1, 0.3))
        self.impatience = rng.choice((0.0, 0.02, 0.1, 0.3))
        """How readily a timer rings while messages are under way."""
        self.hurry = rng.choice((1.0, 0.5, 0.1))
        """How soon users speak."""
        self.idle = 0
        self.mishap = rng.choice((0.02, 0.1, 0.3))
        self.requests: _Requests | None = None
        if space.model.requests and random.Random(f"{name}/request").random() < 0.5:
            self.requests = _Requests(self.way)
            self.favours, self.hurry, self.changes = "request", 0.1, 0.05

    def go(self, length: int) -> Way:
        way = self.way
        if self.space.model.time:
            # Where time passes, nodes are never twice in the same state, and each event costs more.
            length = min(length, LENGTH // 2)
        while not way.complaint and len(way.events) < length and way.moves < 2 * LENGTH and self._step():
            if self.requests is not None:
                self.requests.note()
        return way

    def _happen(self, node: int, kind: str, what: Any = None) -> bool:
        self.way.happen(Event(node, kind, what, int(self.rng.random() * BRANCHES)))
        if self.way.now > self.times[-1]:
            self.times.append(self.way.now)
        return True

    def _step(self) -> bool:
        """Take one event; return False if none is possible."""
        space, way, draw = self.space, self.way, self.rng.random
        place, flying = way.place, way.flying
        if space.problem.crash and self._crash_or_restart():
            return True
        if (self.lose or self.partition or self.cut) and flying and self._misfortune():
            return True
        if space.model.time:
            is_due = way.next_ring()[0] <= way.now
            if (is_due or (not flying and draw() < self.impatience * 2)) and self._wait():
                return True
        untold = space.untold(place)
        if untold and (not flying or draw() < self._haste()):
            number = untold[int(draw() * len(untold))]
            self.ranks[("request", number)] = 0.5 + draw()
            return self._happen(space.requests.users[number], "tell", number)
        if (not flying or draw() < self.impatience) and (self._wait() if space.model.time else self._ring()):
            return True
        if not flying:
            return False
        if space.locals.has_due and not space.model.time and self._ring(space.locals.due, 0.8):
            return True
        message = self._choose()
        again = place[COPIES_LEFT] and draw() < self.mishap
        return self._happen(space.locals.goes_to[message], "duplicate" if again else "deliver", message)

    def _crash_or_restart(self) -> bool:
        space, way, draw = self.space, self.way, self.rng.random
        if way.place[CRASHES_LEFT] < space.problem.crash and self.recovery < 1:
            down = [node for node in range(space.size) if not space.locals.is_up(way.place[node])]
            if down and self.recovery and (not way.flying or draw() < self.recovery):
                return self._happen(self.rng.choice(down), "restart")
        if not way.place[CRASHES_LEFT] or draw() >= self.mishap:
            return False
        # The node that has just done something has something to forget.
        last = way.events[-1].node if way.events else -1
        node = last if draw() < 0.5 and last >= 0 else self.rng.randrange(space.size)
        if not space.locals.is_up(way.place[node]):
            return False
        unsent = self.rng.randint(0, len(way.unsent(node))) if self.has_cuts else 0
        return self._happen(node, "crash" if self.recovery == 1 else "stop", unsent)

    def _ring(self, among: list[tuple[Action, ...]] | None = None, chance: float = 1.0) -> bool:
        """Ring a timer while time stands still; `among` has the candidates of each state of a node."""
        space, place = self.space, self.way.place
        if not space.locals.has_timers:
            return False
        among = among if self.rings else space.locals.due
        rings = [
            (node, name)
            for node in range(space.size)
            for _, name in (space.rings(place, node) if among is None else among[place[node]])
        ]
        if not rings or self.rng.random() >= chance:
            return False
        self.rings -= among is None
        node, name = self.rng.choice(rings)
        return self._happen(node, "ring", name)

    def _haste(self) -> float:
        """Return how likely a user speaks now: an answer is refuted by who asks right after it."""
        return 0.9 if self.requests is not None and self.requests.is_answered else self.hurry

    def _wait(self) -> bool:
        """Let time pass; return False if a message must arrive first, or nothing more is to come."""
        way, space, rng = self.way, self.space, self.rng
        seconds = way.next_ring()[0] - way.now
        if seconds <= 0:
            return self._happen(-1, "wait", 0.0)
        has_timer = seconds < math.inf and bool(way.place[RINGS_LEFT])
        if not has_timer and not way.flying and not space.untold(way.place):
            self.idle += 1
            if self.idle > IDLE:
                return False
        if has_timer and rng.random() < 0.7:
            while way.now + seconds < way.next_ring()[0]:
                seconds = math.nextafter(seconds, math.inf)
        elif space.model.spans and rng.random() < 0.8:
            # Code errs at the end of a duration that it knows, counted from an earlier event.
            span = rng.choice(space.model.spans) * rng.choice((0.5, 0.999, 1.0, 1.0, 1.001, 1.001))
            seconds = rng.choice(self.times[-4:]) + span - way.now
            seconds = seconds if seconds > 0 else span
        else:
            seconds = 10 ** rng.uniform(-3, 1 if has_timer else 6)
        if way.flying:
            seconds = min(seconds, way.sent_at[0] + space.latency - way.now)
        return seconds > 0 and self._happen(-1, "wait", seconds)

    def _choose(self) -> int:
        """Return the message that arrives next."""
        flying, draw = self.way.ready(), self.rng.random
        if self.space.latency < math.inf and self.way.sent_at[0] + self.space.latency <= self.way.now:
            return flying[0]
        if self.favours == "any" or (self.favours == "oldest" and draw() < self.changes):
            return flying[int(draw() * len(flying))]
        if self.favours == "oldest":
            return flying[0]
        messages, ranks = self.space.locals.messages, self.ranks
        best, first, chosen = -1, -1.0, None
        for message in flying:
            who: Any = message
            if self.favours == "wire":
                who = (messages[message].source, messages[message].destination)
            elif self.favours == "node":
                who = messages[message].destination
            elif self.requests is not None:
                who = self.requests.of(message)
            rank = ranks.get(who)
            if rank is None:
                rank = ranks[who] = draw()
            if rank > first:
                best, first, chosen = message, rank, who
        if draw() < self.changes:
            ranks[chosen] = draw() * 0.5
        if self.requests is not None:
            its = [message for message in flying if self.requests.of(message) == chosen]
            return its[int(draw() * len(its))]
        return best

    def _misfortune(self) -> bool:
        """Lose a message, by itself or because the nodes are cut in two; False if none is lost."""
        space, way, draw = self.space, self.way, self.rng.random
        goes_to, comes_from = space.locals.goes_to, space.locals.comes_from
        if self.cut and len(way.events) >= self.heals_at:
            self.cut = frozenset()
        if self.partition and not self.cut and draw() < self.mishap:
            self.partition -= 1
            side = [node for node in range(space.size) if draw() < 0.5]
            self.cut = frozenset(side or [self.rng.randrange(space.size)])
            self.heals_at = len(way.events) + self.rng.randrange(1, CUT)
        for message in way.flying:
            if self.cut and (goes_to[message] in self.cut) != (comes_from[message] in self.cut):
                return self._happen(goes_to[message], "lose", message)
        if self.lose and draw() < self.mishap:
            self.lose -= 1
            message = way.flying[int(draw() * len(way.flying))]
            return self._happen(goes_to[message], "lose", message)
        return False


class _Requests:
    """Follows for which request each message of a way was sent."""

    def __init__(self, way: Way) -> None:
        self._way = way
        self._sent_for: dict[int, int] = {}
        self._answers = 0
        self.is_answered = False
        """Whether the last event answered a user."""

    def of(self, message: int) -> tuple[str, int]:
        """Return the request of a message; that of a timer or a start is -1."""
        return "request", self._sent_for.get(message, -1)

    def note(self) -> None:
        """Note what the last event has sent and answered."""
        way, (_, kind, what, _) = self._way, self._way.events[-1]
        is_message = kind in ("deliver", "duplicate")
        number = self._sent_for.get(what, -1) if is_message else what if kind == "tell" else -1
        for message in way.sent:
            self._sent_for[message] = number
        before, self._answers = self._answers, way.space.requests.answered[way.place[way.space.size]]
        self.is_answered = self._answers > before
