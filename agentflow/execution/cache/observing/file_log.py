"""Collects the files and the environment variables that one call uses.

Invariant: an input is described as it was before the call first used it, and an output as the call left it. What a call
reads of its own output is no input.
"""

from __future__ import annotations

import glob
import itertools
import math
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from agentflow.execution.cache.observing.memo_files import LOADS, files_of_memo
from agentflow.execution.file_facts.facts import (
    ABSENT,
    CONTENTS,
    DATABASE,
    EXISTENCE,
    FILE,
    FOLDER,
    METADATA,
    VARIABLE,
    Aspect,
    Fact,
    current_fact,
    display_path,
    facts_to_store,
    files_of,
    holds,
    is_unchanged,
    state_of,
    subject_of,
)
from agentflow.execution.file_facts.folder_watch import WATCH, Window
from agentflow.execution.file_facts.paths import is_data, is_within, local_path

_IS_POSIX: Final = os.name == "posix"
_DATABASES: Final = (".db", ".db3", ".duckdb", ".gpkg", ".mbtiles", ".sqlite", ".sqlite3", "-wal", ".wal")
_BY_ANYONE: Final = "by this call or by another"
_NEVER_REVIEWED: Final = frozenset({EXISTENCE, Aspect.NAMES, Aspect.MATCHES})


class FileLog:
    """The inputs and outputs of a call, by absolute path. The call's threads only add to it, without a lock.

    Attributes
    ----------
    logs : set of str
        The files that it appends to, which count for nothing.
    is_relative : bool
        Whether a path may depend on the working directory.
    rereads : dict
        How often the contents of a file were read after the first time.
    """

    def __init__(self) -> None:
        self.logs: set[str] = set()
        self.is_relative = False
        self.rereads: dict[str, int] = {}
        self._inputs: dict[tuple[Aspect, str], Fact] = {}
        self._outputs: set[str] = set()
        self._folders: set[str] = set()
        self._tested: set[str] = set()
        self._shared: set[str] = set()
        """The outputs that may be those of another call."""
        self._named: dict[str, bytes] = {}
        self._made_by_memos: set[str] = set()
        self._deferred: set[tuple[str, Aspect, str]] = set()
        """The facts in `files_of_memo` that it has set to None."""

    def path_of(self, source: Any) -> str:
        """Return the absolute path in an argument, or "" if it names none of the user's files."""
        name = local_path(source)
        if not name:
            return ""
        joined = name
        is_absolute = name[0] == "/" if _IS_POSIX else os.path.isabs(name)
        if not is_absolute:
            self.is_relative = True
            joined = os.path.join(os.fsdecode(os.getcwdb()), name)  # unlike `os.getcwd`, it has no hook
        # ".." may follow a symbolic link, and so not lead back. The working directory has no links.
        climbs = ".." in name.lstrip("./")
        if climbs:
            path = os.path.realpath(joined)
        else:
            path = os.path.normpath(joined) if _IS_POSIX else os.path.abspath(joined)
        if not is_data(path):
            return ""
        if climbs:
            self.read(Aspect.LINK, joined)
        return path

    def read(self, aspect: Aspect, path: str, memos: Sequence[str] = ()) -> None:
        """Note an input, also for the memoized functions that are running."""
        if memos and is_within(path, self._made_by_memos):
            self._defer(aspect, path, memos)
            return
        if path in self._outputs:
            return
        key = aspect, path
        fact = self._inputs.get(key)
        if fact is None:
            fact = self._inputs.setdefault(key, current_fact(aspect, path))
        elif aspect is CONTENTS:
            self.rereads[path] = self.rereads.get(path, 0) + 1
        for name in memos:
            files_of_memo(name)[key] = fact

    def read_variable(self, name: str, state: bytes, other_state: bytes, memos: Sequence[str]) -> None:
        """Note an environment variable as an input, given the two states in which its fact holds."""
        key = VARIABLE, name
        fact = self._inputs.setdefault(key, Fact(VARIABLE, os.fsencode(name), state, other_state))
        for memo in memos:
            files_of_memo(memo)[key] = fact

    def write_variable(self, name: str, state: bytes, memos: Sequence[str]) -> None:
        """Note that an environment variable gets a state. If it was read before, its fact holds in that state too."""
        if (fact := self._inputs.get((VARIABLE, name))) is not None:
            self._inputs[VARIABLE, name] = msgspec.structs.replace(fact, digest=state)
            self.read(VARIABLE, name, memos)

    def include(self, facts: Iterable[Fact], memos: Sequence[str]) -> None:
        """Note the facts of an inner call, which has just ended or was found in the cache."""
        for fact in facts:
            aspect, path = fact.aspect, os.fsdecode(fact.path)
            if aspect is Aspect.WORKING_DIRECTORY:
                self.is_relative = True
            elif aspect is Aspect.OUTPUT:
                self._outputs.add(path)
                self._defer(CONTENTS, path, memos)
            elif path not in self._outputs:
                if aspect is EXISTENCE:
                    self._tested.add(path)
                noted = self._inputs.setdefault((aspect, path), _with_present_stamp(fact))
                for name in memos:
                    files_of_memo(name)[aspect, path] = noted

    def contents_read(self) -> list[Fact]:
        """Return the facts about the files that have been read so far."""
        return [fact for fact in self._inputs.copy().values() if fact.aspect is CONTENTS]

    def read_all(self, source: str, memos: Sequence[str] = ()) -> None:
        """Note a data set: a file, a folder or a pattern."""
        pattern, files = files_of(source)
        if pattern:
            self.read(Aspect.MATCHES, pattern, memos)
        for file in files:
            self.read(Aspect.CONTENTS, file, memos)

    def test(self, path: str, memos: Sequence[str]) -> None:
        """Note that the user's code asks whether a path exists. That counts even if the call then creates the file."""
        self._tested.add(path)
        self.read(EXISTENCE, path, memos)

    def find_to_open(self, path: str, memos: Sequence[str]) -> None:
        """Note that a library looks for a path, and may go on to open it in native code."""
        self.read(EXISTENCE, path, memos)
        self.name(path)
        # A named file counts only when this call ends, and other calls may get the helper's value before that.
        if memos and state_of(EXISTENCE, path) == FILE:
            self.read(_aspect_of(path), path, memos)

    def write(self, path: str, memos: Sequence[str] = ()) -> None:
        """Note a file or a whole folder that is about to be written or deleted."""
        self._outputs.add(path)
        WATCH.explain(path, is_written=True)
        self._note_new(path, memos)

    def make_folder(self, path: str, memos: Sequence[str] = ()) -> None:
        """Note a folder that is created unless it exists."""
        self._folders.add(path)
        self._note_new(path, memos)

    def _note_new(self, path: str, memos: Sequence[str]) -> None:
        """Note that memoized functions create a path. That they found it missing is then no input."""
        if memos and not os.path.lexists(path):
            self._made_by_memos.add(path)
            for aspect in Aspect:
                if (aspect, path) in files_of_memo(memos[0]):
                    self._inputs.pop((aspect, path), None)
                    self._defer(aspect, path, memos)

    def _defer(self, aspect: Aspect, path: str, memos: Sequence[str]) -> None:
        for name in memos:
            files_of_memo(name)[aspect, path] = None
            self._deferred.add((name, aspect, path))

    def name(self, path: str) -> None:
        """Note a path that may reach code without hooks, or another process."""
        if path not in self._named:
            self._named[path] = state_of(METADATA, path)

    def close(self, memos: Sequence[str], window: Window | None) -> tuple[list[Fact], str]:
        """Return the facts, and the reason if the result must not be stored. The call can reach the functions `memos`."""
        for name, aspect, path in self._deferred.copy():
            files_of_memo(name)[aspect, path] = current_fact(aspect, path)
        if memos:
            LOADS.record(lambda path: _aspect_of(path) if is_data(path) else None)
        if window is not None and (edited := self._resolve_watched(window)):
            return [], f"{display_path(edited)} changed after it was read, {_BY_ANYONE}"
        self._resolve_named(is_native=window is not None)
        # A memo's fact comes last: what it remembers may be older than what this call has seen of the same file.
        inputs = self._inputs.copy()
        for name in memos:
            for key, remembered in files_of_memo(name).copy().items():
                inputs[key] = remembered or current_fact(*key)
        made = self._outputs | self._folders
        temporary = set(itertools.filterfalse(os.path.exists, self._folders.copy()))
        facts = []
        for (aspect, path), fact in inputs.items():
            if temporary and is_within(path, temporary):
                continue
            if aspect is Aspect.EXISTENCE:
                is_tested = path in self._tested and path not in self._folders
                if path in self.logs or (not is_tested and is_within(path, made)):
                    continue
            elif self._outputs and is_within(os.path.dirname(path), self._outputs):
                continue
            elif aspect not in _NEVER_REVIEWED and not is_unchanged(fact):
                return [], self._why_changed(aspect, path)
            facts.append(fact)
        if made:
            facts += self._left_behind(temporary)
        return self._with_folder(facts), ""

    def _why_changed(self, aspect: Aspect, path: str) -> str:
        if path in self._outputs:
            return f"it changes {subject_of(aspect, path)}, which it has read"
        if aspect is DATABASE:  # no hook sees a statement that writes
            return f"{display_path(path)} was written after the call had connected to it, {_BY_ANYONE}"
        return f"{subject_of(aspect, path)} changed after it was read"

    def _with_folder(self, facts: list[Fact]) -> list[Fact]:
        if facts and self.is_relative:
            facts.insert(0, Fact(Aspect.WORKING_DIRECTORY, b"", state_of(Aspect.WORKING_DIRECTORY, "")))
        return facts

    def _is_known(self, path: str) -> bool:
        is_read = (Aspect.CONTENTS, path) in self._inputs or (Aspect.DATABASE, path) in self._inputs
        return is_read or path in self.logs or is_within(path, self._outputs)

    def _resolve_named(self, *, is_native: bool) -> None:
        """Count a named file as an output if it has changed, and otherwise as an input."""
        for path, before in self._named.copy().items():
            if before == FOLDER or (before != ABSENT and self._is_known(path)) or path in self.logs:
                continue
            now = state_of(Aspect.METADATA, path)
            if now == FOLDER and before == ABSENT:
                self._folders.add(path)
            elif now not in (before, FOLDER):
                self._outputs.add(path)
            elif before != ABSENT:
                self.read(_aspect_of(path), path)
            elif is_native:  # no event reports a file that is not found
                self.read(Aspect.EXISTENCE, path)

    def _resolve_watched(self, window: Window) -> str:
        """Count the files of a window. Return one that was edited after it had been read, or ""."""
        listed, opened = [], []
        for path, use in window.unexplained():
            if not is_data(path) or self._is_known(path):
                continue
            if use.is_folder:
                listed.append(path)
            elif state_of(Aspect.EXISTENCE, path) == FILE:  # otherwise it was temporary
                changed_ns = os.stat(path).st_ctime_ns
                if use.is_edited and changed_ns > window.opened_ns:
                    return path
                self.is_relative = True
                is_output = use.written_at is not None or changed_ns > window.opened_ns
                if is_output and _aspect_of(path) is Aspect.CONTENTS:
                    self._outputs.add(path)
                    self._shared.update({path} - self._named.keys())
                else:
                    self.read(_aspect_of(path), path)
                    opened.append(path)
        for folder in listed:
            self._add_listing(folder, opened)
        return ""

    def _add_listing(self, folder: str, opened: list[str]) -> None:
        is_named = folder in self._named and folder != os.getcwd()
        folders_of_named = (os.path.dirname(path) for path in self._named if os.path.isfile(path))
        if not is_named and folder in folders_of_named:
            is_whole = False  # it was given its files there, so something else has probably made the listing
        else:
            # Jupyter lists the working directory every few seconds, and so does Python for its imports.
            is_whole = folder != os.getcwd() or not self._has_files()
        if is_whole:
            self.read(Aspect.NAMES, folder)
            if is_named and not opened:  # as for `du` and `ls -l`, which open no file
                for file in files_of(folder)[1]:
                    self.read(Aspect.METADATA, file)
            return
        # Only a new file of a kind that the program has found there by itself counts.
        found = (path for path in opened if os.path.dirname(path) == folder and path not in self._named)
        for suffix in {os.path.splitext(path)[1] for path in found} - {".py"}:
            self.read(Aspect.MATCHES, os.path.join(glob.escape(folder), f"*{glob.escape(suffix)}"))

    def _has_files(self) -> bool:
        return bool(self._outputs) or any(aspect is not Aspect.EXISTENCE for aspect, _ in self._inputs.copy())

    def _left_behind(self, temporary: set[str]) -> Iterator[Fact]:
        for path in sorted(self._outputs):
            if path in self._shared:
                # When the other call runs again and writes the same, this one must not have to follow.
                yield from facts_to_store([current_fact(Aspect.OUTPUT, path)], math.inf)
            elif not is_within(os.path.dirname(path), temporary):
                files = files_of(path)[1] if state_of(Aspect.EXISTENCE, path) == FOLDER else [path]
                yield from (current_fact(Aspect.OUTPUT, file) for file in files)
        yield from (current_fact(Aspect.EXISTENCE, folder) for folder in sorted(self._folders - temporary))


def _aspect_of(path: str) -> Aspect:
    """Return how a file counts that was opened by unknown code."""
    return Aspect.DATABASE if path.endswith(_DATABASES) else Aspect.CONTENTS


def _with_present_stamp(fact: Fact) -> Fact:
    """Return a fact that `is_unchanged` if a file has another stamp but the same contents, and otherwise the fact itself."""
    if not fact.digest or fact.aspect is VARIABLE or is_unchanged(fact):
        return fact
    present = current_fact(fact.aspect, os.fsdecode(fact.path))
    return msgspec.structs.replace(present, digest=fact.digest) if holds(fact) else fact
