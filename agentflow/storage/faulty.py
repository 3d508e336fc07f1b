"""A wrapper that injects faults into another disk.

Without a fault it behaves like the wrapped disk. Every fault comes from a plan, a call or a seeded generator,
so runs are reproducible.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import Any, TypeAlias

import msgspec

from agentflow.core.raft.messages import Stored, Write
from agentflow.errors import InvalidConfig, InvariantViolated
from agentflow.storage.base import Disk, damaged, failed, pack, unpack
from agentflow.storage.memory import MemoryDisk


class DiskFault(StrEnum):
    """The ways in which a write can go wrong."""

    FAIL = "fail"
    """The write raises and stores nothing. The next one may succeed."""
    FULL = "full"
    """The write raises and stores nothing, as do all later writes until `make_room`."""
    TORN = "torn"
    """Power fails during the write. It and all later ones raise until `crash`, which decides what remains of it."""
    LOST = "lost"
    """The write returns without being synced. The next successful write syncs it, and a `crash` loses it."""
    STALL = "stall"
    """The write is slow; `stalled_s` is its duration."""


class DiskFaults(msgspec.Struct, frozen=True, kw_only=True):
    """Probability of each fault per write; `stall_s` bounds the length of a stall."""

    fail: float = 0.0
    full: float = 0.0
    torn: float = 0.0
    lost: float = 0.0
    stall: float = 0.0
    stall_s: tuple[float, float] = (0.05, 0.5)


_Op: TypeAlias = Write | dict[str, Any]


class FaultyDisk:
    """A disk with injected faults.

    Parameters
    ----------
    inner : Disk
        The wrapped disk, which holds the durable state.
    plan : mapping of int to DiskFault, optional
        Faults by the number of the write, counted from 1.
    chances : DiskFaults, optional
        Probabilities of faults for writes that the plan does not name.
    rng : random.Random, optional
        The random generator; required with `chances`.
    atomic : bool
        Whether a torn write is stored completely or not at all, as on a correct disk. Otherwise part of it may
        remain, and `load` raises if that breaks the log.
    wait : callable, optional
        Called with the seconds of a stall, to wait in real time; a simulation reads `stalled_s` instead.

    Examples
    --------
    >>> from agentflow.core.raft.messages import HardState
    >>> disk = FaultyDisk(MemoryDisk(), plan={2: DiskFault.LOST})
    >>> for term in (1, 2):
    ...     disk.save(Write(hard_state=HardState(term=term)))
    >>> disk.load().hard_state.term
    2
    >>> disk.crash()
    >>> disk.load().hard_state.term
    1
    """

    def __init__(
        self,
        inner: Disk,
        *,
        plan: Mapping[int, DiskFault] | None = None,
        chances: DiskFaults | None = None,
        rng: random.Random | None = None,
        atomic: bool = True,
        wait: Callable[[float], None] | None = None,
    ) -> None:
        if chances is not None and rng is None:
            raise InvalidConfig(
                "chances= needs rng=, a seeded random.Random, so that the run can be repeated", field="rng"
            )
        self.inner = inner
        self.blocking = inner.blocking
        self.plan = dict(plan or {})
        self.chances = chances
        self.atomic = atomic
        self.stalled_s = 0.0
        """Length of the last write's stall in seconds."""
        self.writes = 0
        """Number of writes so far, failed ones included."""
        self.landed: dict[DiskFault, int] = {}
        """How many times each fault has occurred."""
        self._rng = rng or random.Random(0)
        self._wait = wait
        self._is_full = False
        self._torn: _Op | None = None
        self._unsynced: list[_Op] = []
        self._damage = ""

    def __repr__(self) -> str:
        return f"<FaultyDisk over {self.inner!r}>"

    def load(self) -> Stored:
        """Return the stored state, including unsynced writes."""
        self._check_readable()
        return self._view().load()

    def save(self, write: Write) -> None:
        """Make one write durable, unless a fault prevents it."""
        self._write(write)

    def load_stable(self) -> dict[str, Any]:
        """Return the values from the last `save_stable`."""
        self._check_readable()
        return self._view().load_stable()

    def save_stable(self, values: Mapping[str, Any]) -> None:
        """Replace the stored values, unless a fault prevents it."""
        self._write(unpack(pack(values)))

    def close(self) -> None:
        """Close the wrapped disk."""
        self.inner.close()

    # --- for tests and the nemesis ----------------------------------------------------------------

    def inject(self, fault: DiskFault) -> None:
        """Apply a fault to the next write."""
        self.plan[self.writes + 1] = fault

    def make_room(self) -> None:
        """Clear a `FULL` fault."""
        self._is_full = False

    def crash(self) -> None:
        """Simulate a power cut.

        Unsynced writes are lost, and a torn write is stored in part, in full or not at all.
        """
        torn, self._torn = self._torn, None
        lost, self._unsynced = self._unsynced, []
        if torn is None or lost:
            return
        if not self.atomic:
            part = self._part(torn)
            try:
                _apply(self.inner, part)
            except InvariantViolated as broken:
                self._damage = f"holds part of a torn write ({broken})"
        elif self._rng.random() < 0.5:
            _apply(self.inner, torn)

    def copy(self) -> FaultyDisk:
        """Return an independent disk that behaves identically. The wrapped disk must be a `MemoryDisk`."""
        assert isinstance(self.inner, MemoryDisk)
        rng = random.Random()
        rng.setstate(self._rng.getstate())
        twin = FaultyDisk(
            self.inner.copy(),
            plan=self.plan,
            chances=self.chances,
            rng=rng,
            atomic=self.atomic,
            wait=self._wait,
        )
        twin.stalled_s, twin.writes, twin.landed = self.stalled_s, self.writes, self.landed.copy()
        twin._is_full, twin._torn, twin._damage = self._is_full, self._torn, self._damage
        twin._unsynced = self._unsynced.copy()
        return twin

    # --- internals ------------------------------------------------------------------------------------------

    def _write(self, op: _Op) -> None:
        self.writes += 1
        self.stalled_s = 0.0
        self._check_readable()
        if self._is_full:
            raise failed(self._name, "no space left on device")
        fault = self._next_fault()
        if fault is not None:
            self.landed[fault] = self.landed.get(fault, 0) + 1
        if fault is DiskFault.FAIL:
            raise failed(self._name, "input/output error")
        if fault is DiskFault.FULL:
            self._is_full = True
            raise failed(self._name, "no space left on device")
        if fault is DiskFault.TORN:
            self._torn = op
            raise failed(self._name, "power was lost during a write")
        if fault is DiskFault.LOST:
            # Try it on a copy, so that an invalid write is rejected now rather than when it is synced.
            _apply(self._cached(), op)
            self._unsynced.append(op)
            return
        if fault is DiskFault.STALL:
            low, high = (self.chances or DiskFaults()).stall_s
            self.stalled_s = self._rng.uniform(low, high)
            if self._wait is not None:
                self._wait(self.stalled_s)
        while self._unsynced:
            _apply(self.inner, self._unsynced.pop(0))
        _apply(self.inner, op)

    def _next_fault(self) -> DiskFault | None:
        planned = self.plan.get(self.writes)
        if planned is not None or self.chances is None:
            return planned
        point = self._rng.random()
        for fault in DiskFault:
            point -= getattr(self.chances, fault.value)
            if point < 0:
                return fault
        return None

    def _part(self, op: _Op) -> _Op:
        if isinstance(op, Write):
            kept = self._rng.randrange(len(op.entries)) if op.entries else 0
            return Write(hard_state=op.hard_state, entries=op.entries[:kept])
        kept = self._rng.randrange(len(op)) if op else 0
        return dict(list(op.items())[:kept])

    def _view(self) -> Disk:
        """Return the disk as a process sees it, including writes that are still in the page cache."""
        return self._cached() if self._unsynced else self.inner

    def _cached(self) -> MemoryDisk:
        stored = self.inner.load()
        view = MemoryDisk(self._name)
        view.save(Write(stored.hard_state, stored.entries, stored.snapshot))
        view.save_stable(self.inner.load_stable())
        for op in self._unsynced:
            _apply(view, op)
        return view

    def _check_readable(self) -> None:
        if self._damage:
            raise damaged(self._name, self._damage)
        if self._torn is not None:
            raise failed(self._name, "power was lost")

    @property
    def _name(self) -> str:
        return str(getattr(self.inner, "path", None) or getattr(self.inner, "name", "disk"))


def _apply(disk: Disk, op: _Op) -> None:
    if isinstance(op, Write):
        disk.save(op)
    else:
        disk.save_stable(op)
