"""Starts the programs of a run, watches them, and leaves no process behind."""

from __future__ import annotations

import contextlib
import errno
import itertools
import math
import os
import re
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import psutil

from agentflow.core.machine import Effect, Event, Machine
from agentflow.errors import InvalidConfig
from agentflow.labs.programs.lines import ProtocolError, RateLimit
from agentflow.labs.programs.node import ProgramNode
from agentflow.labs.programs.process import Process
from agentflow.labs.programs.stderr import Stderr
from agentflow.labs.workloads.setup import Setup
from agentflow.runtime.realtime import RealtimeDriver

TICK_SECS: Final = 0.05
MAX_TICK_SECS: Final = 0.25
"""The most that one tick counts towards a timeout. If the machine stalls this process, it stalls the programs too."""

MAX_MESSAGES_PER_S: Final = 15_000
"""Of all nodes together. When many flood at once, none is read fast enough to exceed its own limit."""

MEMORY_SECS: Final = 0.2
MAX_NODE_BYTES: Final = 1_000_000_000
"""The resident memory of a program and its descendants."""
MAX_GROWTH_BYTES: Final = 2_000_000_000
"""How much this process may grow during a run. It keeps every message."""


class RunStopped(Exception):
    """The run cannot go on. The message is for the user.

    `is_crash` says that a program has ended or never became ready, which aborts a test in Maelstrom too.
    """

    def __init__(self, message: str, *, is_crash: bool = False) -> None:
        super().__init__(message)
        self.is_crash = is_crash


class _NotStarted:
    """The machine of a program that could not be started. If its factory raised, the host would log a traceback."""

    deadline = math.inf

    def handle(self, event: Event, now: float) -> None:
        """Drop the event."""

    def ready(self) -> Sequence[Effect]:
        """Return no effects."""
        return ()


class Supervisor:
    """Runs one command as each of the servers. Its methods block, so do not call them on the event loop."""

    def __init__(
        self, driver: RealtimeDriver, command: Sequence[str], setup: Setup, stderr: Mapping[str, Stderr]
    ) -> None:
        self._driver = driver
        self._command = command
        self._servers = setup.servers
        self._topology = setup.links
        self._is_lenient = setup.judges_as_maelstrom
        self._stderr = stderr
        self._ids = itertools.count()
        self._latest: dict[str, ProgramNode] = {}
        self._unreaped: list[ProgramNode] = []
        self._start_error: OSError | None = None
        self._own_bytes = psutil.Process().memory_info().rss
        self._memory_due = 0.0
        self._message_limit = RateLimit(MAX_MESSAGES_PER_S)
        self._messages = 0

    def start(self) -> None:
        """Start the programs, and wait until all have answered `init` and `topology`."""
        self._driver.call(self._start_all)
        self.watch_until(lambda: all(node.is_initialized or node.is_killed for node in self._latest.values()))

    def _start_all(self) -> None:
        """Start all in one turn of the loop, so that no message is lost to a node that has yet to start."""
        for name in self._servers:
            self._driver.host.add(name, self._make, start=False)
        for name in self._servers:
            self._driver.host.restart(name)
            self._check_start()

    def _make(self, name: str, stored: Any, incarnation: int, now: float) -> Machine:
        try:
            node = ProgramNode(
                self._driver.host,
                name,
                self._command,
                self._servers,
                self._topology,
                self._stderr[name],
                self._ids,
                is_lenient=self._is_lenient,
            )
        except OSError as error:
            self._start_error = error
            return _NotStarted()
        self._latest[name] = node
        self._unreaped.append(node)
        return node

    def _check_start(self) -> None:
        if (error := self._start_error) is not None:
            advice = (
                "A script needs a #! line that names an installed interpreter, or the interpreter before it, as in: "
                "python node.py"
                if error.errno in (errno.ENOENT, errno.ENOEXEC)
                else "Check the limits on processes and open files, or lower nodes"
            )
            raise InvalidConfig(
                f"{shlex.join(self._command)} cannot be started ({error.strerror}). {advice}", field="node"
            )

    def watch_until(self, is_done: Callable[[], bool]) -> None:
        """Wait for a condition, and raise `RunStopped` as soon as a program fails."""
        last = time.monotonic()
        while True:
            now = time.monotonic()
            self._check_start()
            if failure := self._driver.call(self._supervise, min(now - last, MAX_TICK_SECS)):
                raise failure
            last = now
            self.reap()
            self._check_others()
            self._check_messages(now)
            if now >= self._memory_due:
                self._memory_due = now + MEMORY_SECS
                self._check_memory()
            if is_done():
                return
            time.sleep(TICK_SECS)

    def _supervise(self, elapsed_s: float) -> RunStopped | None:
        for node in self._unreaped:
            try:
                if not node.is_killed:
                    node.supervise(elapsed_s)
            except ProtocolError as error:
                is_crash = node.process.status is not None or not node.is_initialized
                self._driver.host.crash(node.name, "error")  # this also collects the rest of its stderr
                return RunStopped(_with_stderr(node, str(error)), is_crash=is_crash)
        return None

    def _check_others(self) -> None:
        """Stop the run if a client or a service has crashed, because it would never finish."""
        host = self._driver.host
        for name in host.nodes:
            if error := host.raised(name):
                raise RunStopped(f"agentflow's node {name} crashed with {error}. The log has the traceback")

    def _check_messages(self, now: float) -> None:
        before, self._messages = self._messages, self._driver.host.performer.next_message
        if not self._message_limit.admits(self._messages - before, now):
            busiest = max(self._latest.values(), key=lambda node: node.sent)
            what = (
                f"and the other nodes flooded the network with more than {MAX_MESSAGES_PER_S:,} messages a second. "
                "Look for messages that multiply, such as a value that is passed on each time it arrives, or lower "
                "rate or nodes (Maelstrom has no such limit)"
            )
            raise RunStopped(_with_stderr(busiest, what))

    def _check_memory(self) -> None:
        running = {node.process.pid: node for node in list(self._unreaped) if not node.is_killed}
        for session, size in _memory_by_session(running).items():
            if size > MAX_NODE_BYTES:
                what = f"uses more than {MAX_NODE_BYTES / 1e6:,.0f} MB of memory. Look for data that keeps growing"
                raise RunStopped(_with_stderr(running[session], what))
        if psutil.Process().memory_info().rss - self._own_bytes > MAX_GROWTH_BYTES:
            raise RunStopped(
                f"the messages of this run take more than {MAX_GROWTH_BYTES / 1e6:,.0f} MB of memory. Send fewer or "
                "smaller ones, or lower seconds, rate or nodes"
            )

    def silences(self, least_s: float) -> list[str]:
        """Describe the programs that have not written a message for `least_s` since they got a request."""

        def look() -> list[str]:
            running = [node for node in self._latest.values() if not node.is_killed]
            return [_with_stderr(node, text) for node in running if (text := node.silence(least_s))]

        return self._driver.call(look)

    def breaches(self) -> list[str]:
        """Describe the first breach of the protocol that was tolerated in each program."""
        return [f"{node.name} {node.tolerated}." for node in self._latest.values() if node.tolerated]

    def quote(self, explanation: str) -> str:
        """Quote the stderr that most likely explains a verdict: one with an error, or else of a node that it names."""
        named = re.findall(r"\w+", explanation)
        writers = [node for node in self._latest.values() if node.stderr.size_bytes]
        if not writers:
            return "No node wrote to stderr."
        node = max(writers, key=lambda each: (each.stderr.has_error, each.name in named))
        return _with_stderr(node, "wrote to stderr")

    def reap(self) -> None:
        """Wait for the processes of the killed nodes. Once the driver is closed, that is all of them."""
        killed = [node for node in list(self._unreaped) if node.is_killed]
        if killed:
            Process.reap([node.process for node in killed])
        for node in killed:
            self._driver.call(self._unreaped.remove, node)


def _with_stderr(node: ProgramNode, what: str) -> str:
    return f"{node.name} {what}.\n{node.stderr.quote()}"


def _memory_by_session(sessions: Iterable[int]) -> Counter[int]:
    """Return the resident bytes of all processes in each of the sessions."""
    sizes = Counter(dict.fromkeys(sessions, 0))
    for pid in psutil.pids():
        with contextlib.suppress(psutil.Error, ProcessLookupError, PermissionError):  # it has ended meanwhile
            session = pid
            if sys.platform != "win32":
                session = os.getsid(pid)
            if session in sizes:
                sizes[session] += psutil.Process(pid).memory_info().rss
    return sizes
