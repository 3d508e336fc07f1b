"""The task's side: one connection from this process to each owner, which all its proxies and threads share.

Invariant: every request ends, with the owner's reply or with `PeerDown`, and none is sent twice. A method returns only after
the owner has called it, so messages keep their order, and are not lost if the task's process ends next.
"""

from __future__ import annotations

import contextlib
import itertools
import queue
import threading
from typing import Any, Final

from agentflow._util.system.forks import ForkGuard, free_in_children, in_children
from agentflow.agents.call import Call, block_on
from agentflow.agents.proxies.channel import SILENCE_SECS, Address, Channel, connect
from agentflow.agents.proxies.messages import Cancel, Outcome, Reference, Reply, Request
from agentflow.agents.proxies.server import start_thread
from agentflow.errors import PeerDown
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.runtime.loops import LoopThread
from agentflow.serialization.pickling import dumps

Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_lock: Final = free_in_children(threading.Lock())
_connections: Final[dict[Address | None, Connection]] = {}
"""Guarded by `_lock`. A lost connection removes itself, so the next request tries again."""

in_children(_connections.clear)


def connection_to(reference: Reference) -> Connection:
    """Return the connection to an object's owner. If that is unreachable, its requests fail."""
    with _lock:
        if reference.address not in _connections:
            _connections[reference.address] = Connection(reference.address)
        return _connections[reference.address]


class Connection:
    """Sends requests from any thread. It is the `CallContext` of the calls that it returns.

    Its own thread connects and reads the replies. Calls are settled on agentflow's loop, as in the owner, so their callbacks
    can send further requests. `_sending` guards `_channel`; `_waiting` and `_calls` change in single operations.
    """

    virtual = False

    def __init__(self, address: Address | None) -> None:
        self._loops = LoopThread.acquire()
        self.loop = self._loops.loop
        self._fork_guard = ForkGuard("the call", "send another request in this process")
        self._numbers = itertools.count(1)
        self._waiting: dict[int, queue.SimpleQueue[Reply]] = {}
        self._calls: dict[int, Call[Any]] = {}
        self._channel: Channel | None = None
        self._loss = "has ended, has closed its cluster, or is on another machine"
        self._sending = threading.Lock()
        self._has_dialled = threading.Event()
        start_thread(self._run, address)

    def ask(
        self, target: Reference, name: str, arguments: Arguments | None, *, blocks: bool = False
    ) -> tuple[int, Any]:
        """Call a method or read an attribute, and return the request's number and the value."""
        number = next(self._numbers)
        return number, self._exchange(number, target, name, arguments, blocks).outcome.unwrap()

    def start(self, target: Reference | int, name: str, arguments: Arguments) -> Call[Any]:
        """Call a method that returns a `Call`, and return one that follows it."""
        number = next(self._numbers)
        call = self._calls[number] = Call(self, forget=lambda: self.cancel(number))
        try:
            reply = self._exchange(number, target, name, arguments, False)
            if reply.kind == "returned":  # without a call, so it has raised
                reply.outcome.unwrap()
        except BaseException:
            self._calls.pop(number, None)
            raise
        if reply.kind == "settled":
            self._settle(reply)
        return call

    def cancel(self, number: int) -> None:
        """Cancel the call, or close the stream, that a request returned."""
        self.check_process()
        with self._sending:
            self._send(Cancel(number))

    def _exchange(
        self, number: int, target: Reference | int, name: str, arguments: Arguments | None, blocks: bool
    ) -> Reply:
        """Send a request, and wait for its first reply."""
        self.check_process()
        traceparent = spans.traceparent() if (spans := spans_here()) else ""
        request = Request(number, target, name, arguments and dumps(arguments), blocks, traceparent)
        self._has_dialled.wait()
        with self._sending:
            if self._channel is None:
                return self._failure(number, "nothing was sent")
            replies = self._waiting[number] = queue.SimpleQueue()
            self._send(request)
        return replies.get()

    def _send(self, message: Request | Cancel) -> None:
        if self._channel is not None:
            with contextlib.suppress(OSError):  # the reader fails too, and ends all requests
                self._channel.send(message)

    def _run(self, address: Address | None) -> None:
        unsettled: set[int] = set()
        try:
            channel = self._channel = connect(address) if address else None
            self._has_dialled.set()
            while channel is not None:
                if reply := channel.receive():  # otherwise it is a heartbeat
                    (unsettled.add if reply.kind == "pending" else unsettled.discard)(reply.number)
                    self._deliver(reply)
        except TimeoutError:
            self._loss = f"has been silent for {SILENCE_SECS:g} s, and may be suspended"
        except OSError as error:
            if not isinstance(error, ConnectionError | FileNotFoundError):
                self._loss = f"cannot be reached ({error})"
        finally:
            self._disconnect(address)
            for number in (*self._waiting, *unsettled):
                self._deliver(self._failure(number, "the call may have taken effect"))
            self._loops.release()

    def _disconnect(self, address: Address | None) -> None:
        with _lock:
            del _connections[address]
        if (channel := self._channel) is not None:
            channel.interrupt()  # a sender may be holding the lock
            with self._sending:
                self._channel = None
            channel.close()
        self._has_dialled.set()

    def _deliver(self, reply: Reply) -> None:
        if (replies := self._waiting.pop(reply.number, None)) is not None:
            replies.put(reply)
        else:
            self.loop.call_soon_threadsafe(self._settle, reply)

    def _settle(self, reply: Reply) -> None:
        if (call := self._calls.pop(reply.number, None)) is None:
            return  # its caller was interrupted
        try:
            value, call.message = reply.outcome.unwrap()
        except BaseException as error:  # a cancelled call raises `asyncio.CancelledError`
            call.settle(error=error)
        else:
            call.settle(value)

    def _failure(self, number: int, effect: str) -> Reply:
        error = PeerDown(
            f"the program that owns this agent or store client {self._loss}; {effect}. "
            "Submit the task again from a program that keeps running until the task has ended"
        )
        return Reply(number, "settled", Outcome.of_error(error))

    # --- What calls and streams need ------------------------------------------------------------------------

    @property
    def here(self) -> bool:
        """Whether the caller is running on the loop."""
        return self._loops.is_on_loop

    @property
    def cancels_on_gc(self) -> bool:
        """Whether a stream that is garbage-collected may cancel its request."""
        return self._fork_guard.is_here

    def check_process(self) -> None:
        """Raise in a forked child, where no reply can arrive."""
        self._fork_guard.check()

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Block until a call is done or the timeout expires; return whether it is done."""
        return block_on(self, call, timeout)
