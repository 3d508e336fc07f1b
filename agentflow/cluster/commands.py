"""Sends commands to the masters and waits for their replies."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow._util import validate
from agentflow.backends.backend import Backend, Callback
from agentflow.core.control.commands import ClientCommand, SubmitRun
from agentflow.core.nodes.client import Command
from agentflow.errors import Refused, TimedOut, Unknown
from agentflow.ids import NodeId
from agentflow.runtime.wait import OneTimeGate

MAX_IN_FLIGHT: Final = 1000
"""Commands that a pipeline keeps in flight: enough to keep the masters busy, few enough to avoid timeouts."""

MAX_BYTES_IN_FLIGHT: Final = 4 * 2**20
"""The limit on their total size. A larger command is sent alone."""

SMALL_BYTES: Final = 4096
"""Commands up to this size are bundled into shared messages."""

INTERRUPTED_SECS: Final = 0.5
"""How long an interrupt waits for the reply to a command that changes a run, so that the next line sees its effect."""

TASKS_PER_SEC: Final = 20_000
"""By default a command gets another second for this many tasks, since each master goes through them before it replies."""

_PENDING: Final = object()


class Commands:
    """Sends commands through a client node, which finds the leader and retries. Any thread may use it."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def send(
        self,
        client: NodeId,
        command: ClientCommand,
        timeout: float | None = None,
        *,
        on_reply: Callback | None = None,
        tasks: int = 0,
    ) -> Any:
        """Send a command and return its result, or raise the error in the reply.

        `on_reply` gets the result on the loop before this returns. It gets an error on any thread. If the wait times out
        or is interrupted, it gets an `Unknown` that is not final, and the outcome as soon as the masters tell it; on
        another thread that `Unknown` may even come last. After the reply to a `SubmitRun` it gets the updates of the run,
        unless that reply is final. `tasks` is the size of the command's run.
        """
        backend = self._backend
        replies: list[Any] = []
        gate = OneTimeGate()

        def receive(reply: Any, final: bool) -> None:
            try:
                if on_reply is not None:
                    on_reply(reply, final)
            finally:
                if not replies:
                    replies.append(reply)
                    gate.open()

        try:
            limit = self._check((command,), timeout) + (tasks // TASKS_PER_SEC if timeout is None else 0)
        except Refused as error:
            receive(error, True)
            raise
        known = len(command.ids) if on_reply is not None and isinstance(command, SubmitRun) else -1
        is_sent = False
        try:
            backend.ask(client, Command(command, limit, known, is_resolved=on_reply is not None), receive)
            is_sent = True
            # No timeout here: the client replies when its own expires, and the host replies if the cluster is closed.
            backend.wait(gate, lambda: bool(replies), None)
        except KeyboardInterrupt:
            if on_reply is not None and not backend.moves_time:
                backend.wait(gate, lambda: bool(replies), INTERRUPTED_SECS)
            raise
        finally:
            if is_sent and on_reply is not None and not replies:
                on_reply(Unknown("the wait ended before the reply"), False)
        if not replies:
            raise self._no_reply(client)
        if isinstance(replies[0], BaseException):
            raise replies[0]
        return replies[0]

    def send_many(
        self, client: NodeId, commands: Sequence[ClientCommand], sizes: Sequence[int], timeout: float | None
    ) -> list[Any]:
        """Send commands through a `Pipeline` and return their results in order."""
        limit = self._check(commands, timeout)
        if not commands:
            return []
        backend = self._backend
        pipeline = Pipeline(backend.ask, client, commands, sizes, limit)
        try:
            pipeline.fill()
            backend.wait(pipeline.gate, lambda: pipeline.is_done, None)
        finally:
            pipeline.stop()
        if pipeline.is_done and pipeline.failure is None:
            return pipeline.replies
        error = pipeline.failure or self._no_reply(client)
        error.add_note(pipeline.summary())
        raise error

    def checked_timeout(self, timeout: float | None) -> float:
        """Validate a command timeout; None means the backend's default."""
        if timeout is None:
            return self._backend.default_timeout()
        return validate.seconds("timeout", timeout, positive=True, allow_infinity=True)

    def _check(self, commands: Sequence[ClientCommand], timeout: float | None) -> float:
        """Raise if the commands cannot be sent; return the timeout of each."""
        backend = self._backend
        backend.check_open()
        backend.deployment.check_has_masters("this command cannot be carried out")
        backend.check_can_wait()
        backend.check_sizes(commands)
        return self.checked_timeout(timeout)

    def _no_reply(self, client: NodeId) -> TimedOut:
        state = self._backend.deployment.host.state(client)
        return TimedOut(
            f"{client} is {state} and does not answer; resume it, then read whether the command took effect"
        )


class Pipeline:
    """Keeps a window of one client's commands in flight and collects the replies. It is thread-safe.

    The commands are independent. After the first failure no more are sent, but those in flight are awaited, so that
    the outcome of each is known.

    Parameters
    ----------
    ask : callable
        `Backend.ask`.
    client : str
        The client node that sends the commands.
    commands : sequence of ClientCommand
        The commands.
    sizes : sequence of int
        The approximate size of each, in bytes.
    timeout : float
        The timeout of each, in seconds.

    Attributes
    ----------
    replies : list
        The result of each command, or its exception.
    failure : BaseException or None
        The first exception.
    gate : OneTimeGate
        Opens when no command is in flight.
    """

    def __init__(
        self,
        ask: Callable[[NodeId, Any, Callback], object],
        client: NodeId,
        commands: Sequence[ClientCommand],
        sizes: Sequence[int],
        timeout: float,
    ) -> None:
        self.replies: list[Any] = [_PENDING] * len(commands)
        self.gate = OneTimeGate()
        self.failure: BaseException | None = None
        self._ask = ask
        self._client = client
        self._commands = commands
        self._sizes = sizes
        self._timeout = timeout
        self._lock = threading.RLock()
        self._sent = 0
        self._in_flight = 0
        self._bytes = 0
        self._is_over = False

    def fill(self) -> None:
        """Send commands until the window is full."""
        with self._lock:
            while self._sent < len(self._commands) and self._has_room(self._sizes[self._sent]):
                self._send(self._sent)

    def stop(self) -> None:
        """Send no further commands."""
        with self._lock:
            self._commands = self._commands[: self._sent]

    @property
    def is_done(self) -> bool:
        """Whether no command is in flight."""
        return not self._in_flight

    def summary(self) -> str:
        """Report how many commands took effect, may have, and did not."""
        sent, total = self.replies[: self._sent], len(self.replies)
        unsure = sum(reply is _PENDING or isinstance(reply, Unknown) for reply in sent)
        done = sum(reply is not _PENDING and not isinstance(reply, BaseException) for reply in sent)
        return f"{done:,} of {total:,} took effect, {unsure:,} may have, {total - done - unsure:,} did not"

    def _has_room(self, size: int) -> bool:
        return not self._in_flight or (
            self._in_flight < MAX_IN_FLIGHT and self._bytes + size <= MAX_BYTES_IN_FLIGHT
        )

    def _send(self, at: int) -> None:
        size = self._sizes[at]
        self._sent = at + 1
        self._in_flight += 1
        self._bytes += size

        def on_reply(reply: Any, final: bool) -> None:
            with self._lock:
                self.replies[at] = reply
                self._in_flight -= 1
                self._bytes -= size
                if isinstance(reply, BaseException):
                    self.failure = self.failure or reply
                    self.stop()
                self.fill()
                # A command that fails at once re-enters this function, which may have opened the gate already.
                if not (self._in_flight or self._is_over):
                    self._is_over = True
                    self.gate.open()

        self._ask(self._client, Command(self._commands[at], self._timeout, -1, size <= SMALL_BYTES), on_reply)
