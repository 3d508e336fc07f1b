"""Runs a plain class with callbacks, as written in a notebook cell, as a node.

A node affects the world only through `ctx`, and only `self.stable` survives a crash. Messages and replies
that follow a change to `self.stable` are held until the change is durable. The same class therefore behaves
the same in the simulator, in the model checker and on a live cluster.

::

    class Counter:
        def on_start(self, ctx): ...                 # the node starts
        def on_recover(self, ctx): ...               # if defined, replaces on_start after a crash
        def on_message(self, msg, source, ctx): ...  # or on_ADD(self, msg, source, ctx), by the message's type
        def on_timer(self, name, ctx): ...
        def on_local(self, msg, ctx): ...            # a request of the node's user; reply with ctx.reply(...)
        def on_crash(self): ...                      # the node is crashing and cannot send any more
        def on_peer_crash(self, peer, ctx): ...      # with failure_detector="perfect": another node has crashed

All callbacks are optional, but every event that arrives needs a handler. Callbacks must not block: their
effects are collected and performed after they return. An exception in a callback is recorded with its
traceback and crashes only that node.

Every callback with a `ctx` may be `async def`, and await `ctx.call`, `ctx.sleep` and `ctx.gather`. The code
between two waits runs like one plain callback. A crash discards the callbacks that are waiting.

After a crash the node is a new object without timers, and `self.stable` holds the persisted values.
Assignments in `on_start` then only initialize missing keys: `self.stable = {"promised": 0}` keeps a
persisted promise. A key that `on_start` has read can be overwritten, so `self.stable["starts"] += 1` works.
"""

from __future__ import annotations

import contextlib
import copy
import difflib
import math
import random
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Mapping, Sequence
from enum import Enum
from typing import Any, Final, TypeAlias

from agentflow._util.text import short_repr
from agentflow.core.custom_nodes.callback_errors import ErrorReport, report_error
from agentflow.core.custom_nodes.callback_guard import CallbackStopped, Guard
from agentflow.core.custom_nodes.callback_tasks import Invocation, Tasks
from agentflow.core.custom_nodes.context import ATOMS, Context, plain_copy, state_of
from agentflow.core.custom_nodes.remote_nodes import RemoteNode, remote_of
from agentflow.core.custom_nodes.stable import Stable, remembering, restored
from agentflow.core.machine import (
    Answer,
    Effect,
    Event,
    Local,
    Note,
    Persist,
    Persisted,
    PersistFailed,
    Received,
    Send,
    Stalled,
    Woken,
)
from agentflow.core.record import word_of
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

ARGUMENTS = {
    "on_start": ("ctx",),
    "on_recover": ("ctx",),
    "on_message": ("msg", "source", "ctx"),
    "on_timer": ("name", "ctx"),
    "on_local": ("msg", "ctx"),
    "on_crash": (),
}
"""The callbacks, and their parameters after `self`."""

SIGNATURES = ARGUMENTS | {"on_peer_crash": ("peer", "ctx")}
"""The same with the failure detector's callback, whose name may also be that of a message handler."""

Build: TypeAlias = Callable[[Any, Context, Stable, Guard], "CallbackMachine"]
"""Creates a machine from the arguments of `CallbackMachine`."""

CALLS_PER_START: Final = 10**12
"""Each incarnation numbers its calls in a range of this size, so that it ignores replies to earlier ones."""

_RESERVED = frozenset(name.removeprefix("on_") for name in ARGUMENTS)
_NOTHING: dict[Any, Any] = {}
_NO_GUARD = Guard()
_PLAIN = (dict, list, tuple, str, bytes, int, float, type(None))


class CallbackMachine:
    """The state machine that runs a node's callbacks.

    `start` boots a node. The constructor calls no callback, so it also resumes a node from a saved state, as the model
    checker does.

    Parameters
    ----------
    node : object
        The user's node, with its `stable` attribute set.
    ctx : Context
        The context that is passed to its callbacks.
    disk : Stable
        The persisted copy of `node.stable`.
    guard : Guard
        Calls the callbacks, and may interrupt one that does not return.

    Examples
    --------
    >>> class Echo:
    ...     def on_PING(self, msg, source, ctx):
    ...         ctx.reply({"type": "PONG", "n": msg["n"]})
    >>> machine = CallbackMachine.start(Echo(), "a", ["a", "b"])
    >>> machine.handle(Received("b", {"type": "PING", "n": 1}), now=0.5)
    >>> machine.ready()
    [Send(to='b', message={'type': 'PONG', 'n': 1}, after=None, call=0)]
    """

    remote: RemoteNode | None = None
    """The connection to the node, if this machine stands for one in another process."""

    def __init__(self, node: Any, ctx: Context, disk: Stable, guard: Guard = _NO_GUARD) -> None:
        self.node = node
        self.ctx = ctx
        self.name = ctx.id
        """The node's name on the network."""
        self.disk = disk
        self.broken = False
        self.deadline = math.inf
        """When the next timer fires, as of the last call of `ready`."""
        self.observer: Callable[[CallbackMachine], None] | None = None
        """Called with the machine after each event."""
        self._guard = guard
        self._state = state_of(ctx)
        self._ran = True
        """Whether a callback has run since `stable` was last compared with the disk."""
        self._written = 0
        self._durable = 0
        self._held_answers: list[tuple[int, Answer]] = []
        self._answers: list[Effect] = []
        self._tasks: Tasks | None = None
        """Created by the first `async def` callback."""

    @classmethod
    def start(
        cls,
        node: Any,
        node_id: NodeId,
        peers: Sequence[NodeId] = (),
        *,
        seed: int | str | random.Random = 0,
        stored: Mapping[Any, Any] | None = None,
        incarnation: int = 1,
        now: float = 0.0,
        guard: Guard = _NO_GUARD,
        context: Callable[..., Context] = Context,
        calls: int | None = None,
        build: Build | None = None,
    ) -> CallbackMachine:
        """Boot a node: restore `stable` and call `on_start` or `on_recover`.

        Parameters
        ----------
        node : object
            A new instance of the user's class.
        node_id : str
            The node's name.
        peers : sequence of str
            The names of the nodes that it can reach. Its own name is ignored.
        seed : int, str or random.Random
            The seed of `ctx.random`, or the generator itself.
        stored : mapping or None
            The persisted copy of `stable`; see `agentflow.core.custom_nodes.stable`.
        incarnation : int
            1 for the first start, and one more for each restart.
        now : float
            The time of the start.
        guard : Guard
            Calls the callbacks, and may interrupt one that does not return.
        context : callable
            Creates `ctx` from the arguments of `Context`.
        calls : int, optional
            A number that no call of an earlier incarnation exceeds. By default it follows from `incarnation`.
        build : callable, optional
            Creates the machine instead of this class.
        """
        ctx = _context(context, node_id, peers, seed, incarnation, now)
        if stored:
            node.stable = restored(stored)
        elif "stable" not in vars(node):
            # A class attribute is the initial value of every node, so each gets a copy.
            node.stable = copy.deepcopy(getattr(node, "stable", {}))
        machine = (build or cls)(node, ctx, Stable(stored or {}), guard)
        machine._state.calls = (incarnation - 1) * CALLS_PER_START if calls is None else calls
        recover = getattr(node, "on_recover", None) if incarnation > 1 else None
        if recover is not None:
            machine._call("on_recover", recover)
        elif (start := getattr(node, "on_start", None)) is not None:
            with remembering(node) if stored else contextlib.nullcontext():
                machine._call("on_start", start)
        return machine

    @property
    def kind(self) -> type:
        """The class of the node."""
        return type(self.node)

    @property
    def timers(self) -> dict[str, float]:
        """The due time of each pending timer, in the order in which they were set. Change a time to move its timer."""
        return self._state.timers

    @property
    def waits_for(self) -> str:
        """A description of the pending timers."""
        return ", ".join(f"timer {name!r}" for name in self.timers)

    @property
    def holds_answers(self) -> bool:
        """Whether replies wait for a write. Otherwise `Persisted` has no effects."""
        return bool(self._held_answers)

    @property
    def is_waiting(self) -> bool:
        """Whether an `async def` callback is suspended. Such a machine cannot be copied."""
        return self._tasks is not None and self._tasks.is_waiting

    def handle(self, event: Event, now: float) -> None:
        """Dispatch one event to its callback."""
        ctx, state = self.ctx, self._state
        ctx.now = state.now = now
        if self.broken:
            return
        if type(event) is Received and not event.call:
            source = state.source = event.source
            message = event.message
            if type(message) in ATOMS:
                handler = getattr(self.node, "on_message", None) or self._named_handler(
                    "on_message", "a message"
                )
            else:
                message = plain_copy(message)
                handler = self._handler(message)
            # `_call`, inlined: most events of a run are messages.
            self._ran = True
            try:
                result = self._guard.call(handler, (message, source, ctx))
                if result is not None or state.unawaited:
                    self._finish("on_message", handler, (message, source), result)
            except (Exception, SystemExit) as error:
                self._handle_error("on_message", handler, (message, source), error)
        elif type(event) is Received:
            self._receive_call_or_reply(event.source, plain_copy(event.message), event.call)
        elif isinstance(event, Woken):
            self._fire_due_timers(now)
        elif isinstance(event, Local):
            ctx.request = event.token
            handler = self._named_handler("on_local", "a request of its user")
            self._call("on_local", handler, plain_copy(event.request))
            ctx.request = None
        elif isinstance(event, Persisted):
            self._durable = max(self._durable, event.id)
            due = [answer for after, answer in self._held_answers if after <= self._durable]
            self._held_answers = [entry for entry in self._held_answers if entry[0] > self._durable]
            self._answers += due
        elif isinstance(event, PersistFailed):
            self._fail(_storage_error(f"self.stable could not be persisted: {event.reason}"))
        elif isinstance(event, Stalled):
            state.timers = {name: at + event.seconds for name, at in state.timers.items()}
        state.source = None
        if self.observer is not None:
            self.observer(self)

    def ready(self) -> list[Effect]:
        """Return the callbacks' effects. Messages and replies wait for the pending write of `stable`."""
        persist: Sequence[Effect] = ()
        stable = getattr(self.node, "stable", _NOTHING)
        if self._ran and (stable or self.disk.kept or type(stable) is not dict):
            self._ran = False
            persist = self._persist(stable)
        state = self._state
        timers = state.timers
        self.deadline = min(timers.values()) if timers and not self.broken else math.inf
        effects = state.effects
        state.effects = []
        if not self._written:
            return effects  # no write so far, so nothing has to wait
        out, self._answers = [*persist, *self._answers], []
        if self._written == self._durable:
            return out + effects
        for effect in effects:
            if isinstance(effect, Send):
                out.append(Send(effect.to, effect.message, self._written, effect.call))
            elif isinstance(effect, Answer):
                self._held_answers.append((self._written, effect))
            else:
                out.append(effect)
        return out

    def _persist(self, stable: Any) -> list[Effect]:
        """Return the write for the changes to `stable`.

        If they cannot be persisted, drop the messages and replies that depend on them.
        """
        write: dict[Any, Any] = {}
        refusal = None
        try:
            write = self.disk.changes(stable)
        except InvalidConfig as error:
            refusal = error
        if (write and self.broken) or refusal is not None:
            self._state.effects = [effect for effect in self._state.effects if isinstance(effect, Note)]
        if refusal is not None and not self.broken:
            self._fail(_storage_error(f"{type(refusal).__name__}: {refusal}"))
        if self.broken or not write:
            return []
        self._written += 1
        return [Persist(self._written, write)]

    def on_crash(self) -> None:
        """Call the node's `on_crash`, if it has one, and discard its suspended callbacks."""
        hook = getattr(self.node, "on_crash", None)
        try:
            if hook is not None:
                self._guard.call(hook, ())
        finally:
            self.drop_waiting()

    def drop_waiting(self) -> None:
        """Discard the suspended callbacks of a machine that will handle no more events."""
        tasks, self._tasks = self._tasks, None
        if tasks is not None:
            tasks.drop()

    # --- dispatch ---------------------------------------------------------------------------------

    def due_names(self, now: float) -> str:
        """Return the names of the timers that are due, for the trace."""
        return ", ".join(str(name) for _, name in self.due(now))

    def due(self, now: float) -> list[tuple[float, str]]:
        """Return `(due time, name)` for each timer that has expired, in firing order."""
        return sorted(
            ((at, name) for name, at in self.timers.items() if at <= now),
            key=lambda each: (each[0], str(each[1])),
        )

    def _fire_due_timers(self, now: float) -> None:
        timers = self._state.timers
        for at, name in self.due(now):
            # The callback of an earlier timer may have reset or cancelled this one.
            if timers.get(name) == at and not self.broken:
                del timers[name]
                self.fire(name, now)

    def fire(self, name: str, now: float) -> None:
        """Handle one timer, which the caller has already removed from `timers`."""
        self.ctx.now = self._state.now = now
        if self._tasks is not None and name in self._tasks.timers:
            self._resume(self._tasks, self._tasks.fire, name)
        else:
            self._call("on_timer", self._named_handler("on_timer", f"timer {name!r}"), name)

    def _receive_call_or_reply(self, source: NodeId, message: Any, call: int) -> None:
        if call > 0:
            self._state.source, self.ctx.request = source, (source, call)
            self._call("on_message", self._handler(message), message, source)
            self.ctx.request = None
        elif self._tasks is not None:
            self._resume(self._tasks, self._tasks.receive, -call, message)

    def _resume(self, tasks: Tasks, run: Callable[..., None], *args: Any) -> None:
        """Call a method of `tasks` that runs coroutines, and report an error for the callback that raised it."""
        self._ran = True
        try:
            run(*args)
            self._check_awaited()
        except (Exception, SystemExit) as error:
            self._handle_error(*tasks.invocation[:3], error)

    def _finish(self, name: str, handler: Callable[..., Any], args: tuple[Any, ...], result: Any) -> None:
        """Run the coroutine that a callback has returned, if it has."""
        if isinstance(result, Coroutine):
            invocation = Invocation(name, handler, args, self._state.source, self.ctx.request)
            tasks = self._tasks = self._tasks or Tasks(self.ctx, self._guard, invocation)
            self._resume(tasks, tasks.start, result, invocation)
        elif isinstance(result, Generator | AsyncGenerator):
            raise TypeError(
                f"{handler.__name__} did not run: a callback cannot yield; to wait, make it async def and await "
                "ctx.call or ctx.sleep"
            )
        else:
            self._check_awaited()

    def _check_awaited(self) -> None:
        for wait, line in self._state.unawaited.items():
            raise TypeError(wait.advice).with_traceback(line)

    def _handler(self, message: Any) -> Callable[..., Any]:
        """Return the handler for the message's type, or else `on_message`."""
        kind, node = _type_of(message), self.node
        handler: Callable[..., Any] | None = getattr(node, f"on_{kind}", None) if kind else None
        if handler is None:
            handler = getattr(node, "on_message", None)
        # A tuple need not begin with its type, so `on_message` comes first.
        if handler is None and (tag := _tag_of(message)):
            kind, handler = tag, getattr(node, f"on_{tag}", None)
        return self._named_handler("on_message", "a message", kind) if handler is None else handler

    def _named_handler(self, name: str, what: str, kind: str = "") -> Callable[..., Any]:
        handler: Callable[..., Any] | None = getattr(self.node, name, None)
        if handler is not None:
            return handler
        written = {each.lower(): each for each in dir(self.node) if each.lower().startswith("on_")}
        near = difflib.get_close_matches((f"on_{kind}" if kind else name).lower(), written, 1, 0.75)
        hint = f" (there is {written[near[0]]})" if near else ""
        other = f", or on_{kind} for messages of type {kind!r}" if kind else ""

        def missing(*_: Any) -> None:
            raise NotImplementedError(
                f"{type(self.node).__name__} got {what} and has no handler for it{hint}; define {name}{other}"
            )

        return missing

    def _call(self, name: str, handler: Callable[..., Any], *args: Any) -> None:
        """Call a handler of the node; `name` is the kind of callback, for error reports."""
        self._ran = True
        try:
            result = self._guard.call(handler, (*args, self.ctx))
            if result is not None or self._state.unawaited:
                self._finish(name, handler, args, result)
        except (Exception, SystemExit) as error:
            self._handle_error(name, handler, args, error)

    def _handle_error(
        self, name: str, handler: Callable[..., Any], args: tuple[Any, ...], error: BaseException
    ) -> None:
        form = signature(name, getattr(handler, "__name__", name))
        self._state.unawaited.clear()
        if isinstance(error, CallbackStopped):
            # How far the callback got depends on the speed of the computer. Discard all that it did, so that
            # the run stays deterministic.
            self.node = _Placeholder()
            self._state.effects, self._state.timers = [], {}
        self._fail(report_error(error, _when(name, args), handler, form))

    def _fail(self, report: ErrorReport) -> None:
        """Record an error, which makes the host crash the node."""
        self.broken = True
        self._state.effects.append(Note("error", report))


def _context(
    make: Callable[..., Context],
    node_id: NodeId,
    peers: Sequence[NodeId],
    seed: int | str | random.Random,
    incarnation: int,
    now: float,
) -> Context:
    rng = seed if isinstance(seed, random.Random) else random.Random(f"{seed}/{node_id}/{incarnation}")
    return make(node_id, tuple(peer for peer in peers if peer != node_id), rng, now)


def creation_advice(make: Callable[..., Any]) -> str:
    """Return what to write in place of a class whose constructor needs arguments."""
    return f"lambda: {getattr(make, '__name__', 'Node')}(...) instead, because nodes are created without arguments"


def signature(callback: str, name: str = "") -> str:
    """Return how a callback is declared, under its own name or another.

    Examples
    --------
    >>> signature("on_timer"), signature("on_message", "on_PING")
    ('on_timer(self, name, ctx)', 'on_PING(self, msg, source, ctx)')
    """
    return f"{name or callback}({', '.join(['self', *SIGNATURES[callback]])})"


def _type_of(message: Any) -> str:
    """Return the message type that selects a handler, or "" if there is none."""
    if type(message) is dict:
        kind = message.get("type")
        if type(kind) is str:
            return "" if kind in _RESERVED else kind
    elif isinstance(message, dict):
        kind = message.get("type")
    else:
        kind = getattr(message, "type", None)
        if kind is None and not isinstance(message, _PLAIN):
            kind = type(message).__name__
    if isinstance(kind, Enum):
        kind = word_of(kind)
    return kind if isinstance(kind, str) and kind not in _RESERVED else ""


def _tag_of(message: Any) -> str:
    """Return the word that a message such as `("DATA", m)` begins with, or ""."""
    first = message[0] if type(message) in (tuple, list) and message else None
    return first if isinstance(first, str) and first.isidentifier() and first not in _RESERVED else ""


def _when(name: str, args: tuple[Any, ...]) -> str:
    """Describe the event that a callback was handling."""
    if name == "on_message":
        kind = _type_of(args[0])
        return f"on {repr(kind) if kind else short_repr(args[0])} from {args[1]}"
    if name == "on_timer":
        return f"on timer {args[0]!r}"
    if name == "on_local":
        return f"on {short_repr(args[0])} from its user"
    return "at its start" if name == "on_start" else "at its recovery"


def _storage_error(error: str) -> ErrorReport:
    return {"error": error, "traceback": "", "doing": "when self.stable was written"}


def callbacks(
    make: Callable[[], Any],
    peers: Sequence[NodeId],
    seed: int | str | random.Random = 0,
    guard: Guard = _NO_GUARD,
    context: Callable[..., Context] = Context,
    build: Build = CallbackMachine,
) -> Callable[..., CallbackMachine]:
    """Return a machine factory for the host, which creates a new node object at every start and restart.

    Parameters
    ----------
    make : callable
        The node's class, or a function without arguments that returns a node.
    peers : sequence of str
        The names of the nodes that it can reach.
    seed : int, str or random.Random
        The seed of `ctx.random`, or the generator itself.
    guard : Guard
        Calls `make` and the callbacks, and may interrupt one that does not return.
    context : callable
        Creates `ctx` from the arguments of `Context`.
    build : callable
        Creates the machine from the arguments of `CallbackMachine`.

    Examples
    --------
    >>> factory = callbacks(dict, ["a", "b"])
    >>> factory("a", None, 1, 0.0).ctx.peers
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: {} cannot be a node; ...
    """

    def factory(
        node_id: NodeId,
        stored: Mapping[Any, Any] | None,
        incarnation: int,
        now: float,
        calls: int | None = None,
    ) -> CallbackMachine:
        report = None
        try:
            node = guard.call(make, ())
        except Exception as error:
            node = _Placeholder()
            report = report_error(error, "when it was created", make, creation_advice(make))
        if not hasattr(node, "__dict__") or isinstance(node, type):
            raise InvalidConfig(
                f"{short_repr(node)} cannot be a node; give a class with callbacks, and without slots"
            )
        machine: CallbackMachine
        if remote := remote_of(node):
            ctx = _context(context, node_id, peers, seed, incarnation, now)
            machine = remote.machine(
                make, ctx, stored=stored, incarnation=incarnation, calls=calls, build=build
            )
            return machine
        guard.inspect(type(node))
        machine = CallbackMachine.start(
            node,
            node_id,
            peers,
            seed=seed,
            stored=stored,
            incarnation=incarnation,
            now=now,
            guard=guard,
            context=context,
            calls=calls,
            build=build,
        )
        if report is not None:
            machine._fail(report)
        return machine

    return factory


class _Placeholder:
    """Replaces a node whose constructor raised or whose callback was interrupted."""
