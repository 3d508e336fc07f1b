"""What the hooks use of a call's observation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from agentflow.execution.cache.observing.catalogs import Catalogs
from agentflow.execution.cache.observing.file_log import FileLog
from agentflow.execution.cache.observing.patches import Hook
from agentflow.execution.cache.observing.randomness import Draws


class Observer(Protocol):
    """The part of `Observation` that hooks use."""

    uncacheable_reason: str
    has_chart: bool
    declares_files: bool

    @property
    def files(self) -> FileLog:
        """The files that the call has used."""
        ...

    @property
    def draws(self) -> Draws:
        """The randomness of the call."""
        ...

    @property
    def catalogs(self) -> Catalogs:
        """The definitions in the call's connections to DuckDB."""
        ...

    def notice(self, hook: Hook, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Run another hook."""
        ...

    def watch(self, places: Sequence[str] = (), program: str = "") -> None:
        """Watch folders for the files of native code or another process."""
        ...

    def note_clock(self, clock: str) -> None:
        """Note that the call asks for the date."""
        ...
