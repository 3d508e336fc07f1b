"""Keeps the files that agentflow writes for itself out of git.

A folder that the user names may hold their own files, now or later, so only our names are listed. A `.gitignore` that
somebody else wrote is never changed.
"""

from __future__ import annotations

import fnmatch
import logging
import os
from collections.abc import Sequence
from typing import Final

from agentflow._util.system.portable_files import open_descriptor

GITIGNORE: Final = ".gitignore"

HEX_DIGIT: Final = "[0-9a-f]"
"""For the patterns of git and of `glob`."""

_HEADER: Final = "# Written by agentflow. These files may contain secrets."

_log = logging.getLogger("agentflow")


def ignore_in_git(folder: str | os.PathLike[str], *patterns: str) -> None:
    """Make git ignore the paths that match these patterns, which are relative to an existing folder.

    If the folder has the user's `.gitignore`, each subfolder that a pattern begins with is created and gets its own.
    """
    try:
        if _add_patterns(os.fspath(folder), patterns):
            return
        nested = [each.split("/", 1) for each in patterns if "/" in each]
        for name in {first for first, _ in nested}:
            os.makedirs(subfolder := os.path.join(folder, name), 0o700, exist_ok=True)
            ignore_in_git(subfolder, *[rest for first, rest in nested if first == name])
    except OSError as error:  # a folder that is read-only or full must still open; its next use tries again
        _log.debug("%s did not get a %s: %s", folder, GITIGNORE, error)


def _add_patterns(folder: str, patterns: Sequence[str]) -> bool:
    """Create or extend our file; return False if the user's is in its place."""
    path, wanted = os.path.join(folder, GITIGNORE), [f"/{each}" for each in patterns]
    if not os.path.lexists(path):
        # In a project's folder the user may add rules to the file, and must be able to commit them.
        itself = [] if _is_shared(folder, patterns) else [f"/{GITIGNORE}"]
        _create(path, [_HEADER, *itself, *wanted])
        return True
    with open(path, encoding="utf-8", errors="replace") as file:
        lines = file.read().splitlines()
    if _HEADER not in lines:
        return False
    if missing := [each for each in wanted if each not in lines]:
        with open(path, "a", encoding="utf-8") as file:
            file.write("\n".join(["", *missing, ""]))
    return True


def _is_shared(folder: str, patterns: Sequence[str]) -> bool:
    """Return whether a folder is the working folder, or has files that are not ours."""
    names = os.listdir(folder)
    ours = {name for each in patterns for name in fnmatch.filter(names, each.partition("/")[0])}
    return len(ours) < len(names) or os.path.samefile(folder, os.curdir)


def _create(path: str, lines: Sequence[str]) -> None:
    descriptor = open_descriptor(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _mode_in(os.path.dirname(path)))
    try:
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write("\n".join([*lines, ""]))
    except BaseException:
        os.unlink(path)  # an empty one would pass for the user's
        raise


def _mode_in(folder: str) -> int:
    """Return the mode of a file that those can read who can read its folder."""
    return os.stat(folder).st_mode & 0o644
