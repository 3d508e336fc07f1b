"""Fault plans: which nodes or links fail, when, and for how long.

A plan is determined by its seed and the node names before the run begins, and each fault undoes exactly
its own effect when it ends. A plan can therefore be printed, shrunk and replayed.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from agentflow._util.numeric import seconds
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

if TYPE_CHECKING:
    from agentflow.core.record import Record


LEADER: Final = "@leader"
"""A placeholder in `Fault.nodes` for the node that is leader when the fault starts."""

_AMOUNT: Final[dict[str, tuple[float, float]]] = {
    "crash": (0, 0),
    "partition": (0, 0),
    "one_way": (0, 0),
    "loss": (0.05, 0.6),
    "delay": (20, 400),
    "duplicate": (0.05, 0.5),
    "reorder": (0.05, 0.5),
    "pause": (0, 0),
    "skew": (-1, 1),
    "slow_disk": (5, 300),
    "fail_disk": (0, 3),
    "worker_crash": (0, 0),
}
KINDS: Final = tuple(_AMOUNT)
"""All kinds of fault."""


class Fault(msgspec.Struct, frozen=True):
    """One fault, with its start time and duration.

    Parameters
    ----------
    kind : str
        One of `KINDS`.
    at : float
        The start time, in seconds.
    seconds : float
        The duration. By default the fault lasts until it is healed.
    nodes : tuple of str
        The affected nodes. For `partition`, one side of it. For `one_way`, the sender followed by the
        nodes that it cannot reach. For other network faults, an empty tuple means all nodes. `LEADER`
        means the leader at the start time.
    amount : float
        For `loss`, `duplicate` and `reorder`, a probability. For `delay` and `slow_disk`, milliseconds.
        For `skew`, the clock rate. For `fail_disk`, 0 is a failed write, 1 a full disk and 2 a power loss
        during a write.

    Examples
    --------
    >>> Fault("crash", at=3.0, seconds=2.0, nodes=("master-1",))
    Fault(kind='crash', at=3.0, seconds=2.0, nodes=('master-1',), amount=0.0)
    """

    kind: str
    at: float = 0.0
    seconds: float = math.inf
    nodes: tuple[NodeId, ...] = ()
    amount: float = 0.0

    def __post_init__(self) -> None:
        if self.kind not in _AMOUNT:
            raise InvalidConfig(
                f"there is no fault {self.kind!r}; choose one of {', '.join(KINDS)}", field="kind"
            )
        if not 0 <= self.at < math.inf or not self.seconds >= 0:
            raise InvalidConfig(
                f"{self.kind} at {self.at!r} for {self.seconds!r} s: both must be ≥ 0 seconds",
                field="at",
            )
        if self.kind in ("loss", "duplicate", "reorder") and not 0 <= self.amount <= 1:
            raise InvalidConfig(
                f"{self.kind} needs a probability from 0 to 1, not {self.amount!r}", field="amount"
            )
        if self.kind == "skew" and not 0 < self.amount < math.inf:
            raise InvalidConfig(
                f"skew needs the rate of the clock, where 1 is correct, not {self.amount!r}", field="amount"
            )
        if not self.nodes and self.kind in _NEEDS_NODES:
            raise InvalidConfig(f"{self.kind} needs target nodes; pass nodes=", field="nodes")


_NEEDS_NODES: Final = frozenset(KINDS) - {"loss", "delay", "duplicate", "reorder"}


class _Part(msgspec.Struct, frozen=True):
    """One stream of faults: the kinds to choose from, the interval between faults, and their duration."""

    kinds: tuple[str, ...]
    every: tuple[float, float]
    seconds: tuple[float, float]


class Nemesis:
    """A generator of random faults. The seed of the run determines its plan.

    Combine several with `|` to run them side by side.

    Parameters
    ----------
    *kinds : str
        The kinds of fault to choose from. The default, or `all`, is every kind.
    every : (float, float)
        The bounds of the random interval between two faults, in seconds.
    seconds : (float, float)
        The bounds of the random duration of each fault. Faults may overlap.

    Examples
    --------
    >>> nemesis = Nemesis("crash", every=(1, 3)) | Nemesis("loss", "delay")
    >>> nemesis
    Nemesis('crash', every=(1, 3), seconds=(0.2, 4)) | Nemesis('loss', 'delay', every=(0.5, 2), seconds=(0.2, 4))
    >>> faults = nemesis.plan(seed=7, masters=["m1", "m2", "m3"], until=20)
    >>> faults == nemesis.plan(seed=7, masters=["m1", "m2", "m3"], until=20)
    True
    >>> sorted({fault.kind for fault in faults})
    ['crash', 'delay', 'loss']
    """

    def __init__(
        self,
        *kinds: str,
        every: tuple[float, float] = (0.5, 2),
        seconds: tuple[float, float] = (0.2, 4),
    ) -> None:
        if not kinds or "all" in kinds:
            kinds = KINDS
        for kind in kinds:
            if kind not in _AMOUNT:
                raise InvalidConfig(
                    f"there is no fault {kind!r}; choose from {', '.join(KINDS)}", field="kinds"
                )
        self.parts: tuple[_Part, ...] = (
            _Part(tuple(dict.fromkeys(kinds)), _bounds("every", every), _bounds("seconds", seconds, 0.0)),
        )

    def __or__(self, other: Nemesis) -> Nemesis:
        both = Nemesis()
        both.parts = self.parts + other.parts
        return both

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Nemesis) and other.parts == self.parts

    def __hash__(self) -> int:
        return hash(self.parts)

    def __repr__(self) -> str:
        shown = []
        for part in self.parts:
            kinds = ["'all'"] if part.kinds == KINDS else [repr(kind) for kind in part.kinds]
            shown.append(f"Nemesis({', '.join(kinds)}, every={part.every}, seconds={part.seconds})")
        return " | ".join(shown)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of fault that it chooses from."""
        return tuple(dict.fromkeys(kind for part in self.parts for kind in part.kinds))

    def plan(
        self,
        seed: int | str,
        masters: Sequence[NodeId],
        workers: Sequence[NodeId] = (),
        *,
        start: float = 0.0,
        until: float,
        leads: bool = True,
    ) -> list[Fault]:
        """Return the faults of one run, sorted by start time.

        Parameters
        ----------
        seed : int or str
            Determines all random choices.
        masters, workers : sequence of str
            The nodes. Workers are affected only by `worker_crash`, by partitions and by faults of the
            whole network.
        start, until : float
            All faults start and end within this interval.
        leads : bool
            Whether the masters elect a leader, which faults may then target.

        Examples
        --------
        >>> faults = Nemesis("crash", every=(4, 5)).plan(seed=1, masters=["m1", "m2", "m3"], until=12)
        >>> [fault.kind for fault in faults]
        ['crash', 'crash']
        """
        faults = []
        for number, part in enumerate(self.parts):
            rng = random.Random(f"{seed}/nemesis/{number}")
            kinds = [kind for kind in part.kinds if workers or kind != "worker_crash"]
            kinds = [kind for kind in kinds if len(masters) > 1 or kind not in ("partition", "one_way")]
            at = start + rng.uniform(*part.every)
            while at < until and kinds:
                seconds = min(rng.uniform(*part.seconds), until - at)
                kind = rng.choice(kinds)
                faults.append(_draw(rng, kind, at, seconds, list(masters), list(workers), leads))
                at += rng.uniform(*part.every)
        return sorted(faults, key=lambda fault: fault.at)


def with_final_crashes(plan: Iterable[Fault], size: int, doomed: Iterable[NodeId] = ()) -> list[Fault]:
    """Return a plan whose crashes never end, and which leaves a majority of `size` nodes up, or one of two.

    Without a limit, a long plan would crash every node, and all properties would hold. The `doomed` nodes crash anyway.

    Examples
    --------
    >>> with_final_crashes([Fault("crash", 1, 2, ("a", "b")), Fault("crash", 4, 2, ("c",))], 3)
    [Fault(kind='crash', at=1, seconds=inf, nodes=('a',), amount=0.0)]
    """
    most, crashed, kept = max((size - 1) // 2, 1), set(doomed), []
    for fault in plan:
        if fault.kind != "crash":
            kept.append(fault)
            continue
        spare = max(most - len(crashed), 0)
        if victims := [node for node in fault.nodes if node not in crashed][:spare]:
            crashed.update(victims)
            kept.append(msgspec.structs.replace(fault, seconds=math.inf, nodes=tuple(victims)))
    return kept


def _draw(
    rng: random.Random,
    kind: str,
    at: float,
    seconds: float,
    masters: list[NodeId],
    workers: list[NodeId],
    leads: bool,
) -> Fault:
    """Choose the nodes and the amount of one fault."""
    low, high = _AMOUNT[kind]
    amount = rng.uniform(low, high)
    nodes: Iterable[NodeId] = ()
    if kind == "worker_crash":
        nodes = [rng.choice(workers)]
    elif kind == "partition":
        side = rng.sample(masters, rng.randint(1, len(masters) - 1))
        # In half of the partitions the workers are split too; otherwise they reach both sides.
        nodes = side + (rng.sample(workers, rng.randint(0, len(workers))) if rng.random() < 0.5 else [])
        if rng.random() < 0.3 and leads:
            nodes = [LEADER, *nodes][: max(1, len(side))]
    elif kind == "one_way":
        source, *others = rng.sample(masters, len(masters))
        nodes = [source, *others[: rng.randint(1, len(others))]]
    elif kind == "crash" and rng.random() < 0.2:
        nodes = rng.sample(masters, rng.randint(1, len(masters)))
    elif kind in ("loss", "duplicate", "reorder") or (kind == "delay" and rng.random() < 0.3):
        pass
    else:
        nodes = [LEADER] if rng.random() < 0.4 and leads else [rng.choice(masters)]
    if kind == "skew":
        amount = 2.0**amount
    elif kind == "fail_disk":
        amount = float(int(amount))
    return Fault(kind, round(at, 6), round(seconds, 6), tuple(nodes), round(amount, 6))


def _bounds(field: str, value: tuple[float, float], least: float = 1e-3) -> tuple[float, float]:
    ends = tuple(value) if isinstance(value, tuple | list) else (value, value)
    low, high = map(seconds, ends) if len(ends) == 2 else (None, None)
    if low is None or high is None:
        raise InvalidConfig(f"{field} must be a pair of seconds, not {value!r}", field=field)
    if not least <= low <= high < math.inf:
        raise InvalidConfig(
            f"{field} runs from {low!r} to {high!r} s; give two numbers of at least {least:g}, the smaller first",
            field=field,
        )
    return (low, high)


# --- effects of a plan ----------------------------------------------------------------------------------

_REASONS: Final = {"partition": ("partition", "cut"), "one_way": ("cut", "partition"), "loss": ("loss",)}
_TOUCHES: Final = {"skew": "timer", "slow_disk": "persisted", "fail_disk": "persist_failed"}


def landed(records: Iterable[Record]) -> dict[str, int]:
    """Count, by kind, the faults in a trace that had an effect.

    A partition that blocked no message, a loss that dropped nothing and a crash of a node that was
    already down are not counted.

    Examples
    --------
    >>> landed([])
    {}
    """
    # The active faults that have had no effect yet; usually none or one.
    open_faults: dict[int, tuple[str, frozenset[NodeId]]] = {}
    done: dict[int, str] = {}
    arrived: set[int] = set()
    latest: dict[tuple[NodeId, NodeId], int] = {}
    for record in records:
        kind = record.kind
        if kind == "nemesis":
            number, phase, nodes = record.payload
            if phase == "begin":
                if record.type in ("crash", "pause", "worker_crash") and nodes:
                    done[number] = record.type
                elif number not in done:
                    open_faults[number] = (record.type, frozenset(nodes))
            else:
                open_faults.pop(number, None)
        elif kind == "deliver":
            link, message = (record.source, record.destination), record.message
            newest = latest.get(link, -1)
            if open_faults:
                again, overtaken = message in arrived, message < newest
                for number, (fault, nodes) in tuple(open_faults.items()):
                    if (
                        (fault == "duplicate" and again)
                        or (fault == "reorder" and overtaken and not again)
                        or (
                            fault == "delay" and (not nodes or record.source in nodes or record.node in nodes)
                        )
                    ):
                        done[number] = fault
                        del open_faults[number]
            arrived.add(message)
            if message > newest:
                latest[link] = message
        elif open_faults and kind in ("drop", "timer", "persisted", "persist_failed"):
            for number, (fault, nodes) in tuple(open_faults.items()):
                if (
                    record.payload in _REASONS.get(fault, ())
                    if kind == "drop"
                    else _TOUCHES.get(fault) == kind and record.node in nodes
                ):
                    done[number] = fault
                    del open_faults[number]
    counts = Counter(done.values())
    return {kind: counts[kind] for kind in KINDS if kind in counts}
