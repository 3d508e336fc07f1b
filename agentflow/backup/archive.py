"""The backup file: an uncompressed ZIP archive that ends with the SHA-256 of all preceding bytes.

The file gets its final name only when it is complete and synced. A reader verifies the checksum before it returns
anything, and never uses a member's name as a path.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple, Protocol

import msgspec

from agentflow._util.system.portable_files import sync_folder
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState
from agentflow.core.control.snapshot import load, save
from agentflow.core.nodes.messages import growth_of
from agentflow.errors import InvalidConfig
from agentflow.objects import Key
from agentflow.remote.homes.home import HomeSettings

FORMAT: Final = 2
"""Format 1 has whole exceptions in place of their outlines, and is read in the same way."""

_MANIFEST: Final = "backup.json"
_TABLES: Final = "tables"
_MEMBER: Final = re.compile(r"backup\.json|tables|(calls|workflows|results|errors)/[\w-]+", re.ASCII)
_DIGEST_CHARACTERS: Final = 64
_CHUNK_BYTES: Final = 1 << 20
_MANIFEST_BYTES_MAX: Final = 16 << 20


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of `backup.json`.

    Parameters
    ----------
    taken : float
        The Unix time at which the tables were read.
    index : int
        The last log entry that the tables include.
    home : HomeSettings, optional
        The settings, if the cluster is at a home.
    module_folders : list of str
        The import path of a home's workers.
    token_max : int
        The largest fencing token in a home's lock database.
    """

    format: int = FORMAT
    taken: float
    index: int
    home: HomeSettings | None = None
    module_folders: list[str] = []
    token_max: int = 0


class _Format(msgspec.Struct, frozen=True):
    """The one field that the manifest has in every format."""

    format: int


class BackupWriter:
    """A backup that is being written."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        self._members: set[str] = set()

    def __contains__(self, member: str) -> bool:
        return member in self._members

    @property
    def is_empty(self) -> bool:
        """Whether no value has been added yet."""
        return not self._members

    def add(self, member: str, contents: IO[bytes]) -> None:
        """Copy a value into the backup. An error while reading it aborts the whole backup."""
        with self._archive.open(member, "w", force_zip64=True) as file:
            shutil.copyfileobj(contents, file, _CHUNK_BYTES)
        self._members.add(member)

    def describe(self, manifest: Manifest, plane: Plane) -> None:
        """Add the tables and the manifest."""
        self._archive.writestr(_TABLES, save(plane))
        self._archive.writestr(_MANIFEST, msgspec.json.encode(manifest))


@contextlib.contextmanager
def write_backup(path: Path) -> Iterator[BackupWriter]:
    """Write a backup that only its owner can read; if the block raises, no file is left."""
    _check_free(path)
    if not path.parent.is_dir():
        raise InvalidConfig(f"there is no folder {path.parent}; make it, or name another file", field="file")
    descriptor, partial = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".partial", dir=path.parent)
    try:
        with open(descriptor, "w+b") as file:
            with zipfile.ZipFile(file, "w") as archive:
                archive.comment = bytes(_DIGEST_CHARACTERS)
                yield BackupWriter(archive)
            digest = _digest(file)
            file.seek(-_DIGEST_CHARACTERS, os.SEEK_END)
            file.write(digest)
            file.flush()
            os.fsync(descriptor)
        _check_free(path)
        os.rename(partial, path)
    finally:
        Path(partial).unlink(missing_ok=True)
    sync_folder(path.parent)


def _check_free(path: Path) -> None:
    if os.path.lexists(path):
        raise InvalidConfig(f"{path} exists, and a backup replaces nothing; name a new file", field="file")


class Backup:
    """A verified backup that is open for reading."""

    def __init__(self, archive: zipfile.ZipFile, manifest: Manifest) -> None:
        self._archive = archive
        self._members = set(archive.namelist())
        self.manifest = manifest
        self.plane = load(archive.read(_TABLES))

    def __contains__(self, member: str) -> bool:
        return member in self._members

    def open(self, member: str) -> IO[bytes]:
        """Open a value."""
        return self._archive.open(member)


@contextlib.contextmanager
def read_backup(path: Path) -> Iterator[Backup]:
    """Verify a backup and open it.

    Raises
    ------
    InvalidConfig
        If the file cannot be read, is not a backup, is damaged or truncated, or has a newer format.
    """
    with _open(path) as file:
        try:
            archive = zipfile.ZipFile(file)
            backup = Backup(archive, _checked_manifest(path, file, archive))
        except InvalidConfig:
            raise
        # zipfile and msgspec raise all of these for malformed input.
        except (
            zipfile.BadZipFile,
            KeyError,
            EOFError,
            OSError,
            ValueError,
            RuntimeError,
            OverflowError,
        ) as error:
            raise _unusable(path, f"is not a backup, or is damaged or cut short ({error})") from None
        with archive:
            yield backup


def _open(path: Path) -> IO[bytes]:
    try:
        return open(path, "rb")
    except OSError as error:
        raise InvalidConfig(
            f"{path} cannot be read ({error.strerror}); nothing was restored. Name a file that `agentflow backup` wrote",
            field="file",
        ) from None


def _checked_manifest(path: Path, file: IO[bytes], archive: zipfile.ZipFile) -> Manifest:
    # The format comes first: a newer one may have other members and another checksum.
    if archive.getinfo(_MANIFEST).compress_type != zipfile.ZIP_STORED:
        raise _unusable(path, "is damaged, or was packed again: its manifest is compressed")
    with archive.open(_MANIFEST) as member:
        text = member.read(_MANIFEST_BYTES_MAX)
    found = msgspec.json.decode(text, type=_Format).format
    if found > FORMAT:
        raise InvalidConfig(
            f"{path} is a backup of format {found}, this agentflow supports up to {FORMAT}; restore it with the agentflow "
            "that wrote it",
            field="file",
        )
    for each in archive.infolist():
        if not _MEMBER.fullmatch(each.filename) or each.compress_type != zipfile.ZIP_STORED:
            raise _unusable(path, f"has a member that no backup has, {each.filename!r}")
    if _digest(file) != file.read():
        raise _unusable(path, "is damaged: its checksum is wrong")
    return msgspec.json.decode(text, type=Manifest)


def _digest(file: IO[bytes]) -> bytes:
    """Return the hexadecimal SHA-256 of everything before the stored checksum."""
    left = file.seek(0, os.SEEK_END) - _DIGEST_CHARACTERS
    file.seek(0)
    digest = hashlib.sha256()
    while left > 0 and (chunk := file.read(min(left, _CHUNK_BYTES))):
        digest.update(chunk)
        left -= len(chunk)
    return digest.hexdigest().encode()


def _unusable(path: Path, fact: str) -> InvalidConfig:
    return InvalidConfig(f"{path} {fact}; nothing was restored. Use another copy of the backup", field="file")


class PackedValues(Protocol):
    """A store whose values can be copied as bytes."""

    def open_packed(self, key: Key) -> IO[bytes]:
        """Open a value's bytes; raise `FileNotFoundError` if there is none."""
        ...

    def put_packed(self, key: Key, packed: IO[bytes]) -> None:
        """Write a value from its bytes."""
        ...


class Item(NamedTuple):
    """A value that a run refers to.

    Its `member` name in a backup identifies its contents; its `key` may be reused.
    """

    member: str
    key: Key
    is_irreplaceable: bool = False
    """Whether an active run fails without it. Other values can be recomputed."""


def items_of(run: RunState) -> Iterator[Item]:
    """Yield a run's functions and arguments, then its results, then the exceptions of its failed attempts."""
    yield Item(f"calls/{run.id}", ("payload", run.payload), is_irreplaceable=True)
    for _, _, attempt in run.within:
        yield Item(f"workflows/{attempt}", ("payload", growth_of(attempt)), is_irreplaceable=True)
    for task, attempt in enumerate(run.value):
        if attempt >= 0 and task not in run.released:
            yield Item(f"results/{attempt}", ("value", attempt), is_irreplaceable=task in run.borrowed)
    failed = (row for row in run.history if row.state is AttemptState.FAILED)
    # The rows of a call share its exception.
    for attempt in dict.fromkeys((row.error and row.error.shared_call) or row.attempt for row in failed):
        yield Item(f"errors/{attempt}", ("error", attempt))
