"""Captures a task's output, so that it is stored with the task and does not appear in an unrelated cell.

Only threads that called `begin`, and contexts given to `capturing`, are captured; for all others `sys.stdout` and `sys.stderr` behave as usual.
Tasks that share such a thread are told apart by their contexts.
Proxies replace the two streams while any thread is captured, and are removed afterwards. A proxy refers only
to the stream that it replaced, so it is harmless where it cannot be removed, such as inside the user's
`redirect_stdout`.

The output of a debugger, of code that is being stepped through, and of the program's log handlers goes to the
real stream, where the user can see it.

While the user redirects output (`%%capture`, `redirect_stdout`), threads that were already captured print
there too. Replacing the user's stream from another thread could outlast the redirection.
A task's own `redirect_stdout` leaves the proxy in place, and applies only to that task.
"""

from __future__ import annotations

import contextlib
import logging
import re
import sys
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context, ContextVar
from types import FrameType
from typing import Any, Final, NamedTuple

from agentflow._util.context_variables import setting
from agentflow._util.patching import FOR_TASKS
from agentflow._util.system.forks import free_in_children, in_children
from agentflow.core.control.commands import MAX_WARNINGS, TaskWarning
from agentflow.errors.text_secrets import mask_urls
from agentflow.task_output.output_buffer import BufferPool, OutputBuffer
from agentflow.task_output.stream_proxies import proxy_for
from agentflow.task_output.task_warnings import printed_warning, show_as_is

LIMIT = 64 * 1024
"""The number of characters that are kept of one task's output."""


_is_worker_process = False


def mark_worker_process() -> None:
    """Mark this process as a worker, where the output of log handlers and debuggers is captured too."""
    global _is_worker_process
    _is_worker_process = True


def is_worker_process() -> bool:
    """Return whether `mark_worker_process` was called."""
    return _is_worker_process


class Capture:
    """One thread's output since the last `take`. Only the beginning and the end of a long output are kept.

    Parameters
    ----------
    limit : int
        The number of characters to keep.
    is_remote : bool
        Whether this is a worker process, where no user could see the output or use a debugger. Always true
        after `mark_worker_process`.

    Attributes
    ----------
    attempt : int
        The attempt for which the output is also published; see `publish`. 0 if there is none.
    buffer : OutputBuffer or None
        Where it is published, once that is open.
    warnings : tuple
        The distinct warnings in the output.

    Examples
    --------
    >>> capture = Capture(limit=10)
    >>> _ = capture.write("01234"), capture.write("x" * 100), capture.write("56789")
    >>> print(capture.take())
    01234
    ... 100 characters left out ...
    56789
    >>> capture.take()
    ''
    """

    __slots__ = (
        "_head",
        "_pool",
        "_room",
        "_tail",
        "_tail_size",
        "attempt",
        "buffer",
        "is_remote",
        "limit",
        "size",
        "warnings",
    )

    def __init__(self, limit: int = LIMIT, *, is_remote: bool = False) -> None:
        self.limit = limit
        self.is_remote = is_remote or _is_worker_process
        self.attempt = 0
        self._pool: BufferPool | None = None
        self.buffer: OutputBuffer | None = None
        self._reset()

    def _reset(self) -> None:
        self.size = 0
        self.warnings: tuple[TaskWarning, ...] = ()
        self._head: list[str] = []
        self._room = self.limit - self.limit // 2
        self._tail: deque[str] = deque()
        self._tail_size = 0

    def publish(self, attempt: int, pool: BufferPool | None) -> None:
        """Copy the output from here on to a buffer of this attempt, which is opened on first use."""
        self.attempt, self._pool = attempt, pool
        if self.buffer is not None:
            self.buffer.close()
            self.buffer = None

    def buffer_of(self, attempt: int) -> OutputBuffer | None:
        """Return an attempt's buffer, or None if the capture is not publishing for it."""
        if attempt != self.attempt or self._pool is None:
            return None
        if self.buffer is None:
            self.buffer = self._pool.open(attempt)
            if self.size:  # printed while the call was unpickled
                self.buffer.write(self._text())
        return self.buffer

    def write(self, text: str) -> int:
        """Append text, like a file's `write`, and mask the secrets in its URLs."""
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        given_length = len(text)
        # Tasks print the errors that they catch. They also print data, so a name such as `token` is not enough.
        text = mask_urls(text)
        if self.attempt and (buffer := self.buffer or self.buffer_of(self.attempt)) is not None:
            buffer.write(text)
        length = len(text)
        self.size += length
        if self._room:
            self._head.append(text[: self._room])
            text = text[self._room :]
            self._room = max(0, self._room - length)
        if text:
            self._tail.append(text)
            self._tail_size += len(text)
            while self._tail_size - len(self._tail[0]) >= self.limit // 2:
                self._tail_size -= len(self._tail.popleft())
        return given_length

    def add_warning(self, warning: TaskWarning) -> None:
        """Record that a warning is part of the output."""
        if len(self.warnings) < MAX_WARNINGS and warning not in self.warnings:
            self.warnings += (warning,)

    def warn(self, warning: TaskWarning) -> None:
        """Add a warning of ours to the output. It is then shown once for all calls, whatever their filters are."""
        _, category = warning.classes[0]
        self.write(f"{warning.file}:{warning.line}: {category}: {warning.text}\n")
        self.add_warning(warning)

    def take(self) -> str:
        """Return the captured text, clear it, and stop publishing."""
        text = self._text()
        self._reset()
        self.publish(0, None)
        return text

    def _text(self) -> str:
        head, tail = "".join(self._head), "".join(self._tail)
        if self.size <= self.limit:
            return head + tail
        return join_parts(head, self.size - self.limit, tail[len(tail) - self.limit // 2 :])


def join_parts(head: str, left_out: int, tail: str) -> str:
    """Join the beginning and the end of an output, with a line that counts the characters between them."""
    return f"{head}\n... {left_out:,} characters left out ...\n{tail}" if left_out else head + tail


_LEFT_OUT: Final = re.compile(r"\n\.\.\. (\d[\d,]{0,24}) characters left out \.\.\.\n")


def split_parts(text: str) -> tuple[str, int, str]:
    """Undo `join_parts`.

    Examples
    --------
    >>> split_parts(join_parts("ab", 1200, "yz")), split_parts("whole")
    (('ab', 1200, 'yz'), ('whole', 0, ''))
    """
    found = _LEFT_OUT.search(text)
    if found is None:
        return text, 0, ""
    return text[: found.start()], int(found[1].replace(",", "")), text[found.end() :]


def unseen(text: str, shown: int, *, is_final: bool) -> tuple[str, int]:
    r"""Return the lines of an output that follow its first `shown` characters, and the new position.

    Positions count the characters that were left out too. An unfinished line is held back, since a carriage
    return may still replace it, unless `is_final`.

    Examples
    --------
    >>> unseen("one\ntwo\nthr", 4, is_final=False), unseen("one\ntwo\nthr", 8, is_final=True)
    (('two\n', 8), ('thr', 11))
    """
    head, left_out, tail = split_parts(text)
    tail_at = len(head) + left_out
    if not is_final and left_out:
        tail = tail[: tail.rfind("\n") + 1]
    elif not is_final:
        head = head[: head.rfind("\n") + 1]
        tail_at = len(head)
    missed = max(0, tail_at - max(shown, len(head)))
    new = join_parts(head[shown:], missed, tail[max(0, shown - tail_at) :])
    return new.removeprefix("\n") if missed and not head[shown:] else new, max(shown, tail_at + len(tail))


def render_carriage_returns(text: str) -> str:
    r"""Return text as a terminal would finally show it, after carriage returns have overwritten lines.

    Examples
    --------
    >>> render_carriage_returns("10%\r 50%\r100%\ndone\r\n")
    '100%\ndone\n'
    """
    if "\r" not in text:
        return text
    lines = (line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n"))
    return "\n".join(lines)


class SharedCapture(Capture):
    """A thread-safe capture."""

    __slots__ = ("_lock",)

    def __init__(self, limit: int = LIMIT, *, is_remote: bool = False) -> None:
        super().__init__(limit, is_remote=is_remote)
        self._lock = threading.RLock()

    def buffer_of(self, attempt: int) -> OutputBuffer | None:
        """Return an attempt's buffer, or None if the capture is not publishing for it."""
        with self._lock:
            return super().buffer_of(attempt)

    def write(self, text: str) -> int:
        """Append text, like a file's `write`."""
        with self._lock:
            return super().write(text)

    def take(self) -> str:
        """Return the captured text, clear it, and stop publishing."""
        with self._lock:
            return super().take()


class _Captures(threading.local):
    """The current thread's capture. The class attribute holds a `SharedCapture` for threads that have none."""

    capture: Capture | None = None


_local = _Captures()
_in_context: ContextVar[list[Capture] | None] = ContextVar("agentflow_capture", default=None)
"""The capture of a task that shares its thread with others."""
_lock = free_in_children(threading.Lock())
_captures = 0


_OURS = frozenset({"write", "writelines", "flush"})
"""The methods that a proxy implements itself. It delegates all other attributes to its stream."""


class _StreamProxy:
    """A proxy for a standard stream that diverts the output of captured threads.

    It also passes as an instance of the stream's class, as in `isinstance(sys.stdout, OutStream)`.
    """

    _stream: Any

    def __init__(self, stream: Any) -> None:
        object.__setattr__(self, "_stream", stream)

    def write(self, text: str) -> Any:
        capture = current()
        if capture is not None and (capture.is_remote or not _is_for_user()):
            if (own := _redirection_of(self)) is not None:
                return own.call("write", text)
            length = capture.write(text)
            # `print` writes its newline separately, so most output is spared the look at the stack.
            if length > 1 and text[-1] == "\n" and (warning := printed_warning()) is not None:
                capture.add_warning(warning)
            return length
        return len(text) if self._stream is None else self._stream.write(text)

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        capture = current()
        if (own := _redirection_of(self)) is not None:
            own.call("flush")
        elif self._stream is not None and (capture is None or (not capture.is_remote and _is_for_user())):
            self._stream.flush()

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return _StreamProxy if self._stream is None else self._stream.__class__

    def __getattr__(self, name: str) -> Any:
        if (own := _redirection_of(self)) is None:
            return getattr(self._stream, name)
        with own.suspended():
            return getattr(own.target, name)

    def __setattr__(self, name: str, value: Any) -> None:
        # During a cell, IPython replaces `write` by a wrapper around the previous one. If the wrapper were
        # set on the stream, it would call itself through this proxy.
        if name in _OURS:
            object.__setattr__(self, name, value)
        else:
            setattr(self._stream, name, value)

    def __delattr__(self, name: str) -> None:
        if name in _OURS:
            object.__delattr__(self, name)
        else:
            delattr(self._stream, name)

    def __repr__(self) -> str:
        return repr(self._stream)


class _Redirection(NamedTuple):
    """A block of `redirect_stdout` or `redirect_stderr` in a task, inside the block `outer`."""

    block: object
    proxy: _StreamProxy
    target: Any
    outer: _Redirection | None

    def suspended(self) -> AbstractContextManager[None]:
        """Restore the streams that the block found, since its target may pass its text on to them."""
        return setting(_redirection, self.outer)

    def call(self, method: str, *args: Any) -> Any:
        """Call a method of the target. As for `print`, None discards the output."""
        with self.suspended():
            return None if self.target is None else getattr(self.target, method)(*args)


_redirection: ContextVar[_Redirection | None] = ContextVar("agentflow_redirection", default=None)


def _redirection_of(proxy: _StreamProxy) -> _Redirection | None:
    found = _redirection.get()
    while found is not None and found.proxy is not proxy:
        found = found.outer
    return found


def follow_redirections() -> None:
    """Make `redirect_stdout` and `redirect_stderr` in a task apply only to that task."""
    FOR_TASKS.once(follow_redirections, _patch_redirections)


def _patch_redirections() -> None:
    FOR_TASKS.wrap(contextlib._RedirectStream, "__enter__", _enter_redirection)
    FOR_TASKS.wrap(contextlib._RedirectStream, "__exit__", _exit_redirection)


def _enter_redirection(original: Any, block: Any) -> Any:
    stream = getattr(sys, block._stream)
    has_own_process = _Captures.capture is not None
    if current() is None or has_own_process or type(stream) is not _StreamProxy:
        return original(block)
    _redirection.set(_Redirection(block, stream, block._new_target, _redirection.get()))
    return block._new_target


def _exit_redirection(original: Any, block: Any, *error: Any) -> None:
    found = _redirection.get()
    while found is not None and found.block is not block:
        found = found.outer
    if found is not None:
        _redirection.set(found.outer)
    # Without old targets it began in a task, and a generator or an outer block has outlived it.
    elif block._old_targets:
        original(block, *error)


_WRITER_MODULES: Final = {"logging": False, "pdb": True, "bdb": True, "agentflow.executors.base": False}
"""Modules whose frames identify the writer, and whether its output must reach the user.

The last one calls the task.
"""


def _is_for_user() -> bool:
    """Return whether the writer is a debugger, code that is being stepped through, or a log handler of the program."""
    tracer = getattr(sys.gettrace(), "__self__", None)
    if tracer is not None and isinstance(tracer, getattr(sys.modules.get("bdb"), "Bdb", ())):
        return True
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if module in _WRITER_MODULES:
            # The last-resort handler prints on the task's behalf, so its output is captured.
            is_handler = module == "logging" and frame.f_locals.get("self") is not logging.lastResort
            return is_handler or _WRITER_MODULES[module]
        frame = frame.f_back
    return False


def begin(capture: Capture) -> None:
    """Capture this thread's output until it calls `end`.

    A `SharedCapture` also receives the output of other threads that have no capture.
    """
    _hold_proxies()
    _local.capture = capture
    if isinstance(capture, SharedCapture):
        _Captures.capture = capture


def in_context() -> AbstractContextManager[Capture | None]:
    """Give the current context a capture of its own for a block, if this thread is captured."""
    like = _local.capture
    return kept_in_context(like and SharedCapture(like.limit, is_remote=like.is_remote))


@contextmanager
def kept_in_context(capture: Capture | None) -> Iterator[Capture | None]:
    """Make a capture that of the current context for a block, on whichever thread the context is used."""
    own, before = [] if capture is None else [capture], _in_context.get()
    _in_context.set(own)
    try:
        yield capture
    finally:
        _in_context.set(before)
        own.clear()  # copies of the context may live on, in callbacks of other event loops


@contextmanager
def capturing(context: Context, capture: SharedCapture) -> Iterator[None]:
    """Capture for a block the output of all code that runs in a context, on threads that are not captured otherwise too."""
    own: list[Capture] = [capture]
    context.run(_in_context.set, own)
    _hold_proxies()
    try:
        yield
    finally:
        own.clear()
        _release_proxies()


def current() -> Capture | None:
    """Return the capture of this context or else of this thread, or None."""
    own = _in_context.get()
    return own[0] if own else _local.capture


def show_in_task(warning: TaskWarning) -> None:
    """Issue a warning of ours from within a call."""
    if (capture := current()) is not None:
        capture.warn(warning)
    else:  # the user's own runner keeps no output
        show_as_is(warning)


def end() -> None:
    """Stop capturing this thread."""
    if _local.capture is not None:
        _local.capture.publish(0, None)
    if isinstance(_local.capture, SharedCapture):
        _Captures.capture = None
    _local.capture = None
    _release_proxies()


def _hold_proxies() -> None:
    global _captures
    with _lock:
        _captures += 1
        _install_proxies()


def _release_proxies() -> None:
    global _captures
    with _lock:
        _captures -= 1
        if not _captures:
            _remove_proxies()


def _reset_after_fork() -> None:
    """Stop capturing in a child that a task forked, since its copy of the capture is never read."""
    global _captures
    _local.capture = _Captures.capture = None
    _in_context.set(None)
    _captures = 0
    _remove_proxies()


in_children(_reset_after_fork)


def _install_proxies() -> None:
    # Check `type`, because a proxy's `__class__` is that of its stream. If the user has replaced our proxy in
    # the meantime, the new stream gets a proxy too.
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if type(stream) is not _StreamProxy:
            setattr(sys, name, proxy_for(stream, _StreamProxy))


def _remove_proxies() -> None:
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if type(stream) is _StreamProxy:
            setattr(sys, name, stream._stream)
