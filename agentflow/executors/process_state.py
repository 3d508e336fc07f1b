"""Undoes what the tasks of one run have changed in a worker process, before it runs those of another.

The state is compared with a record, so it does not matter how a task has changed it. What happens only once in a process
cannot be undone, because later tasks rely on it: the changes of an import, an initializer or a `once_per_process` function
go into the record.

The warning filters and log levels are not recorded, since `log_records` applies the program's before each batch.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import Context
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.executors.import_watch import ImportWatch
from agentflow.executors.interpreter_settings import OVERRIDES, TimeZone, read_settings, write_setting
from agentflow.executors.leaks import detector
from agentflow.executors.variables import apply_changes, variables_here, working_folder

Values: TypeAlias = Mapping[str, Any]


class Part(NamedTuple):
    """Some of the state of a process.

    Attributes
    ----------
    read : callable
        Returns its values by name. It runs during imports, so it must not wait for another one.
    write : callable
        Sets the value with a name.
    is_removable : bool
        Whether writing None removes a name. Otherwise a name that is new is recorded with its first value.
    merge : callable
        Takes a recorded value, and that value before and after a lasting change. It returns the value to record.
    """

    read: Callable[[], Values]
    write: Callable[[str, Any], object]
    is_removable: bool = False
    merge: Callable[[Any, Any, Any], Any] = lambda recorded, before, after: after


class ProcessState:
    """The state in which a worker process begins each run.

    The main thread calls `restore` between calls. Any thread may be in `keeping`, and changes each entry in one operation.
    """

    def __init__(self, parts: Iterable[Part]) -> None:
        self._records: dict[Part, dict[str, Any]] = {part: {} for part in parts}
        self._has_begun = False

    def add(self, parts: Iterable[Part]) -> None:
        """Follow further parts, none of which is removable."""
        self._records = {**self._records, **{part: {} for part in parts}}

    def begin(self) -> None:
        """Record the state of this process, which is a worker process."""
        self._records = {part: dict(values) for part, values in self._read().items()}
        self._has_begun = True
        ImportWatch(self.keeping).install()

    def restore(self) -> None:
        """Return to the recorded state."""
        for part, values in self._read().items():
            record = self._records[part]
            for name in _differences(record, values):
                if part.is_removable or (name in record and name in values):
                    part.write(name, record.get(name))
                elif name in values:
                    record[name] = values[name]

    @contextlib.contextmanager
    def keeping(self) -> Iterator[None]:
        """Make the changes of a block last, even if it fails."""
        before = self._read() if self._has_begun else None
        try:
            with OVERRIDES.yielding():
                yield
        finally:
            if before is not None:
                for part, values in self._read().items():
                    self._record(part, before.get(part, {}), values)

    def _record(self, part: Part, before: Values, after: Values) -> None:
        record = self._records[part]
        for name in _differences(before, after):
            if name in after:
                record[name] = part.merge(record.get(name), before.get(name), after[name])
            elif part.is_removable:
                record.pop(name, None)

    def _read(self) -> dict[Part, Values]:
        # An empty context hides a task's own settings, and keeps the cache from taking these reads for the task's.
        context = Context()
        return {part: context.run(part.read) for part in self._records}


_PLAIN_TYPES: Final = frozenset([str, int, float, bool, tuple, TimeZone])
_MISSING: Final = object()


def _differences(before: Values, after: Values) -> list[str]:
    """Return the names whose values differ. Objects of libraries may hold arrays, so only their identity is compared."""
    names = [
        name
        for name, value in after.items()
        if value is not (old := before.get(name, _MISSING))
        and not (type(value) is type(old) and type(value) in _PLAIN_TYPES and value == old)
    ]
    return [*names, *(before.keys() - after.keys())]


_last_umask = 0o077
"""The umask at the last read. Any thread replaces it in one assignment."""


def _read_umask() -> Values:
    # It can be read only by setting it. With the last value, that does not affect the files that other threads create.
    global _last_umask
    mask = os.umask(_last_umask)
    os.umask(mask)
    _last_umask = mask
    return {"umask": mask}


def _write_folder(_: str, folder: str) -> None:
    if os.path.isdir(folder):  # a loader may have moved into a temporary one, which must not fail other runs
        os.chdir(folder)


def _write_path(_: str, path: Iterable[str]) -> None:
    sys.path[:] = path


def _merge_paths(
    recorded: tuple[str, ...], before: tuple[str, ...], after: tuple[str, ...]
) -> tuple[str, ...]:
    """Leave out the changes that came before, as when a task adds a folder and imports a module that adds another."""
    kept = [entry for entry in after if entry in recorded or entry not in before]
    removed_earlier = [entry for entry in recorded if entry not in before and entry not in after]
    return (*kept, *removed_earlier)


PROCESS_STATE: Final = ProcessState(
    [
        Part(variables_here, lambda name, value: apply_changes({name: value}), is_removable=True),
        Part(lambda: {"folder": working_folder()}, _write_folder),
        Part(lambda: {"path": tuple(sys.path)}, _write_path, merge=_merge_paths),
        Part(_read_umask, lambda _, mask: os.umask(mask)),
        Part(read_settings, write_setting),
    ]
)
"""That of this process. It records nothing unless this is a worker process."""


@contextlib.contextmanager
def setting_up() -> Iterator[None]:
    """Mark a block that prepares this process for later tasks: what it allocates is no leak, and what it changes stays."""
    with detector.exempt(), PROCESS_STATE.keeping():
        yield
