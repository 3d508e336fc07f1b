"""Finds the files of a joint call that concern only one of its rows, so that a change outdates no other row.

A call is observed as a whole. A file belongs to the rows whose items name it, and any other to all rows. In doubt it belongs
to all: if the code or a constant argument names it too; if the call reads other files in its folder, as one does that
compares each item with a reference image; or if it reads some rows' files more often than others', as when one includes
another.
"""

from __future__ import annotations

import functools
import os
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from agentflow.execution.cache.observing.hints import Hints
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.file_facts.facts import Aspect, Fact
from agentflow.execution.file_facts.paths import file_names


def with_facts_of_rows(
    findings: Findings, call: functools.partial[Any], hints: Hints, rereads: Mapping[str, int]
) -> Findings:
    """Move some of the `facts` of a joint call to its `facts_of_rows`, given the `FileLog.rereads` of that call."""
    items, *constants = call.args
    named_for_all = [*file_names((*constants, *call.keywords.values())), *hints.names]
    rows_by_file = _rows_by_file(items, ignored=set(map(os.path.basename, named_for_all)))
    common: list[Fact] = []
    of_rows: list[list[Fact]] = [[] for _ in items]
    reads_per_row = set()
    for fact in findings.facts:
        path = os.fsdecode(fact.path)
        own = [row for row, name in rows_by_file.get(os.path.basename(path), []) if _may_mean(name, path)]
        for row in own:
            of_rows[row].append(fact)
        if not own:
            common.append(fact)
        elif fact.aspect is Aspect.CONTENTS:
            reads_per_row.add((1 + rereads.get(path, 0)) / len(own))
    folders = {os.path.dirname(fact.path) for facts in of_rows for fact in facts}
    if not folders or len(reads_per_row) > 1 or not folders.isdisjoint(_folders_read(common)):
        return findings
    return replace(findings, facts=tuple(common), facts_of_rows=tuple(map(tuple, of_rows)))


def _rows_by_file(items: Sequence[Any], ignored: set[str]) -> dict[str, list[tuple[int, str]]]:
    """Return the rows that name a file, each with that name, by the name's last part."""
    found: dict[str, list[tuple[int, str]]] = defaultdict(list)
    for row, item in enumerate(items):
        for name in dict.fromkeys(file_names([item])):
            if (last_part := os.path.basename(name)) not in ignored:
                found[last_part].append((row, name))
    return found


def _may_mean(name: str, path: str) -> bool:
    """Return whether a name stands for a path, in the working directory or in a folder that the function prepends."""
    return path == os.path.abspath(name) or path.endswith(os.sep + os.path.normpath(name))


def _folders_read(facts: Iterable[Fact]) -> set[bytes]:
    """Return the folders that were listed, or in which files were read."""
    listed = {fact.path for fact in facts if fact.aspect is Aspect.NAMES}
    read = (Aspect.CONTENTS, Aspect.METADATA, Aspect.MATCHES)
    return listed | {os.path.dirname(fact.path) for fact in facts if fact.aspect in read}
