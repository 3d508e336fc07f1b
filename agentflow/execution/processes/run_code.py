"""Records the code of a run: its program's import path, the source of the user's modules, and at a home its `Origin`.

At a home, the record is stored at the start of the run's payload, so it is synced, backed up and deleted with the calls,
and a worker can read it before importing anything for the run.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import pickletools
import sys
import threading
import zlib
from typing import IO, Final

import msgspec

from agentflow._util.system.packages import Release, packages_in_use
from agentflow.errors.user_code import is_installed
from agentflow.execution.processes.importer import IMPORTER
from agentflow.execution.reach.local_code import Source
from agentflow.executors.own_modules import OwnModules, module_attribute
from agentflow.executors.variables import working_folder
from agentflow.objects.value_files import seek_pickle
from agentflow.serialization.versions import python_here
from agentflow.task_output.log_records import process_id

SOURCE_BYTES: Final = 1 << 18
"""The most source code that is stored with a run. The most recently edited modules take priority."""

_READER: Final = "_read_table_with_code"
"""The function that the pickle of a `CallTable` with code begins with. The code is its first argument."""


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """Where a program submitted a run to a home.

    Attributes
    ----------
    folder : str
        Its working folder; empty if that was deleted.
    variables : str
        The name under which its environment variables are stored; see `remote.homes.run_variables`.
    executable, prefix : str
        Its interpreter and environment, as in `sys`.
    packages : dict
        Its `packages_in_use`.
    """

    folder: str
    variables: str
    executable: str
    prefix: str
    packages: dict[str, Release]


class RunCode(msgspec.Struct, frozen=True, array_like=True):
    """The import environment of a program.

    Attributes
    ----------
    python : str
        Its Python version.
    path : tuple of str
        Its `sys.path`, as absolute paths.
    installed : tuple of str
        The entries of `path` that belong to its Python installation.
    sources : dict
        The user's imported modules by name, as their files were at submission.
    program : str
        Its id. The calls that a task on Dask or Ray submits have the id of that task's program, and `is_nested`.
    origin : Origin or None
        None on Dask and Ray, and for the runs of earlier releases, which have no `program` either.
    """

    python: str
    path: tuple[str, ...]
    installed: tuple[str, ...]
    sources: dict[str, Source]
    program: str = ""
    is_nested: bool = False
    origin: Origin | None = None


class CodeRecorder:
    """Packs this program's `RunCode`, rereading the files only when one has changed. It is thread-safe."""

    def __init__(self, limit_bytes: int = SOURCE_BYTES) -> None:
        self._limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._own = OwnModules()
        self._state: object = None
        self._packed = b""

    def pack(self, variables: str = "") -> bytes:
        """Return the current `RunCode`, serialized and compressed. Given the name of `variables`, it has an `Origin`."""
        with self._lock:
            files = []
            for name, file in self._own.files().items():
                with contextlib.suppress(OSError):  # it was deleted, or is inside an archive
                    if module_attribute(module := sys.modules.get(name), "__name__") == name:  # not an alias
                        status = os.stat(file := module_attribute(module, "__file__") or file)
                        files.append((status.st_mtime_ns, status.st_ctime_ns, status.st_size, name, file))
            folder, origin = working_folder(), None
            if variables:
                origin = Origin(folder, variables, sys.executable, sys.prefix, dict(packages_in_use()))
            # A task passes on the sources of its run, whose files may be edited, or on another machine.
            inherited, parent = IMPORTER.sources, IMPORTER.program
            if parent:
                IMPORTER.has_submitted = True
            program = parent or repr(process_id())
            if (state := (files, folder, list(sys.path), origin, inherited, program)) != self._state:
                entries = [os.path.join(folder, entry) for entry in sys.path if isinstance(entry, str)]
                path = tuple(dict.fromkeys(map(os.path.normpath, filter(os.path.isabs, entries))))
                sources = {**_read(files, self._limit_bytes), **inherited}
                installed = tuple(filter(is_installed, path))
                code = RunCode(python_here(), path, installed, sources, program, bool(parent), origin)
                self._state, self._packed = state, zlib.compress(msgspec.msgpack.encode(code))
            return self._packed


def _read(files: list[tuple[int, int, int, str, str]], limit_bytes: int) -> dict[str, Source]:
    sources, left = {}, limit_bytes
    for _, _, size, name, file in sorted(files, reverse=True):
        if size <= left:
            with contextlib.suppress(OSError), open(file, "rb") as opened:  # else the worker tries to read it
                sources[name] = Source(os.path.abspath(file), opened.read())
                left -= size
    return sources


@functools.lru_cache(maxsize=16)
def unpack_code(packed: bytes) -> RunCode:
    """Decode the output of `CodeRecorder.pack`."""
    return msgspec.msgpack.decode(zlib.decompress(packed), type=RunCode)


def code_in(payload: IO[bytes]) -> bytes | None:
    """Return the packed code in the file of a run's calls, without unpickling anything.

    The result is empty for a run that an earlier release stored, and None if the file is damaged.
    """
    try:
        seek_pickle(payload)
        names = []
        for _, argument, _ in itertools.islice(pickletools.genops(payload), 16):
            if isinstance(argument, bytes):
                unpack_code(argument)
                return argument
            if isinstance(argument, str):
                names.append(argument)
                if len(names) == 2 and argument != _READER:
                    return b""
    except (ValueError, zlib.error, msgspec.DecodeError):
        return None
    return None
