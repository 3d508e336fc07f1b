"""Undoes what the tasks of one run have changed in a worker's process, before it runs those of another.

The state is compared with a record, so it does not matter how a task has changed it. What happens only once in a process
cannot be undone, because later tasks rely on it: the changes of an import, an initializer or a `once_per_process` function
go into the record, unless their run takes them back.

Invariant: nothing is undone while a call is running. Runs that overlap on the threads of one process share their changes.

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
    """The state in which a worker's process begins each run.

    The thread that starts calls owns it. Any thread may be in `keeping`, and changes each entry in one operation.
    """

    def __init__(self, parts: Iterable[Part]) -> None:
        self._records: dict[Part, dict[str, Any]] = {part: {} for part in parts}
        self._replaced: dict[tuple[Part, str], Any] = {}
        """The recorded values that `keeping` has replaced since the state was last restored."""
        self._run: str | None = None
        """The only run that has had calls since then, if there is one."""
        self._has_begun = False

    def add(self, parts: Iterable[Part]) -> None:
        """Follow further parts, none of which is removable."""
        self._records = {**self._records, **{part: {} for part in parts}}

    def begin(self) -> None:
        """Record the state of this process, which runs the tasks of other processes."""
        self._records = {part: dict(values) for part, values in self._read().items()}
        self._has_begun = True
        ImportWatch(self.keeping).install()

    def enter_run(self, run: str | None, is_idle: Callable[[], bool] = lambda: True) -> None:
        """Undo the changes of other runs before calls of this one start, unless a call is running. None equals no run."""
        if run is not None and run == self._run:
            return
        if is_idle():
            self._restore()
            self._run = run
        else:
            self._run = None

    @contextlib.contextmanager
    def following_program(self) -> Iterator[None]:
        """Make the program's changes in a block, while no call is running."""
        self._restore()  # a change would go unnoticed if a task had made the same one
        with self.keeping():
            yield
        self._replaced.clear()

    @contextlib.contextmanager
    def keeping(self) -> Iterator[None]:
        """Make the changes of a block last, even if it fails. Those that other threads make meanwhile look the same."""
        before = self._read() if self._has_begun else None
        try:
            with OVERRIDES.yielding():
                yield
        finally:
            if before is not None:
                for part, values in self._read().items():
                    self._keep(part, before.get(part, {}), values)

    def _keep(self, part: Part, before: Values, after: Values) -> None:
        record = self._records[part]
        for name in _differences(before, after):
            if name in record or part.is_removable:
                self._replaced.setdefault((part, name), record.get(name, _MISSING))
            if name in after:
                record[name] = part.merge(record.get(name), before.get(name), after[name])
            elif part.is_removable:
                record.pop(name, None)

    def _restore(self) -> None:
        assert self._has_begun
        replaced = self._replaced
        self._replaced = {}
        for part, values in self._read().items():
            record = self._records[part]
            for name in _differences(record, values):
                value = values.get(name, _MISSING)
                # Such a change was temporary, as that of a `with` block on another thread during an import.
                is_taken_back = (part, name) in replaced and _is_same(replaced[part, name], value)
                is_writable = part.is_removable or (name in record and name in values)
                if is_writable and not is_taken_back:
                    part.write(name, record.get(name))
                elif name in values:
                    record[name] = value
                elif part.is_removable:
                    record.pop(name, None)

    def _read(self) -> dict[Part, Values]:
        # An empty context hides a task's own settings, and keeps the cache from taking these reads for the task's.
        context = Context()
        return {part: context.run(part.read) for part in self._records}


_PLAIN_TYPES: Final = frozenset([str, int, float, bool, tuple, TimeZone])
_MISSING: Final = object()


def _differences(before: Values, after: Values) -> list[str]:
    """Return the names whose values differ."""
    # Most of the hundreds of values are the same object, which is not worth a call.
    others = [name for name, value in after.items() if value is not before.get(name, _MISSING)]
    names = [name for name in others if not _is_same(before.get(name, _MISSING), after[name])]
    return [*names, *(before.keys() - after.keys())]


def _is_same(old: object, new: object) -> bool:
    """Objects of libraries may hold arrays, so only their identity is compared."""
    return old is new or (type(old) is type(new) and type(old) in _PLAIN_TYPES and old == new)


_last_umask = 0o077
"""The umask at the last read. Any thread replaces it in one assignment."""


def _read_umask() -> Values:
    # It can be read only by setting it. With the last value, that does not affect the files that other threads create.
    global _last_umask
    guess = _last_umask
    mask = os.umask(guess)
    if mask != guess:  # otherwise this could write back the guess of another thread's read
        _last_umask = mask
        os.umask(mask)
    return {"umask": mask}


def _write_folder(_: str, folder: str) -> None:
    if os.path.isdir(folder):  # a loader may have moved into a temporary one, which must not fail other runs
        os.chdir(folder)


def _merge_folders(recorded: str, before: str, after: str) -> str:
    return after or recorded  # a deleted folder has no name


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
        Part(lambda: {"folder": working_folder()}, _write_folder, merge=_merge_folders),
        Part(lambda: {"path": tuple(sys.path)}, _write_path, merge=_merge_paths),
        Part(_read_umask, lambda _, mask: os.umask(mask)),
        Part(read_settings, write_setting),
    ]
)
"""That of this process. It records nothing before `begin`."""


@contextlib.contextmanager
def setting_up() -> Iterator[None]:
    """Mark a block that prepares this process for later tasks: what it allocates is no leak, and what it changes stays."""
    with detector.exempt(), PROCESS_STATE.keeping():
        yield
