"""Keeps the commonest uses of files as they were seen, to be worked out later.

Python code that runs between two system calls is several times slower than in a loop, because the processor's caches are
cold. So `shortcuts` notes only what cannot wait: the kind of use, the path as it was written, and the file's status. The rest
is done in one loop: when something needs the call's `FileLog`, or else when the findings of its batch are stored.

Invariant: working out an entry reads nothing from the system, so it gives the same fact at any time.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

import msgspec

from agentflow.execution.cache.observing.file_log import FileLog
from agentflow.execution.cache.observing.uses import ASPECT_OF_USE, FIND, FIND_TO_OPEN, READ, TEST, Use
from agentflow.execution.file_facts.facts import Aspect, Fact, state_in
from agentflow.execution.file_facts.paths import data_path, is_file_name

Journal: TypeAlias = dict[tuple[Use, str, bytes], os.stat_result | None]
"""The status at the first use of each kind, in order; None if the file is missing or is being written.

A key has the use, the path and its `folder_for`. The threads of a call add to it without a lock.
"""

MAX_ENTRIES: Final = 10_000
"""A longer journal is replayed during the call, since an entry takes over twice the memory of a fact."""


def replay(journal: Journal, files: FileLog) -> None:
    """Move the uses of a journal to a log. Several threads may do so at once, since adding a use again has no effect."""
    for key, status in journal.copy().items():
        use, name, folder = key
        if path := files.resolve(name, folder):
            files.add(use, path, status)
        journal.pop(key, None)


class PendingFacts(msgspec.Struct, frozen=True, gc=False):
    """The facts of a call that has only looked at files. Iterating works them out, and it pickles as their tuple."""

    journal: Journal
    folder: bytes
    """The working directory at the end of the call, if a path was relative."""

    def __bool__(self) -> bool:
        return bool(self.journal)

    def __iter__(self) -> Iterator[Fact]:
        facts = [
            Fact(aspect := ASPECT_OF_USE[use], os.fsencode(path), state_in(aspect, status))
            for (use, name, folder), status in self.journal.items()
            if (path := data_path(name, folder))
        ]
        if facts and self.folder:
            facts.insert(0, Fact(Aspect.WORKING_DIRECTORY, b"", self.folder))
        return iter(facts)

    def __reduce__(self) -> tuple[Any, ...]:
        return tuple, (list(self),)


def pending_facts(journal: Journal, given: Iterable[Any]) -> PendingFacts | None:
    """Return the facts of an ended call, or None if `FileLog.close` has to look at its files again.

    `given` has the call's arguments and the names in its code. A file that is named but was not opened may have been read
    without a hook.
    """
    journal = journal.copy()  # a thread may outlive the call
    opened = set()
    is_relative = False
    for (use, name, folder), status in journal.items():
        has_stamp = status is not None and use is not FIND_TO_OPEN
        if not (has_stamp or use is TEST or use is FIND):
            return None
        if use is READ:
            opened.add(name)
        if folder:
            is_relative = True
    for value in given:
        is_opened = type(value) is str and value in opened  # this saves the time of the next test
        if not is_opened and is_file_name(value) and str(value) not in opened:
            return None
    return PendingFacts(journal, os.getcwdb() if is_relative else b"")
