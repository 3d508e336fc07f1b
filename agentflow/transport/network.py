"""A model of the network, which decides how long each message takes and whether it arrives.

The model holds no messages, reads no clock and uses only the random generator that is passed in. The
simulator and a live cluster can therefore share it, and it can be copied with the rest of a simulation.

`Network` holds the settings and `Traffic` the state of one run, so one network can serve several runs
with separate clocks.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any, Final, TypeAlias, TypeVar

from agentflow._util import numeric, validate
from agentflow._util.suggestions import suggestion_table, suggests_arguments
from agentflow.core.record import NO_NEIGHBOUR
from agentflow.errors import InvalidConfig
from agentflow.transport.base import Plan

_K = TypeVar("_K")

Span: TypeAlias = float | tuple[float, float]
"""Milliseconds: one number, or a minimum and a maximum."""

REORDER_MS: Final = 10.0
"""The default for the longest extra delay of a reordered message."""

ORDER_ARGUMENTS: Final = dict.fromkeys(
    ("fifo", "ordered", "in_order"),
    "af.Network(reorder=0.2) if messages should overtake each other. Simulated links keep their order "
    "by default, and only af.explore needs fifo=True",
)
"""The suggestion for an argument that asks for FIFO links, or for others."""

_LOSS: Plan = ((), "loss")


class Traffic:
    """The arrival time of the last message on each link in one run, which later messages must not overtake."""

    __slots__ = ("arrivals",)

    def __init__(self) -> None:
        self.arrivals: defaultdict[str, dict[str, float]] = defaultdict(dict)
        """By source, then by destination."""

    def queue(self, source: str, destination: str, now: float, delay: float) -> float:
        """Record a message and return its delay, extended if it would overtake an earlier message."""
        arrivals = self.arrivals[source]
        arrival, last = now + delay, arrivals.get(destination, 0.0)
        if arrival >= last:
            arrivals[destination] = arrival
            return delay
        delay = last - now
        return delay if now + delay >= last else delay + math.ulp(last)  # allow for rounding in the sum

    def is_over(self, now: float) -> bool:
        """Return whether all messages have arrived."""
        if all(last <= now for arrivals in self.arrivals.values() for last in arrivals.values()):
            self.arrivals.clear()
        return not self.arrivals


class Network:
    """The network between the nodes of a cluster. It can be slowed down or cut while the cluster runs.

    Every link keeps the order of its messages, as a TCP connection does, unless `reorder` is set.
    The links of `explore` do so only with `fifo=True`.
    Messages in flight on a link are lost when it is cut.

    Parameters
    ----------
    latency_ms : float or (float, float), optional
        The latency of a message: one number, or the bounds of a uniform distribution. The default is 1 to 10 ms
        in a `Simulation`, and zero in a live `Cluster`.
    loss : float
        Probability that a message is lost.
    duplicate : float
        Probability that a message arrives a second time, perhaps after later messages.
    reorder : float
        Probability that a message is held back while later ones overtake it.
    reorder_ms : float
        The longest extra delay of a reordered message.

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
        "_is_instant",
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
    # Read for every message. Slots keep that fast, also in a copy.
    __slots__ = (*_FIELDS, "__weakref__", "_traffic")

    @suggests_arguments(
        suggestion_table(
            {"latency_ms=(1, 10)": "latency delay delay_ms", "loss=": "drop loss_rate drop_rate"}
        )
        | ORDER_ARGUMENTS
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
        self._latency_ms = (0.0, 0.0) if latency_ms is None else _span("latency_ms", latency_ms)
        self._loss = _probability("loss", loss)
        self._duplicate = _probability("duplicate", duplicate)
        self._reorder = _probability("reorder", reorder)
        self._reorder_ms = _span("reorder_ms", reorder_ms)[1]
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
        """The minimum and maximum latency. It can be set to one number or to a pair."""
        return self._latency_ms

    @latency_ms.setter
    def latency_ms(self, value: Span) -> None:
        self._latency_ms = _span("latency_ms", value)
        self.is_latency_given = True
        self._changed()

    def unless_told(self, latency_ms: Span) -> None:
        """Set the latency to a cluster's default, unless the user has set one."""
        if not self.is_latency_given and self._latency_ms != _span("latency_ms", latency_ms):
            self.latency_ms = latency_ms
            self.is_latency_given = False

    @property
    def loss(self) -> float:
        """Probability that a message is lost."""
        return self._loss

    @loss.setter
    def loss(self, value: float) -> None:
        self._loss = _probability("loss", value)
        self._changed()

    @property
    def duplicate(self) -> float:
        """Probability that a message arrives twice."""
        return self._duplicate

    @duplicate.setter
    def duplicate(self, value: float) -> None:
        self._duplicate = _probability("duplicate", value)
        self._changed()

    @property
    def reorder(self) -> float:
        """Probability that a message is held back while later ones overtake it."""
        return self._reorder

    @reorder.setter
    def reorder(self, value: float) -> None:
        self._reorder = _probability("reorder", value)
        self._changed()

    @property
    def reorder_ms(self) -> float:
        """The longest extra delay of a reordered message."""
        return self._reorder_ms

    @reorder_ms.setter
    def reorder_ms(self, value: float) -> None:
        self._reorder_ms = _span("reorder_ms", value)[1]
        self._changed()

    def slow(self, node: str, ms: float, *, to: str = "") -> None:
        """Add `ms` to the latency of all messages from or to `node`, or only of those from `node` to `to`.

        A delay of 0 removes the slowdown.

        Examples
        --------
        >>> network = Network()
        >>> network.slow("a", 50)
        >>> network
        Network(slow={'a': 50.0})
        """
        extra = _span("ms", ms)[1]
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
        """Cut all links between the groups, replacing any earlier partition.

        A node that is in no group keeps all its links.

        Parameters
        ----------
        *groups : collection of str
            At least two disjoint groups of node ids.

        Raises
        ------
        InvalidConfig
            If there are fewer than two groups, or a node is in two of them.

        Examples
        --------
        >>> network = Network()
        >>> network.partition({"a"}, {"b", "c"})
        >>> network.blocked("a", "b"), network.blocked("b", "c")
        ('partition', '')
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
        """Cut the link from `source` to `destination`. The other direction still works.

        Examples
        --------
        >>> network = Network()
        >>> network.cut("a", "b")
        >>> network.blocked("a", "b"), network.blocked("b", "a")
        ('cut', '')
        """
        self._cuts |= {(source, destination)}
        self._changed()

    def isolate(self, node: str) -> None:
        """Cut all links from and to `node`.

        Examples
        --------
        >>> network = Network()
        >>> network.isolate("a")
        >>> network
        Network(isolated=['a'])
        """
        self._isolated |= {node}
        self._changed()

    def lay(self, links: Mapping[str, Collection[str]]) -> None:
        """Set a topology: among these nodes, each can send only to its listed neighbours. `heal` does not undo it."""
        self._links = {node: frozenset(others) for node, others in links.items()}
        self._changed()

    def heal(self) -> None:
        """Remove all partitions, cuts and isolations. Latency, loss and slowdowns are unchanged.

        Examples
        --------
        >>> network = Network(loss=0.1)
        >>> network.isolate("a")
        >>> network.heal()
        >>> network
        Network(loss=0.1)
        """
        self._groups, self._cuts, self._isolated = {}, frozenset(), frozenset()
        self._changed()

    def blocked(self, source: str, destination: str) -> str:
        """Return why messages from `source` cannot reach `destination`, or "" if they can."""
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
        copied = Network.__new__(Network)
        copied._traffic = Traffic()
        copied.become(self)
        return copied

    def become(self, other: Network) -> None:
        """Copy the settings and the version of another network."""
        for name in Network._FIELDS:
            setattr(self, name, getattr(other, name))

    def restore(self, settings: Network) -> None:
        """Copy the settings of another network, and increment this one's version."""
        version = self.version
        self.become(settings)
        self.version = version
        self._changed()

    def follow(self, before: Network, after: Network) -> None:
        """Apply the differences between `before` and `after` to this network, and keep its other settings."""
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
        self._slow = _apply_changes(self._slow, before._slow, after._slow)
        self._slow_links = _apply_changes(self._slow_links, before._slow_links, after._slow_links)
        self._changed()

    # --- delivery -------------------------------------------------------------------------------------

    def plan(
        self, source: str, destination: str, now: float, rng: random.Random, traffic: Traffic | None = None
    ) -> Plan:
        """Decide when a message sent now arrives, or that it is lost.

        Parameters
        ----------
        source, destination : str
            The two nodes; a node always reaches itself at once.
        now : float
            The current time in seconds, used to keep each link in order.
        rng : random.Random
            The random generator.
        traffic : Traffic, optional
            The messages in flight in this run; by default those of earlier calls.

        Returns
        -------
        delays : tuple of float
            Seconds until each copy arrives; empty if the message is lost.
        reason : str
            Why it is lost: `partition`, `cut`, `loss` or `not a neighbour`. Empty otherwise.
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
            return self._with_duplicate(delay + rng.random() * self._reorder_ms / 1000, rng)
        return self._with_duplicate(traffic.queue(source, destination, now, delay), rng)

    def delay(self, source: str, destination: str, now: float, rng: random.Random, traffic: Traffic) -> float:
        """Return the delay of a message, for a network that `is_plain`. See `plan`."""
        arrivals = traffic.arrivals
        if source == destination or (self._is_instant and (not arrivals or traffic.is_over(now))):
            return 0.0
        delay, spread = self._base, self._spread
        if spread:
            delay += spread * rng.random()
        # `Traffic.queue`, inlined for the common case: most messages of a simulation take this path.
        arrival, last = now + delay, arrivals[source]
        if arrival < last.get(destination, 0.0):
            return traffic.queue(source, destination, now, delay)
        last[destination] = arrival
        return delay

    def _with_duplicate(self, delay: float, rng: random.Random) -> Plan:
        """Return the plan for a message that arrives after `delay`, and may be duplicated."""
        if self._duplicate and rng.random() < self._duplicate:
            return (delay, delay + self._base + (self._spread or self._base or 0.001) * rng.random()), ""
        return (delay,), ""

    def describe(self) -> dict[str, Any]:
        """Return the settings that differ from a perfect network, as plain data.

        Examples
        --------
        >>> Network(loss=0.25).describe()
        {'loss': 0.25}
        """
        groups: dict[int, list[str]] = {}
        for node, number in self._groups.items():
            groups.setdefault(number, []).append(node)
        settings = {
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
        return {name: value for name, value in settings.items() if value}

    def __repr__(self) -> str:
        settings = ", ".join(f"{name}={value!r}" for name, value in self.describe().items())
        return f"Network({settings})"

    def _changed(self) -> None:
        low, high = self._latency_ms
        self._base = low / 1000
        self._spread = (high - low) / 1000
        self.severed = bool(self._groups or self._cuts or self._isolated or self._links)
        is_random = self._loss or self._duplicate or self._reorder
        self.is_plain = not (is_random or self._slow or self._slow_links or self.severed)
        self._is_instant = self.is_plain and not high
        self.version += 1


def _apply_changes(
    mine: Mapping[_K, float], before: Mapping[_K, float], after: Mapping[_K, float]
) -> dict[_K, float]:
    """Apply the differences between the delays `before` and `after` to `mine`."""
    changed = {key: after.get(key, 0.0) for key in {**before, **after} if before.get(key) != after.get(key)}
    return {key: ms for key, ms in {**mine, **changed}.items() if ms}


def network_from(settings: Mapping[str, Any]) -> Network:
    """Create a network from the result of `Network.describe`, for example in another process.

    Examples
    --------
    >>> network = Network(loss=0.1, reorder=0.2, reorder_ms=3)
    >>> network.partition({"a"}, {"b", "c"})
    >>> network.cut("b", "c")
    >>> network.slow("b", 80, to="a")
    >>> network_from(network.describe()).describe() == network.describe()
    True
    """
    latency = settings.get("latency_ms")
    network = Network(
        latency_ms=None if latency is None else tuple(latency),
        loss=settings.get("loss", 0.0),
        duplicate=settings.get("duplicate", 0.0),
        reorder=settings.get("reorder", 0.0),
        reorder_ms=settings.get("reorder_ms", REORDER_MS),
    )
    for node, extra_ms in settings.get("slow", {}).items():
        network.slow(node, extra_ms)
    for source, destination, extra_ms in settings.get("slow_links", ()):
        network.slow(source, extra_ms, to=destination)
    if groups := settings.get("partition"):
        network.partition(*groups)
    for source, destination in settings.get("cut", ()):
        network.cut(source, destination)
    for node in settings.get("isolated", ()):
        network.isolate(node)
    return network


def _probability(field: str, value: float) -> float:
    return validate.number(field, value, minimum=0, maximum=1)


def _span(field: str, value: Span) -> tuple[float, float]:
    """Validate a number or a pair of milliseconds, and return the minimum and maximum.

    Examples
    --------
    >>> _span("latency_ms", 3), _span("latency_ms", (1, 10))
    ((3.0, 3.0), (1.0, 10.0))
    """
    ends = tuple(value) if isinstance(value, tuple | list) else (value, value)
    low, high = map(numeric.number, ends) if len(ends) == 2 else (None, None)
    if low is None or high is None or not (0 <= low < math.inf and 0 <= high < math.inf):
        raise InvalidConfig(
            f"{field} must be a time in milliseconds, or a pair (shortest, longest), not {value!r}",
            field=field,
        )
    if low > high:
        raise InvalidConfig(
            f"{field} runs from {low!r} to {high!r}; put the smaller bound first", field=field
        )
    return float(low), float(high)
