"""Results that stay on Dask or Ray, as a store holds them.

The engine frees a value when its `EngineValue` is garbage collected.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final, Protocol

from agentflow._util.context_variables import setting
from agentflow.errors import AgentflowError, ObjectLost, TimedOut
from agentflow.objects.lending import StoredValue, combine
from agentflow.objects.parcels import Parcel
from agentflow.objects.sizes import size_bytes

DETACHED_FINAL_BYTES: Final = 1 << 28
DETACHED_OTHER_BYTES: Final = 1 << 21
"""How much of the final and of the other results a store fetches when it closes, since the engine may close next."""

DETACH_SECS: Final = 60.0
"""The longest that this may take."""

LEAST_FETCH_SECS: Final = 1.0
"""The time that a fetch gets even after its deadline, so that `result(timeout=0)` reads a finished run."""

_deadline: Final[ContextVar[float | None]] = ContextVar("agentflow_fetch_deadline", default=None)


def fetching_until(deadline: float | None) -> contextlib.AbstractContextManager[None]:
    """Make fetches raise `TimedOut` after a time on the monotonic clock."""
    return setting(_deadline, deadline)


class Holder(Protocol):
    """The part of an engine's `Adapter` that its values use."""

    name: str
    engine: object

    def fetch(self, reference: Any, timeout_secs: float | None) -> Parcel | None:
        """Fetch a value from the engine."""

    def is_lost(self, reference: Any) -> bool:
        """Return whether the engine has lost a value."""


class EngineValue:
    """A `Parcel` on an engine.

    Parameters
    ----------
    holder : Holder
        The engine.
    reference : object
        The engine's future or object reference.
    size : int
        The parcel's size in bytes.
    length : int or None
        The parcel's `length`.
    written : object
        What the engine's worker has written to the run's cache, if anything.
    is_final : bool
        Whether no task of its run reads it.

    Attributes
    ----------
    load_cached : callable, optional
        Loads the value from the run's cache, or raises `ObjectLost`. This process reads it so once the engine has lost it.
    """

    load_cached: Callable[[], Any] | None = None

    def __init__(
        self,
        holder: Holder,
        reference: Any,
        size: int,
        *,
        length: int | None = None,
        written: object = None,
        is_final: bool = False,
    ) -> None:
        self.engine = holder.engine
        self._reference = reference
        self.size = size
        self.length = length
        self.written = written
        self.is_final = is_final
        self._holder = holder
        self._local: Parcel | None = None
        self._readers = 0

    @property
    def reference(self) -> Any:
        """The engine's reference, or None if the engine is known not to have the value."""
        if (reference := self._reference) is not None and self._holder.is_lost(reference):
            self.lose()
        return self._reference

    @property
    def is_lost(self) -> bool:
        """Whether it is known that it must be computed or sent again."""
        return self.reference is None and self._local is None

    def lose(self) -> None:
        """Record the loss."""
        self._reference = self._local = None

    def read(self) -> Any:
        """Fetch a private copy of the value, or raise `ObjectLost`."""
        return self._open(self._parcel)

    def kept(self) -> StoredValue:
        """Fetch the value for a task that runs elsewhere."""
        return StoredValue(self._open(self._for_task))

    def item(self, at: int) -> Any:
        """Fetch a private copy of one item, for a task that runs elsewhere."""
        return self._for_task().item(at)

    def detach(self) -> None:
        """Keep the value readable without the engine."""
        self._local = self._parcel().copy()
        self.leave_engine()

    def leave_engine(self) -> None:
        """Let the engine free the value. Unless this process has a copy, it is then lost."""
        self._reference = None

    def _open(self, fetch: Callable[[], Parcel]) -> Any:
        try:
            return fetch().open()
        except ObjectLost:
            if self.load_cached is None:
                raise
        return self.load_cached()

    def _for_task(self) -> Parcel:
        self._readers += 1
        if self._readers > 1 and self._local is None:  # more are likely to follow
            self._local = self._parcel().copy()
        return self._parcel()

    def _parcel(self) -> Parcel:
        reference = self.reference
        parcel = self._local or (None if reference is None else self._fetch(reference))
        if parcel is None:
            self.lose()
            raise ObjectLost("the value was lost on the engine that computed it", key="value")
        return parcel

    def _fetch(self, reference: Any) -> Parcel | None:
        deadline = _deadline.get()
        secs = None if deadline is None else max(deadline - time.monotonic(), LEAST_FETCH_SECS)
        try:
            return self._holder.fetch(reference, secs)
        except TimeoutError:
            raise TimedOut(
                f"the task has completed, but {self._holder.name} did not deliver its value of {self.size:,} bytes in time. "
                "The worker that holds it may be busy or frozen; read it again, or with a longer timeout"
            ) from None


class EngineParts:
    """A list or dict of results, of which some are on an engine. `join` makes it from the list of their values."""

    def __init__(self, parts: Sequence[Part], join: Callable[[list[Any]], Any]) -> None:
        self.parts = parts
        self.join = join
        self.length = len(parts) if join is list else None
        self.size: int = sum(
            size_bytes(each.value) if isinstance(each, StoredValue) else each.size for each in parts
        )

    @property
    def is_lost(self) -> bool:
        """Whether a part is known to be lost."""
        return any(each.is_lost for each in leaves(self.parts))

    def read(self) -> Any:
        """Fetch a private copy of the value, or raise `ObjectLost`."""
        return self.join(
            [each.lend() if isinstance(each, StoredValue) else each.read() for each in self.parts]
        )

    def kept(self) -> StoredValue:
        """Fetch the value for a task that runs elsewhere."""
        return StoredValue(self.join(list(map(self.item, range(len(self.parts))))))

    def item(self, at: int) -> Any:
        """Fetch a private copy of one part, for a task that runs elsewhere."""
        part = self.parts[at]
        return (part if isinstance(part, StoredValue) else part.kept()).lend()


Part = StoredValue | EngineValue | EngineParts

ON_ENGINE: Final = (EngineValue, EngineParts)


def joined(parts: Iterable[Part], join: Callable[[list[Any]], Any]) -> Part:
    """Combine results into one without copying or fetching them."""
    parts = list(parts)
    here = [each for each in parts if isinstance(each, StoredValue)]
    return combine(here, join) if len(here) == len(parts) else EngineParts(parts, join)


def detach_some(values: Iterable[object]) -> None:
    """Fetch the smallest of the values that are on engines, within the limits."""
    room = {True: DETACHED_FINAL_BYTES, False: DETACHED_OTHER_BYTES}
    deadline = time.monotonic() + DETACH_SECS
    for each in sorted(dict.fromkeys(leaves(values)), key=lambda each: each.size):
        room[each.is_final] -= each.size
        if room[each.is_final] >= 0 and time.monotonic() < deadline:
            with fetching_until(deadline), contextlib.suppress(AgentflowError):  # reading it reports the loss
                each.detach()


def leaves(values: Iterable[object]) -> Iterator[EngineValue]:
    """Yield the values on engines among some values and their parts."""
    for each in values:
        if type(each) is EngineValue:
            yield each
        elif type(each) is EngineParts:
            yield from leaves(each.parts)
