"""Writes the files of a deployment, and replaces files that the user has changed only on request."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Mapping
from pathlib import Path

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.user_files.text import read_text


def write_files(
    folder: Path,
    files: Mapping[str, str],
    *,
    copies: Mapping[str, Path],
    kept: Collection[str] = (),
    overwrite: bool,
) -> None:
    """Write all files, or none if any would replace a file with different contents.

    Parameters
    ----------
    folder : path
        The target folder, which is created if necessary.
    files : mapping
        The text of each file, by relative path.
    copies : mapping
        The files to copy, by their relative path in the target.
    kept : collection of str
        Files that are left unchanged if they exist.
    overwrite : bool
        Whether to replace other files that have different contents.

    Raises
    ------
    InvalidConfig
        If an existing file has different contents, or a file to copy is missing.
    """
    place = path_of(folder, "out")
    if place.exists() and not place.is_dir():
        raise InvalidConfig(f"{place} is not a folder; name another one with --out", field="out")
    files = {name: text for name, text in files.items() if name not in kept or not (place / name).exists()}
    if missing := [str(source) for source in copies.values() if not source.is_file()]:
        raise InvalidConfig(f"there is no file {', '.join(missing)}", field="wheel")
    changed = [name for name, text in files.items() if not _is_free(place / name, text)]
    if changed and not overwrite:
        raise InvalidConfig(
            f"{place} has other files of these names: {', '.join(changed)}; name another folder with --out, or replace them "
            "with --overwrite",
            field="out",
        )
    for name, text in files.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(text, "utf-8", newline="\n")
    for name, source in copies.items():
        shutil.copyfile(source, place / name)


def _is_free(path: Path, text: str) -> bool:
    """Return whether a file is missing or already has this text."""
    try:
        return not path.exists() or (path.is_file() and read_text(path, field="out") == text)
    except InvalidConfig:  # It is not text, so it differs.
        return False
