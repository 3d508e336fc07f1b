"""Finds the files behind a lazy frame or data set.

Such a value names its files and reads them later, in native code. Their stamps count as a part of the value, so the task that
receives it, or uses it as a global, gets another key when they change.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Iterator
from typing import Any

import msgspec

from agentflow.execution.file_facts.facts import HASHED_BYTES, Aspect, current_fact, files_of
from agentflow.execution.file_facts.paths import local_path
from agentflow.execution.file_facts.replaced_files import replaced_file_reason


def states_behind(value: Any) -> tuple[tuple[str, bytes | None], ...]:
    """Return the path and state of each file that a value reads on demand. It raises if a library hides them."""
    paths = filter(None, map(local_path, _sources(value)))
    facts = {file: current_fact(Aspect.CONTENTS, file) for path in paths for file in files_of(path)[1]}
    # Whether a large file has a digest depends on its age, which must not change the key.
    return tuple(
        (file, fact.digest if fact.digest and os.path.getsize(file) <= HASHED_BYTES else fact.state)
        for file, fact in facts.items()
    )


def _sources(value: Any) -> list[Any]:
    kind = type(value)
    match str(kind.__module__).partition(".")[0], kind.__name__:
        case "polars", "LazyFrame":
            return list(_scanned(msgspec.msgpack.decode(value.serialize()[_plan_offset() :])))
        case "pyarrow", "FileSystemDataset":
            return list(value.files)
        case "pyarrow", "FileFragment" | "ParquetFileFragment":
            return [value.path]
        case "xarray", "CachingFileManager":
            if reason := replaced_file_reason(filter(None, map(local_path, value._args))):
                raise OSError(reason)
            return list(value._args)
    return []


@functools.cache
def _plan_offset() -> int:
    """Return where the MessagePack begins in a plan of Polars. The format is private, so it is tried on a known plan."""
    plan = sys.modules["polars"].scan_parquet("probe.parquet").serialize()
    for offset in range(len(plan)):
        try:
            if list(_scanned(msgspec.msgpack.decode(plan[offset:]))) == ["probe.parquet"]:
                return offset
        except (msgspec.DecodeError, UnicodeDecodeError):  # this is still the header
            continue
    raise ValueError("this version of Polars does not show which files a LazyFrame reads")


def _scanned(node: Any, is_source: bool = False) -> Iterator[str]:
    if type(node) is dict:
        for key, child in node.items():
            yield from _scanned(child, is_source or key == "Paths")
    elif type(node) is list and node and type(node[0]) is not int:
        for child in node:
            yield from _scanned(child, is_source)
    elif is_source and type(node) is str:
        yield node
