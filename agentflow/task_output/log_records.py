"""Forwards the log records and warnings of tasks in other processes to the program's handlers.

"The program" is the process that sent the task. Each record is handled once: by the program if it has a
handler for it, and otherwise in the task's process. A program whose last-resort handler has `writes_rest` set
also receives the unhandled records, to write them to its log without printing them again. Handlers that the
task adds are called in its own process. Levels and warning filters are those that the program had when it
sent the task.

In any process, a record that no handler has printed into the attempt's output is added to that output.
Its secrets are masked there. The program's handlers get the record as it is.
"""

from __future__ import annotations

import copy
import logging
import os
import pickle
import re
import threading
import warnings
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.masked_logs import mask_record
from agentflow._util.patching import BORROWED, FOR_TASKS
from agentflow._util.system.forks import free_in_children, in_children
from agentflow.errors.text_secrets import mask_secrets
from agentflow.serialization.exceptions import pack_exception, unpack_exception
from agentflow.serialization.pickling import dumps, is_picklable
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import module_of, show_filtered

_log = logging.getLogger("agentflow.executors")

MAX_RECORDS: Final = 10_000
"""The maximum number of records that are forwarded for one task. The number of dropped records is logged."""

Sent: TypeAlias = tuple[str, dict[str, Any]]
"""A forwarded log record or warning: the logger's name and the record's fields."""

_PROCESS_TOKEN: Final = os.urandom(8)
"""A random id for this process. The pid distinguishes it from its forks."""


def process_id() -> tuple[int, bytes]:
    """Return an id for this process that is unique across machines."""
    return os.getpid(), _PROCESS_TOKEN


class Settings(NamedTuple):
    """The program's configuration of logging and warnings.

    Attributes
    ----------
    process : tuple
        The id of the program's process.
    levels : dict
        The level and `propagate` flag of each logger, by name; "" is the root.
    disabled : int
        The level passed to `logging.disable`.
    handlers : dict
        The class and file of each logger's handlers, by the logger's name.
    filters : tuple
        The warning filters.
    shows_warnings : bool
        Whether the program overrides `warnings.showwarning`, records warnings, or uses
        `logging.captureWarnings`.
    printed : int
        The level of the last-resort handler, which prints the records that have no other handler.
    writes_rest : bool
        Whether the program also writes such records to its log.
    """

    process: tuple[int, bytes]
    levels: dict[str, tuple[int, bool]]
    disabled: int
    handlers: dict[str, tuple[Any, ...]]
    filters: tuple[tuple[Any, ...], ...]
    shows_warnings: bool
    printed: int
    writes_rest: bool


def settings() -> Settings:
    """Return this process's current configuration of logging and warnings."""
    known = list(logging.root.manager.loggerDict.values())
    loggers = [logging.root, *[each for each in known if isinstance(each, logging.Logger)]]
    return Settings(
        process_id(),
        {_name(each): (each.level, each.propagate) for each in loggers if each.level or not each.propagate},
        logging.root.manager.disable,
        {_name(each): tuple(map(_kind, each.handlers)) for each in loggers if each.handlers},
        tuple(map(_as_text, warnings.filters)),
        warnings.showwarning.__module__ not in ("warnings", "_py_warnings") or _are_recorded(),
        logging.WARNING if logging.lastResort is None else logging.lastResort.level,
        getattr(logging.lastResort, "writes_rest", False),
    )


def _are_recorded() -> bool:
    """Return whether warnings are appended to a list, as by `catch_warnings(record=True)` or `pytest.warns`."""
    show = getattr(warnings, "_showwarnmsg_impl", None)
    return isinstance(getattr(show, "__self__", None), list)


def _name(logger: logging.Logger) -> str:
    return "" if logger is logging.root else logger.name


def _kind(handler: logging.Handler) -> tuple[str, Any]:
    return type(handler).__qualname__, getattr(handler, "baseFilename", None)


def _as_text(each: tuple[Any, ...]) -> tuple[Any, ...]:
    """Convert a warning filter to the arguments of `filterwarnings`."""
    action, message, category, module, line = each

    def pattern(part: Any) -> str:
        return "" if part is None else rf"{re.escape(part)}\Z" if isinstance(part, str) else part.pattern

    return action, pattern(message), category, pattern(module), line


# --- where the task runs ----------------------------------------------------------------------------------


class Relay:
    """Collects a task's log records and warnings in the task's process.

    Parameters
    ----------
    program : Settings
        The configuration of the program that sent the task.
    everywhere : bool
        Whether to collect from all threads of this process, and not only from the current one.
    send : callable, optional
        Sends a record to the program immediately, for `deliver`. Without it, `end` returns all records.
    """

    def __init__(
        self, program: Settings, *, everywhere: bool, send: Callable[[bytes], None] | None = None
    ) -> None:
        self._program = program
        self._is_everywhere = everywhere
        self._send = send
        self._sent: list[Sent] = []
        self._left_out = 0

    def begin(self) -> None:
        """Apply the program's configuration and start collecting."""
        with _applying:
            route_records()
            _apply(self._program)
        _relays.set(self, self._is_everywhere)

    def end(self) -> bytes:
        """Stop collecting, and return the pickled records."""
        _relays.set(None, self._is_everywhere)
        if self._left_out:
            text = f"{self._left_out:,} more records of this task were left out"
            fields = {"name": "agentflow.executors", "levelno": logging.WARNING, "levelname": "WARNING"}
            self._put(("agentflow.executors", {**fields, "msg": text}))
        return dumps(self._sent) if self._sent else b""

    def is_for_program(self, logger: logging.Logger) -> bool:
        """Return whether the program has a handler for this logger's records."""
        return any(_name(each) in self._program.handlers for each in _upwards(logger))

    def writes_rest(self, logger: logging.Logger) -> bool:
        """Return whether this logger has no handler here, and the program wants such records for its log."""
        return self._program.writes_rest and not logger.hasHandlers()

    def take(self, record: logging.LogRecord) -> None:
        """Collect a record."""
        if len(self._sent) < MAX_RECORDS:
            self._put((record.name, _fields(record)))
        else:
            self._left_out += 1

    def _put(self, sent: Sent) -> None:
        if self._send is None:
            self._sent.append(sent)
        else:
            self._send(dumps([sent]))

    def call_others(self, logger: logging.Logger, record: logging.LogRecord) -> None:
        """Call this process's handlers that the program does not have, since the task may have added them."""
        for each in _upwards(logger):
            known = self._program.handlers.get(_name(each), ())
            for handler in each.handlers:
                if record.levelno >= handler.level and _kind(handler) not in known:
                    handler.handle(record)

    def take_warning(self, *warning: Any) -> bool:
        """Collect a warning if the program handles warnings itself, and return whether it does."""
        if self._program.shows_warnings:
            self._put(("", {"warning": (*warning, module_of(warning[2]))}))
        return self._program.shows_warnings


def _upwards(logger: logging.Logger | None) -> Iterable[logging.Logger]:
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    """Return a record's fields with the message formatted, since its arguments may be mutable or unpicklable."""
    fields = {**record.__dict__, "msg": record.getMessage(), "args": None}
    error = record.exc_info[1] if record.exc_info else None
    fields["exc_info"] = None if error is None else pack_exception(error)
    if error is not None:  # as in the task's output; the program may not have the same source lines
        fields[_IN_OUTPUT] = _text_of(copy.copy(record))
    for name in record.__dict__.keys() - _PLAIN:
        if not is_picklable(fields[name]):
            fields[name] = repr(fields[name])
    return fields


_IN_OUTPUT: Final = "_agentflow_text"

_PLAIN: Final = frozenset(logging.makeLogRecord({}).__dict__)
"""Fields that every record has."""


class _Relays(threading.local):
    """The relay of each thread, and the one for all threads."""

    local: Relay | None = None
    shared: Relay | None = None

    @property
    def relay(self) -> Relay | None:
        return self.local or _Relays.shared or _in_context.get()

    def set(self, relay: Relay | None, everywhere: bool) -> None:
        if everywhere:
            _Relays.shared = relay
        else:
            self.local = relay


_relays = _Relays()
_in_context: ContextVar[Relay | None] = ContextVar("agentflow_relay", default=None)


def keep_relay_in_context() -> None:
    """Use this thread's relay on whichever thread the current context is used."""
    _in_context.set(_relays.local)


def _reset_after_fork() -> None:
    """Stop collecting in a child that a task forked, since its records would never be read."""
    _relays.set(None, True)
    _relays.set(None, False)
    _in_context.set(None)


in_children(_reset_after_fork)


def route_records() -> None:
    """Pass the records of tasks to their relay and their output. All other records are handled as usual."""
    FOR_TASKS.once(route_records, FOR_TASKS.wrap, logging.Logger, "callHandlers", _call_handlers)


def _call_handlers(handle_here: Any, logger: logging.Logger, record: logging.LogRecord) -> None:
    capture, relay = captured_output.current(), _relays.relay
    size = 0 if capture is None else capture.size
    if relay is None or not relay.is_for_program(logger):
        if capture is not None and not logger.hasHandlers():  # the last resort prints it into the output
            mask_record(record)
        handle_here(logger, record)
        if relay is not None and relay.writes_rest(logger):
            relay.take(record)
    else:
        relay.take(record)
        relay.call_others(logger, record)
    is_ours = logger.name.partition(".")[0] == "agentflow"
    if capture is not None and capture.attempt and capture.size == size and not is_ours:
        _remember(text := _text_of(record))
        capture.write(text)


_FORMATTER: Final = logging.Formatter(logging.BASIC_FORMAT)


_RECORD: Final = re.compile(r"(?m)^(?:DEBUG|INFO|WARNING|ERROR|CRITICAL|Level \d+):([^:\n]+):.*\n")

_long_records: Final[deque[str]] = deque(maxlen=256)
"""The latest records of several lines, whose ends cannot be recognized in an output. Any thread appends."""


def without_handled_records(output: str) -> str:
    """Remove from a task's output the records that this program's handlers have shown or stored."""

    def unless_handled(found: re.Match[str]) -> str:
        logger = logging.root if found[1] == "root" else logging.root.manager.loggerDict.get(found[1])
        return "" if isinstance(logger, logging.Logger) and logger.hasHandlers() else found[0]

    if _RECORD.search(output) is None:
        return output
    for each in _long_records.copy():
        output = output.replace(each, "")
    return _RECORD.sub(unless_handled, output)


def _text_of(record: logging.LogRecord) -> str:
    try:
        line = _FORMATTER.format(record)
    except Exception as error:  # as in `logging`, a wrong format string must not fail the caller
        line = f"{record.levelname}:{record.name}: cannot be formatted ({type(error).__name__})"
    return mask_secrets(line) + "\n"


def _remember(text: str) -> None:
    if text.count("\n") > 1:
        _long_records.append(text)


class _ShowWarning(NamedTuple):
    """Replaces `warnings.showwarning`. The warnings of other people's threads go to the function that was there."""

    replaced: Callable[..., None]

    def __call__(self, *warning: Any, **more: Any) -> None:
        if (relay := _relays.relay) is None:
            self.replaced(*warning, **more)
        elif not relay.take_warning(*warning[:4]):
            # Python's own prints it into the task's output. An engine's may write to its log instead.
            getattr(warnings, "_showwarning_orig", self.replaced)(*warning, **more)


_applying: Final = free_in_children(threading.Lock())
_configured: Final[set[str]] = set()
"""The names of the loggers that the previous task's program had configured. `_applying` guards it."""


def _apply(program: Settings) -> None:
    """Apply the program's levels and warning filters."""
    levels = dict.fromkeys(_configured, (logging.NOTSET, True)) | program.levels
    _configured.clear()
    _configured.update(program.levels)
    for name, (level, propagates) in levels.items():
        logger = logging.getLogger(name or None)
        BORROWED.undo_later(logger, _set_level, logger, logger.level)
        _set_level(logger, level)
        BORROWED.set_attribute(logger, "propagate", propagates)
    BORROWED.undo_later(logging.disable, logging.disable, logging.root.manager.disable)
    logging.disable(program.disabled)
    if logging.lastResort is not None:
        BORROWED.set_attribute(logging.lastResort, "level", program.printed)
    BORROWED.undo_later(warnings, _restore_filters, list(warnings.filters))
    if program.filters != tuple(map(_as_text, warnings.filters)):
        warnings.resetwarnings()
        for action, message, category, module, line in reversed(program.filters):
            warnings.filterwarnings(action, message, category, module, line)
    if not isinstance(warnings.showwarning, _ShowWarning):
        BORROWED.set_attribute(warnings, "showwarning", _ShowWarning(warnings.showwarning))


def _set_level(logger: logging.Logger, level: int) -> None:
    if logger.level != level:  # `setLevel` visits every logger of the process
        logger.setLevel(level)


def _restore_filters(filters: list[Any]) -> None:
    warnings.resetwarnings()
    warnings.filters.extend(filters)  # type: ignore[attr-defined]


# --- in the program ---------------------------------------------------------------------------------------


_registries: Final[dict[str, dict[Any, Any]]] = {}
"""The warnings that were shown, by file. Each process, and each copy of a function there, has its own record."""


def deliver(sent: bytes) -> None:
    """Pass a task's records to the program's handlers."""
    for name, fields in pickle.loads(sent) if sent else ():
        _handle(name, fields)


def _handle(name: str, fields: dict[str, Any]) -> None:
    """Handle one record. A failing filter or `showwarning` must not fail the task."""
    try:
        if "warning" in fields:
            message, category, file, line, module = fields["warning"]
            show_filtered(message, category, file, line, module, _registries.setdefault(file, {}))
            return
        if fields.get("exc_info") is not None:
            error = unpack_exception(fields["exc_info"])
            fields["exc_info"] = type(error), error, error.__traceback__
        in_output = fields.pop(_IN_OUTPUT, "")
        record = logging.makeLogRecord(fields)
        _remember(in_output or _text_of(record))
        logging.getLogger(name).handle(record)
    except Exception:
        _log.exception("a log record of a task in another process could not be handled")
