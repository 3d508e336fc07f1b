"""Copies and unpacks a student's files into a temporary folder, where the student's code may change them.

Nothing is written outside the target folder, and at most `FILES_MAX` files and `BYTES_MAX` bytes are
written into it.
"""

from __future__ import annotations

import os
import shutil
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path, PureWindowsPath
from typing import Final

FILES_MAX: Final = 2000
BYTES_MAX: Final = 100_000_000

_CLUTTER: Final = frozenset({"__macosx", "__pycache__", "site-packages", "thumbs.db", "desktop.ini"})


def is_clutter(name: str) -> bool:
    """Return whether a file or folder was made by a tool: checkpoints, caches, installed packages, hidden files.

    Examples
    --------
    >>> [is_clutter(name) for name in (".ipynb_checkpoints", "__MACOSX", "__init__.py")]
    [True, True, False]
    """
    return name.startswith(".") or name.lower() in _CLUTTER


def files_in(path: Path) -> Iterator[Path]:
    """List the regular files at or below a path, without clutter. Links to folders below it are not followed."""
    if os.path.isfile(path):
        yield path
    for folder, folders, names in os.walk(path):
        folders[:] = [name for name in folders if not is_clutter(name)]
        files = (Path(folder, name) for name in names if not is_clutter(name))
        yield from filter(os.path.isfile, files)


def copy_files(sources: Mapping[str, Path], target: Path) -> None:
    """Copy files and folders to the given names in `target`.

    Python files come first, then the smallest. A file that exceeds the limits or is unreadable is left out: a
    solution rarely needs it, and one that does fails with the name of the missing file.
    """
    files = [
        (file.suffix != ".py", file.stat().st_size, file, target / name / file.relative_to(source))
        for name, source in sources.items()
        for file in files_in(source)
        if os.access(file, os.R_OK)
    ]
    room = BYTES_MAX
    for _, size, file, copy in sorted(files)[:FILES_MAX]:
        if size <= room:
            room -= size
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)


def unpack(archive: Path, target: Path) -> str:
    """Unpack a zip archive without its clutter; return the reason if it is refused or damaged."""
    try:
        with zipfile.ZipFile(archive) as opened:
            # Windows' rules cover both kinds of separator, and drive letters.
            paths = {each: PureWindowsPath(each.filename) for each in opened.infolist()}
            for member, path in paths.items():
                if path.anchor or ".." in path.parts:
                    return f"the archive was not unpacked: {member.filename!r} would be outside its folder"
            wanted = [
                member
                for member, path in paths.items()
                if not member.filename.endswith(("/", "\\")) and not any(map(is_clutter, path.parts))
            ]
            if reason := _refusal(wanted):
                return f"the archive was not unpacked: {reason}"
            for member in wanted:
                member.filename = paths[member].as_posix()
                opened.extract(member, target)
    except (zipfile.BadZipFile, zlib.error, EOFError, OSError, ValueError, NotImplementedError) as error:
        return (
            f"the archive cannot be unpacked ({getattr(error, 'strerror', None) or error}); ask for it again"
        )
    return ""


def _refusal(members: list[zipfile.ZipInfo]) -> str:
    if len(members) > FILES_MAX:
        return f"it has more than {FILES_MAX:,} files; unpack the solution by hand"
    # zipfile never returns more bytes than the header declares.
    if sum(each.file_size for each in members) > BYTES_MAX:
        return f"it holds more than {BYTES_MAX // 1_000_000} MB; unpack the solution by hand"
    if any(each.flag_bits & 1 for each in members):
        return "it needs a password; ask for one without"
    # For the other methods, zipfile does not limit the memory that a block expands to.
    if any(each.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for each in members):
        return "it is not compressed with Deflate; unpack it by hand"
    return ""
