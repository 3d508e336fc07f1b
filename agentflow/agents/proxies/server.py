"""The owner's side: calls the methods of agents and store clients for their proxies.

Invariant: the bus's loop never waits for a socket, so a paused worker delays no other caller.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import itertools
import logging
import queue
import threading
import weakref
from collections.abc import Callable
from typing import Any, Final

from agentflow._util.system.forks import in_children
from agentflow.agents.call import Call
from agentflow.agents.proxies.channel import SILENCE_SECS, Channel, Listener
from agentflow.agents.proxies.messages import CLOSED, Cancel, Outcome, Reference, Reply, Request
from agentflow.agents.stream import Stream, parts_of
from agentflow.errors import Closed
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.serialization.pickling import unpack

HEARTBEAT_SECS: Final = SILENCE_SECS / 6
CLOSE_SECS: Final = 1.0
"""How long `close` waits for the threads."""

ACCEPT_AGAIN_SECS: Final = 1.0

_log = logging.getLogger("agentflow")

_owned: Final[weakref.WeakValueDictionary[Reference, Any]] = weakref.WeakValueDictionary()
"""Any thread uses it, in single operations. An open agent is kept alive by its bus."""

in_children(_owned.clear)


def owned_here(reference: Reference) -> Any:
    """Return the object itself if this process has it, or else None."""
    return _owned.get(reference)


def start_thread(fn: Callable[..., None], *args: Any) -> threading.Thread:
    """Start a thread that inherits nothing from the task or handler that needed it first."""
    run = functools.partial(contextvars.Context().run, fn, *args)
    thread = threading.Thread(target=run, name="agentflow-proxies", daemon=True)
    thread.start()
    return thread


class ProxyServer:
    """Serves the objects of one bus. It has no socket, file or thread until the first `export`.

    Any thread may use it; `_lock` guards its state.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._listener: Listener | None = None
        self._accepting: threading.Thread | None = None
        self._keys: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        self._numbers = itertools.count(1)
        self._peers: dict[Channel, threading.Thread] = {}

    def export(self, target: Any) -> Reference:
        """Make an object available to other processes."""
        with self._lock:
            if self._closed.is_set():
                return CLOSED
            if self._listener is None:
                self._listener = Listener()
                self._accepting = start_thread(self._accept, self._listener)
            self._listener.restore()
            reference = Reference(self._listener.address, self._keys.setdefault(target, next(self._numbers)))
            _owned[reference] = target
            return reference

    def close(self, *, wait: bool) -> None:
        """Disconnect all proxies. The loop must not `wait` for the threads, which may be waiting for it."""
        with self._lock:
            self._closed.set()
            listener, self._listener = self._listener, None
            for channel in self._peers:
                channel.interrupt()
        if listener is not None:
            listener.close()
        if wait and self._accepting is not None:
            self._accepting.join(CLOSE_SECS)

    def _accept(self, listener: Listener) -> None:
        while not self._closed.is_set():
            try:
                channel = listener.accept()
            except OSError as error:
                if not self._closed.wait(ACCEPT_AGAIN_SECS):  # it may be out of file descriptors
                    _log.warning("a task cannot connect to this program's agents yet: %s", error)
                continue
            with self._lock:
                if self._closed.is_set():
                    channel.close()
                else:
                    self._peers[channel] = start_thread(self._serve, listener, channel)
        for thread in self._peers.copy().values():
            thread.join()

    def _serve(self, listener: Listener, channel: Channel) -> None:
        try:
            with contextlib.suppress(OSError):  # every connection ends so, as does a wrong token
                listener.authenticate(channel)
                _Session(channel).run()
        finally:
            with self._lock:
                del self._peers[channel]
                channel.close()


class _Session:
    """The requests of one process. One thread reads them, and another writes the replies.

    The reader owns `_streams`. The loop also changes `_calls`, in single operations.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._replies: queue.SimpleQueue[Reply | None] = queue.SimpleQueue()
        self._calls: dict[int, Call[Any]] = {}
        self._streams: dict[int, Stream] = {}

    def run(self) -> None:
        """Serve until the channel raises."""
        writer = start_thread(self._write)
        try:
            while True:
                self._handle(self._channel.receive())
        finally:
            self._channel.interrupt()
            self._replies.put(None)
            writer.join()
            # Requests go on: a task may have sent one without waiting for the reply.
            for stream in self._streams.values():
                stream.close()

    def _write(self) -> None:
        with contextlib.suppress(OSError):  # the reader fails too, and ends the session
            while True:
                try:
                    if (reply := self._replies.get(timeout=HEARTBEAT_SECS)) is None:
                        return
                except queue.Empty:
                    reply = None  # a heartbeat
                self._channel.send(reply)

    def _handle(self, message: Request | Cancel) -> None:
        if isinstance(message, Cancel):
            if call := self._calls.get(message.number):
                call.cancel()
            if stream := self._streams.pop(message.number, None):
                stream.close()
        elif message.blocks:
            start_thread(self._answer, message)
        else:
            contextvars.Context().run(self._answer, message)  # its span ends with it

    def _answer(self, request: Request) -> None:
        number = request.number
        try:
            result = self._perform(request)
            if isinstance(result, Call):
                self._follow(number, result)
                return
            if isinstance(result, Stream):
                self._streams[number], result = result, result.id
            outcome = Outcome.of_value(result)
        except Exception as error:
            outcome = Outcome.of_error(error)
        self._replies.put(Reply(number, "returned", outcome))

    def _perform(self, request: Request) -> Any:
        if isinstance(request.target, Reference):
            target = owned_here(request.target)
        else:
            target = (stream := self._streams.get(request.target)) and parts_of(stream)
        if target is None:
            raise Closed("the agent or its stream was closed; make a new one")
        if request.traceparent and (spans := spans_here()):
            spans.attach(request.traceparent)
        member = getattr(target, request.name)
        if request.arguments is None:
            return member
        args, kwargs = unpack(request.arguments)
        return member(*args, **kwargs)

    def _follow(self, number: int, call: Call[Any]) -> None:
        def on_done(_: Call[Any]) -> None:
            self._calls.pop(number, None)
            try:
                outcome = Outcome.of_value((call.result(), call.message))
            except BaseException as error:  # a cancelled call raises `asyncio.CancelledError`
                outcome = Outcome.of_error(error)
            self._replies.put(Reply(number, "settled", outcome))

        if not call.done:
            self._calls[number] = call
            self._replies.put(Reply(number, "pending", _NOTHING))
        call.add_done_callback(on_done)


_NOTHING: Final = Outcome(b"", False)
