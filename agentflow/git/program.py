"""Calls the program `git` for what needs a repository.

Law: a call ends in time and within its size, with all processes that it started. It asks nobody for a password, runs no
hook, and speaks only the protocols of `addresses`.

The user's own settings count, so that keys, proxies and helpers for passwords work as in a terminal.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Final

from agentflow._util.janitor import kill_detached, start_detached
from agentflow.errors import MissingExtra, Refused, TimedOut
from agentflow.git.addresses import PROTOCOLS, Repository

__all__ = ["Git", "GitFailed"]

LOOK_SECS: Final = 0.02
"""How often a call is looked at while it runs."""

NO_QUESTIONS: Final = {
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_ASKPASS": "",
    "SSH_ASKPASS_REQUIRE": "never",
    "GIT_ALLOW_PROTOCOL": ":".join(PROTOCOLS),
    "GIT_OPTIONAL_LOCKS": "0",
    # Errors are recognised by their English text, and gettext prefers LANGUAGE to every locale but "C".
    "LC_ALL": "C.UTF-8",
    "LANGUAGE": "en",
}

SETTINGS: Final = {
    "core.hooksPath": os.devnull,
    "core.fsmonitor": "false",
    "maintenance.auto": "false",
    "gc.auto": "0",
    "fetch.recurseSubmodules": "false",
    "credential.interactive": "false",
}


OTHER_REPOSITORY: Final = (
    "GIT_WORK_TREE",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_COMMON_DIR",
    "GIT_NAMESPACE",
    "GIT_SHALLOW_FILE",
)

_OTHER_FORMAT: Final = re.compile(r"mismatched algorithms|object.format")
_SHA256: Final = re.compile(r"[0-9a-fA-F]{64}")


class GitFailed(Refused):
    """git could not do what it was asked for; `said` is its last line."""

    said: str = ""


class Git:
    """A bare repository in a temporary folder, which is gone with the `with` block.

    Parameters
    ----------
    repository : Repository
        What it reads from.
    timeout_secs : float
        How long all calls together may take.
    max_bytes : int
        How large the folder may become.
    """

    def __init__(self, repository: Repository, *, timeout_secs: float, max_bytes: int) -> None:
        self._repository = repository
        self._max_bytes = max_bytes
        self._timeout_secs = timeout_secs
        self._until = time.monotonic() + timeout_secs

    def __enter__(self) -> Git:
        self._create("sha1")
        return self

    def __exit__(self, *_: object) -> None:
        self._folder.cleanup()

    def fetch(self, ref: str) -> None:
        """Fetch one commit as `FETCH_HEAD`, from a repository of either hash function; errors are those of `run`."""
        words = ("fetch", "--quiet", "--depth=1", "--no-tags", "--", self._repository.url, ref)
        try:
            self.run(*words)
        except GitFailed as error:
            # git mixes no hash functions, and does not adopt the remote's. Asking first would cost every read a
            # second connection. With SHA-1, it takes a hash of 64 digits for the name of a branch.
            if not (_OTHER_FORMAT.search(error.said) or _SHA256.fullmatch(ref)):
                raise
            self._folder.cleanup()
            self._create("sha256")
            try:
                self.run(*words)
            except GitFailed as second:
                raise error if _OTHER_FORMAT.search(second.said) else second from None

    def _create(self, object_format: str) -> None:
        self._folder = TemporaryDirectory(prefix="agentflow-git-", ignore_cleanup_errors=True)
        try:
            self.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_format}")
        except BaseException:
            self._folder.cleanup()
            raise

    def run(self, *words: str, given: bytes = b"") -> bytes:
        """Call git; return what it wrote.

        Raises
        ------
        GitFailed
            It ended with an error.
        TimedOut
            It took too long.
        Refused
            The repository is too large.
        MissingExtra
            There is no program `git`.
        """
        with TemporaryFile() as out, TemporaryFile() as errors, _file_of(given) as input_:
            try:
                process = start_detached(  # no terminal to ask at, and one group to end
                    ["git", *words],
                    stdin=input_,
                    stdout=out,
                    stderr=errors,
                    env=self._surroundings(),
                )
            except FileNotFoundError:
                raise MissingExtra(
                    "workflows from git need the program git; install it, as by: apt install git",
                    package="git",
                ) from None
            try:
                self._watch(process)
            finally:
                kill_detached(process)
                process.wait()
            errors.seek(0)
            out.seek(0)
            if process.returncode:
                raise self._failed(errors.read().decode(errors="replace"))
            return out.read()

    def _watch(self, process: subprocess.Popen[bytes]) -> None:
        """Wait until a process ends, or has had too much of something."""
        while process.returncode is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(LOOK_SECS)
            # Also once it has ended: a quick one may have brought much.
            if _size_of(Path(self._folder.name)) > self._max_bytes:
                raise Refused(
                    f"the files of {self._repository.url} are more than {self._max_bytes >> 20} MB; allow more with "
                    "max_bytes=, or keep the workflow in a repository of its own"
                )
            if process.returncode is None and time.monotonic() > self._until:
                raise TimedOut(
                    f"{self._repository.url} was not read within {self._timeout_secs:g} s; try again, or give it more "
                    "time with timeout="
                )

    def _surroundings(self) -> dict[str, str]:
        # Whoever calls from a hook or an alias of git's has these; they name another repository.
        told = {name: value for name, value in os.environ.items() if name not in OTHER_REPOSITORY}
        settings = list(SETTINGS.items())
        if self._repository.login:
            # Not among the arguments, which every user of the machine can read.
            header = f"Authorization: {self._repository.login}"
            settings.append((f"http.{self._repository.url}.extraHeader", header))
        count = int(told.get("GIT_CONFIG_COUNT") or 0)
        for at, (name, value) in enumerate(settings, count):
            told[f"GIT_CONFIG_KEY_{at}"], told[f"GIT_CONFIG_VALUE_{at}"] = name, value
        told.update(NO_QUESTIONS, GIT_DIR=self._folder.name, GIT_CONFIG_COUNT=str(count + len(settings)))
        return told

    def _failed(self, errors: str) -> GitFailed:
        lines = [line for line in errors.splitlines() if line.startswith(("fatal:", "error:", "ERROR"))]
        line = (lines or errors.strip().splitlines() or ["no reason was given"])[0]
        said = line.partition(": ")[2] or line
        is_shut = any(word in said for word in ("could not read Username", "Authentication failed"))
        advice = "; write https://USER:TOKEN@..., or let git store the password" if is_shut else ""
        return GitFailed(f"{self._repository.url} cannot be read: {said}{advice}", said=said)


@contextlib.contextmanager
def _file_of(data: bytes) -> Iterator[int]:
    """Give what a process reads `data` from."""
    with TemporaryFile() as file:
        file.write(data)
        file.seek(0)
        yield file.fileno()


def _size_of(folder: Path) -> int:
    """Add up the files below a folder that somebody writes to."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):
                total += os.stat(os.path.join(parent, name)).st_size
    return total
