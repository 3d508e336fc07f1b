"""Many commands of one client, a window of them under way at a time.

Law: each command is one of its own, as if it had been given alone. After the first that fails none is begun, and those
under way are waited for, so that afterwards it is known what became of each.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow.core.control.commands import ClientCommand
from agentflow.core.nodes.client import Command
from agentflow.errors import Unknown
from agentflow.ids import NodeId
from agentflow.runtime.wait import OneTimeGate

__all__ = ["ManyCommands"]

AT_ONCE: Final = 1000
"""So many commands are under way: enough to keep all masters busy, few enough to be answered in time."""

BYTES_AT_ONCE: Final = 4 * 2**20
"""Commands under way hold no more than this, or there is only one."""

SMALL_BYTES: Final = 4096
"""Commands up to this size share their messages."""

_PENDING: Final = object()


class ManyCommands:
    """Gives commands to a client and collects the answers; any thread may use it.

    Parameters
    ----------
    ask : callable
        `ask(client, request, callback)` puts a request to the client.
    client : str
        Whose commands they are.
    commands : sequence of ClientCommand
        What is to take effect.
    sizes : sequence of int
        About how many bytes each has.
    limit : float
        Seconds that each may take.
    may_bundle : bool
        Whether small ones share their messages.

    Attributes
    ----------
    answers : list
        What each was answered, an exception for a failure.
    gate : OneTimeGate
        Opens when nothing is under way any more.
    """

    def __init__(
        self,
        ask: Callable[[NodeId, Any, Callable[[Any, bool], None]], object],
        client: NodeId,
        commands: Sequence[ClientCommand],
        sizes: Sequence[int],
        limit: float,
        *,
        may_bundle: bool = True,
    ) -> None:
        self.answers: list[Any] = [_PENDING] * len(commands)
        self.gate = OneTimeGate()
        self.failure: BaseException | None = None
        """The first."""
        self._ask = ask
        self._client = client
        self._commands = commands
        self._sizes = sizes
        self._limit = limit
        self._small_bytes = SMALL_BYTES if may_bundle else -1
        self._lock = threading.RLock()
        self._begun = 0
        self._under_way = 0
        self._bytes = 0
        self._is_over = False

    def go_on(self) -> None:
        """Begin as many commands as may be under way."""
        with self._lock:
            while self._begun < len(self._commands) and self._has_room(self._sizes[self._begun]):
                self._begin(self._begun)

    def stop(self) -> None:
        """Begin no more commands."""
        with self._lock:
            self._commands = self._commands[: self._begun]

    @property
    def is_done(self) -> bool:
        """Whether nothing is under way any more."""
        return not self._under_way

    def account(self) -> str:
        """Tell how many took effect, may have, and did not."""
        begun, total = self.answers[: self._begun], len(self.answers)
        unsure = sum(answer is _PENDING or isinstance(answer, Unknown) for answer in begun)
        done = sum(answer is not _PENDING and not isinstance(answer, BaseException) for answer in begun)
        return f"{done:,} of {total:,} took effect, {unsure:,} may have, {total - done - unsure:,} did not"

    def _has_room(self, size: int) -> bool:
        return not self._under_way or (self._under_way < AT_ONCE and self._bytes + size <= BYTES_AT_ONCE)

    def _begin(self, at: int) -> None:
        self._begun = at + 1
        self._under_way += 1
        self._bytes += self._sizes[at]

        def take(answer: Any, final: bool) -> None:
            with self._lock:
                self.answers[at] = answer
                self._under_way -= 1
                self._bytes -= self._sizes[at]
                if isinstance(answer, BaseException):
                    self.failure = self.failure or answer
                    self.stop()
                self.go_on()
                if not (self._under_way or self._is_over):  # the last may have failed as soon as it was begun
                    self._is_over = True
                    self.gate.open()

        self._ask(
            self._client,
            Command(self._commands[at], self._limit, -1, self._sizes[at] <= self._small_bytes),
            take,
        )
