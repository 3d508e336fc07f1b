"""The network of a cluster in one process: how long a message takes, and whether it arrives.

Law: the model only decides. It holds no message, reads no clock and uses the random generator that it is
given, so the simulator and the live cluster share it, and it can be copied with the rest of a simulation.

`Network` holds the settings, `Traffic` the messages under way in one run: so one network can serve several runs, each
with its own clock.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any, Final, TypeVar

from agentflow._util.other_names import advising_arguments, by_other_name
from agentflow.errors import InvalidConfig
from agentflow.transport.base import Plan
from agentflow.transport.wire_settings import Span, checked_probability, checked_span

__all__ = ["Network", "Traffic"]

_K = TypeVar("_K")

REORDER_MS: Final = 10.0
"""The longest time for which a reordered message is held back, unless something else is set."""

NO_NEIGHBOUR: Final = "not a neighbour"
"""Why a message is lost that leaves the topology."""

_LOSS: Plan = ((), "loss")


class Traffic:
    """When the last message of each link arrives, in one run: later messages must not overtake it."""

    __slots__ = ("arrivals",)

    def __init__(self) -> None:
        self.arrivals: defaultdict[str, dict[str, float]] = defaultdict(dict)
        """By source, then by destination."""

    def queue(self, source: str, destination: str, now: float, delay: float) -> float:
        """Take in a message and return its delay: longer than the given one if it would overtake another."""
        arrivals = self.arrivals[source]
        arrival, last = now + delay, arrivals.get(destination, 0.0)
        if arrival >= last:
            arrivals[destination] = arrival
            return delay
        delay = last - now
        return delay if now + delay >= last else delay + math.ulp(last)  # not even by the rounding of the sum

    def is_over(self, now: float) -> bool:
        """Whether all has arrived."""
        if all(last <= now for arrivals in self.arrivals.values() for last in arrivals.values()):
            self.arrivals.clear()
        return not self.arrivals


class Network:
    """The network between the nodes of one cluster, which you can slow down or cut while it runs.

    Every link keeps the order of its messages, as a TCP connection does, unless `reorder` is set.
    Messages under way on a link are lost when it is cut.

    Parameters
    ----------
    latency_ms : float or (float, float), optional
        How long a message takes: one number, or two between which it is drawn uniformly. By default 1 to 10 ms in
        a `Simulation`, and no time in a live `Cluster`.
    loss : float
        Probability that a message is lost.
    duplicate : float
        Probability that a message arrives a second time, perhaps after later messages.
    reorder : float
        Probability that a message is held back while later ones overtake it.
    reorder_ms : float
        The longest time for which such a message is held back.

    Examples
    --------
    >>> import random
    >>> network = Network(latency_ms=(1, 10), loss=0.01)
    >>> network.partition({"a"}, {"b", "c"})
    >>> network.plan("a", "b", 0.0, random.Random(7))
    ((), 'partition')
    >>> network.heal()
    >>> delays, reason = network.plan("a", "b", 0.0, random.Random(7))
    >>> 0.001 <= delays[0] <= 0.010
    True
    """

    _FIELDS = (
        "_base",
        "_cuts",
        "_duplicate",
        "_groups",
        "_isolated",
        "_latency_ms",
        "_links",
        "_loss",
        "_quick",
        "_reorder",
        "_reorder_ms",
        "_slow",
        "_slow_links",
        "_spread",
        "is_latency_given",
        "is_plain",
        "severed",
        "version",
    )
    # Asked for every message; slots are found at once, also in a copy.
    __slots__ = (*_FIELDS, "__weakref__", "_traffic")

    @advising_arguments(
        by_other_name({"latency_ms=(1, 10)": "latency delay delay_ms", "loss=": "drop loss_rate drop_rate"})
    )
    def __init__(
        self,
        latency_ms: Span | None = None,
        loss: float = 0.0,
        duplicate: float = 0.0,
        reorder: float = 0.0,
        *,
        reorder_ms: float = REORDER_MS,
    ) -> None:
        self.version = 0
        self.is_latency_given = latency_ms is not None
        """Whether the user has set the latency."""
        self._latency_ms = (0.0, 0.0) if latency_ms is None else checked_span("latency_ms", latency_ms)
        self._loss = checked_probability("loss", loss)
        self._duplicate = checked_probability("duplicate", duplicate)
        self._reorder = checked_probability("reorder", reorder)
        self._reorder_ms = checked_span("reorder_ms", reorder_ms)[1]
        self._groups: dict[str, int] = {}
        self._cuts: frozenset[tuple[str, str]] = frozenset()
        self._isolated: frozenset[str] = frozenset()
        self._links: dict[str, frozenset[str]] = {}
        self._slow: dict[str, float] = {}
        self._slow_links: dict[tuple[str, str], float] = {}
        self._traffic = Traffic()
        self._changed()

    # --- settings -------------------------------------------------------------------------------------

    @property
    def latency_ms(self) -> tuple[float, float]:
        """Shortest and longest time that a message takes; may be set to one number or two."""
        return self._latency_ms

    @latency_ms.setter
    def latency_ms(self, value: Span) -> None:
        self._latency_ms = checked_span("latency_ms", value)
        self.is_latency_given = True
        self._changed()

    def unless_told(self, latency_ms: Span) -> None:
        """Set a cluster's default latency; a latency that the user has set stays."""
        if not self.is_latency_given and self._latency_ms != checked_span("latency_ms", latency_ms):
            self.latency_ms = latency_ms
            self.is_latency_given = False

    @property
    def loss(self) -> float:
        """Probability that a message is lost."""
        return self._loss

    @loss.setter
    def loss(self, value: float) -> None:
        self._loss = checked_probability("loss", value)
        self._changed()

    @property
    def duplicate(self) -> float:
        """Probability that a message arrives twice."""
        return self._duplicate

    @duplicate.setter
    def duplicate(self, value: float) -> None:
        self._duplicate = checked_probability("duplicate", value)
        self._changed()

    @property
    def reorder(self) -> float:
        """Probability that a message is held back while later ones overtake it."""
        return self._reorder

    @reorder.setter
    def reorder(self, value: float) -> None:
        self._reorder = checked_probability("reorder", value)
        self._changed()

    @property
    def reorder_ms(self) -> float:
        """The longest time for which a reordered message is held back."""
        return self._reorder_ms

    @reorder_ms.setter
    def reorder_ms(self, value: float) -> None:
        self._reorder_ms = checked_span("reorder_ms", value)[1]
        self._changed()

    def slow(self, node: str, ms: float, *, to: str = "") -> None:
        """Delay every message from or to `node` by `ms` more, or only those that it sends to one other; 0 ends the delay."""
        extra = checked_span("ms", ms)[1]
        if to:
            self._slow_links = {link: value for link, value in self._slow_links.items() if link != (node, to)}
            self._slow_links |= {(node, to): extra} if extra else {}
            self._changed()
            return
        slow = {name: value for name, value in self._slow.items() if name != node}
        self._slow = {**slow, node: extra} if extra else slow
        self._changed()

    # --- cuts -----------------------------------------------------------------------------------------

    def partition(self, *groups: Collection[str]) -> None:
        """Cut all links between the groups; this replaces an earlier partition.

        A node in no group keeps all its links.

        Parameters
        ----------
        *groups : collection of str
            At least two, with no node in common.

        Raises
        ------
        InvalidConfig
            If there are fewer than two groups, or a node is in two of them.
        """
        if len(groups) < 2:
            raise InvalidConfig(
                f"a partition needs at least two groups of nodes, not {len(groups)}; "
                "to cut off one node from all others, use network.isolate(node)",
                field="groups",
            )
        side: dict[str, int] = {}
        for number, group in enumerate(groups):
            if isinstance(group, str):
                raise InvalidConfig(
                    f"a group is a set of node ids, not the string {group!r}; write {{{group!r}}}",
                    field="groups",
                )
            for node in group:
                if side.setdefault(node, number) != number:
                    raise InvalidConfig(
                        f"{node!r} is in two groups of the partition; choose one", field="groups"
                    )
        self._groups = side
        self._changed()

    def cut(self, source: str, destination: str) -> None:
        """Cut the link from `source` to `destination`; the other direction still works."""
        self._cuts |= {(source, destination)}
        self._changed()

    def isolate(self, node: str) -> None:
        """Cut all links from and to `node`."""
        self._isolated |= {node}
        self._changed()

    def lay(self, links: Mapping[str, Collection[str]]) -> None:
        """Let each of these nodes send only to its neighbours among them; `heal` does not change that."""
        self._links = {node: frozenset(others) for node, others in links.items()}
        self._changed()

    def heal(self) -> None:
        """End all partitions, cuts and isolation; latency, loss and slowness stay as they are."""
        self._groups, self._cuts, self._isolated = {}, frozenset(), frozenset()
        self._changed()

    def blocked(self, source: str, destination: str) -> str:
        """Return why no message passes from `source` to `destination` at present; empty if messages pass."""
        if not self.severed or source == destination:
            return ""
        links = self._links
        if source in links and destination in links and destination not in links[source]:
            return NO_NEIGHBOUR
        groups = self._groups
        if source in groups and destination in groups and groups[source] != groups[destination]:
            return "partition"
        if (source, destination) in self._cuts:
            return "cut"
        if source in self._isolated or destination in self._isolated:
            return "partition"
        return ""

    def copy(self) -> Network:
        """Return a separate network with the same settings."""
        twin = Network.__new__(Network)
        twin._traffic = Traffic()
        twin.become(self)
        return twin

    def become(self, other: Network) -> None:
        """Take over the settings and the version of another network."""
        for name in Network._FIELDS:
            setattr(self, name, getattr(other, name))

    def restore(self, settings: Network) -> None:
        """Take over the settings of another network, as a change of this one."""
        version = self.version
        self.become(settings)
        self.version = version
        self._changed()

    def follow(self, before: Network, after: Network) -> None:
        """Apply to this network the changes that lead from `before` to `after`; its other settings stay."""
        for name in (
            "_latency_ms",
            "_loss",
            "_duplicate",
            "_reorder",
            "_reorder_ms",
            "_groups",
            "is_latency_given",
        ):
            if getattr(before, name) != getattr(after, name):
                setattr(self, name, getattr(after, name))
        self._cuts = (self._cuts - (before._cuts - after._cuts)) | (after._cuts - before._cuts)
        self._isolated = (self._isolated - (before._isolated - after._isolated)) | (
            after._isolated - before._isolated
        )
        self._slow = _followed(self._slow, before._slow, after._slow)
        self._slow_links = _followed(self._slow_links, before._slow_links, after._slow_links)
        self._changed()

    # --- the decision ---------------------------------------------------------------------------------

    def plan(
        self, source: str, destination: str, now: float, rng: random.Random, traffic: Traffic | None = None
    ) -> Plan:
        """Decide when a message sent now arrives, or that it is lost.

        Parameters
        ----------
        source, destination : str
            The two nodes; a node always reaches itself at once.
        now : float
            Seconds; needed to keep the order of each link.
        rng : random.Random
            The source of chance.
        traffic : Traffic, optional
            The messages under way in this run; by default those of earlier calls.

        Returns
        -------
        delays : tuple of float
            Seconds until each copy arrives; empty if the message is lost.
        reason : str
            Why it is lost: `partition`, `cut`, `loss` or `not a neighbour`; else empty.
        """
        if traffic is None:
            traffic = self._traffic
        if self.is_plain or source == destination:
            return (self.delay(source, destination, now, rng, traffic),), ""
        if self.severed and (reason := self.blocked(source, destination)):
            return (), reason
        if self._loss and rng.random() < self._loss:
            return _LOSS
        delay = self._base + self._spread * rng.random() if self._spread else self._base
        if self._slow:
            delay += self._slow.get(source, 0.0) / 1000 + self._slow.get(destination, 0.0) / 1000
        if self._slow_links:
            delay += self._slow_links.get((source, destination), 0.0) / 1000
        if self._reorder and rng.random() < self._reorder:
            return self._echoed(delay + rng.random() * self._reorder_ms / 1000, rng)
        return self._echoed(traffic.queue(source, destination, now, delay), rng)

    def delay(self, source: str, destination: str, now: float, rng: random.Random, traffic: Traffic) -> float:
        """Decide how long a message takes over wires that are plain; see `plan`."""
        arrivals = traffic.arrivals
        if source == destination or (self._quick and (not arrivals or traffic.is_over(now))):
            return 0.0
        delay, spread = self._base, self._spread
        if spread:
            delay += spread * rng.random()
        # `queue`, without the call unless it would overtake another: most messages of a simulation come here.
        arrival, last = now + delay, arrivals[source]
        if arrival < last.get(destination, 0.0):
            return traffic.queue(source, destination, now, delay)
        last[destination] = arrival
        return delay

    def _echoed(self, delay: float, rng: random.Random) -> Plan:
        """Return the plan of a message that arrives after `delay`, and perhaps a second time."""
        if self._duplicate and rng.random() < self._duplicate:
            return (delay, delay + self._base + (self._spread or self._base or 0.001) * rng.random()), ""
        return (delay,), ""

    def describe(self) -> dict[str, Any]:
        """Return the settings that differ from perfect wires, as plain data.

        Examples
        --------
        >>> Network(loss=0.25).describe()
        {'loss': 0.25}
        """
        groups: dict[int, list[str]] = {}
        for node, number in self._groups.items():
            groups.setdefault(number, []).append(node)
        facts = {
            "latency_ms": self._latency_ms if any(self._latency_ms) else None,
            "loss": self._loss,
            "duplicate": self._duplicate,
            "reorder": self._reorder,
            "reorder_ms": self._reorder_ms if self._reorder and self._reorder_ms != REORDER_MS else None,
            "slow": dict(sorted(self._slow.items())),
            "slow_links": [(*link, ms) for link, ms in sorted(self._slow_links.items())],
            "partition": [sorted(groups[number]) for number in sorted(groups)],
            "cut": sorted(self._cuts),
            "isolated": sorted(self._isolated),
        }
        return {name: value for name, value in facts.items() if value}

    def __repr__(self) -> str:
        facts = ", ".join(f"{name}={value!r}" for name, value in self.describe().items())
        return f"Network({facts})"

    def _changed(self) -> None:
        low, high = self._latency_ms
        self._base = low / 1000
        self._spread = (high - low) / 1000
        self.severed = bool(self._groups or self._cuts or self._isolated or self._links)
        chance = self._loss or self._duplicate or self._reorder
        self.is_plain = not (chance or self._slow or self._slow_links or self.severed)
        self._quick = self.is_plain and not high
        self.version += 1


def _followed(
    mine: Mapping[_K, float], before: Mapping[_K, float], after: Mapping[_K, float]
) -> dict[_K, float]:
    """Apply to some delays the changes that lead from others to others still."""
    changed = {key: after.get(key, 0.0) for key in {**before, **after} if before.get(key) != after.get(key)}
    return {key: ms for key, ms in {**mine, **changed}.items() if ms}
