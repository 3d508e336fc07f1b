"""Runs the `git` program to read the files of one commit into memory.

No code from the repository runs, and nothing stays on disk. Files are read from git's objects exactly as
committed: there are no filters, hooks, submodules or work tree, and symbolic links are skipped.

Every call is limited in time and size, and is killed together with its subprocesses. It never prompts for a
password, and uses only the protocols in `addresses`. The user's git configuration applies, so keys, proxies
and credential helpers work as they do in a terminal.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Final, NamedTuple

from agentflow._util.system.janitor import kill_detached, start_detached
from agentflow.errors import InvalidConfig, MissingExtra, Refused, TimedOut
from agentflow.git.addresses import PROTOCOLS, Repository

SMALL_FILE: Final = 256 << 10
"""Files up to this size are always read. Larger ones are read only if they are Python files."""

MAX_SOURCE_BYTES: Final = 32 << 20
"""The limit on the total size of a workflow's files, which are sent to every worker."""

FILE_MODES: Final = (b"100644", b"100755")
"""The modes of regular files, as opposed to links and submodules."""

_HEAD: Final = re.compile(rb"[0-9a-f]+ blob (\d+)\n")

POLL_SECS: Final = 0.02
"""How often the limits are checked while git runs."""

ENVIRONMENT: Final = {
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


class Commit(NamedTuple):
    """A commit's hash, and its files by path."""

    hash: str
    files: dict[str, bytes]


def read_commit(repository: Repository, ref: str, *, timeout_secs: float, max_bytes: int) -> Commit:
    """Fetch the commit that a branch, tag or hash refers to, without its history.

    Parameters
    ----------
    repository : Repository
        The repository.
    ref : str
        The validated branch, tag or hash.
    timeout_secs, max_bytes : float, int
        The limits for the whole operation.
    """
    with Git(repository, timeout_secs=timeout_secs, max_bytes=max_bytes) as git:
        try:
            git.fetch(ref)
        except GitFailed as error:
            if "remote ref" in error.reason or "not our ref" in error.reason:
                raise InvalidConfig(
                    f"{repository.url} has no {ref!r}; name a branch, a tag or the whole hash of a commit",
                    field="ref",
                ) from None
            raise
        name = git.run("rev-parse", "--verify", "--quiet", "FETCH_HEAD^{commit}").decode().strip()
        return Commit(name, _files_of(git, name))


def read_heads(repository: Repository, *, timeout_secs: float) -> dict[str, str]:
    """Return the hash of the newest commit of each branch of a repository."""
    with Git(repository, timeout_secs=timeout_secs, max_bytes=1 << 20) as git:
        lines = git.run("ls-remote", "--heads", "--", repository.url).decode(errors="replace").splitlines()
    pairs = (line.partition("\t") for line in lines)
    return {ref.removeprefix("refs/heads/"): commit for commit, _, ref in pairs}


def _files_of(git: Git, commit: str) -> dict[str, bytes]:
    names: dict[str, str] = {}
    total = 0
    for line in git.run("ls-tree", "-r", "-z", "--long", "--full-tree", commit).split(b"\0"):
        about, _, name = line.partition(b"\t")
        if not about.startswith(FILE_MODES):
            continue
        _, _, blob, size = about.split()
        path = name.decode(errors="replace")
        if path.encode() != name:  # not UTF-8, so a zip archive cannot hold it
            continue
        if int(size) <= SMALL_FILE or path.endswith(".py"):
            names[path] = blob.decode()
            total += int(size)
    if total > MAX_SOURCE_BYTES:
        raise Refused(
            f"the Python files and small files of {commit[:12]} are {total >> 20} MB together, and {MAX_SOURCE_BYTES >> 20} MB "
            "can go with a workflow; keep it in a repository of its own"
        )
    blobs = _blobs_of(git, list(dict.fromkeys(names.values())))
    return {path: blobs[blob] for path, blob in names.items()}


def _blobs_of(git: Git, names: list[str]) -> dict[str, bytes]:
    """Read blobs with `git cat-file --batch`, which writes a header line, the contents and a newline for each."""
    data = git.run("cat-file", "--batch", stdin_data="\n".join([*names, ""]).encode())
    found: dict[str, bytes] = {}
    at = 0
    for name in names:
        head = _HEAD.match(data, at)
        assert head is not None, "every blob of a fetched commit exists"
        begin = head.end()
        at = begin + int(head[1])
        found[name] = data[begin:at]
        at += 1
    return found


class GitFailed(Refused):
    """A git command failed. `reason` is its error message."""

    reason: str = ""


class Git:
    """A context manager for a temporary bare repository.

    Parameters
    ----------
    repository : Repository
        The remote to read from.
    timeout_secs : float
        The total timeout for all commands.
    max_bytes : int
        The size limit of the temporary folder.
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
        """Fetch one commit as `FETCH_HEAD` from a SHA-1 or SHA-256 repository. Raises the errors of `run`."""
        args = ("fetch", "--quiet", "--depth=1", "--no-tags", "--", self._repository.url, ref)
        try:
            self.run(*args)
        except GitFailed as error:
            # git cannot mix hash functions and does not adopt the remote's, and asking first would cost every
            # read a second connection. With SHA-1, it treats a 64-digit hash as a branch name.
            if not (_OTHER_FORMAT.search(error.reason) or _SHA256.fullmatch(ref)):
                raise
            self._folder.cleanup()
            self._create("sha256")
            try:
                self.run(*args)
            except GitFailed as second:
                raise error if _OTHER_FORMAT.search(second.reason) else second from None

    def _create(self, object_format: str) -> None:
        self._folder = TemporaryDirectory(prefix="agentflow-git-", ignore_cleanup_errors=True)
        try:
            self.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_format}")
        except BaseException:
            self._folder.cleanup()
            raise

    def run(self, *args: str, stdin_data: bytes = b"") -> bytes:
        """Run git and return its standard output.

        Raises
        ------
        GitFailed
            If it exits with an error.
        TimedOut
            If the timeout expires.
        Refused
            If the repository is too large.
        MissingExtra
            If git is not installed.
        """
        with TemporaryFile() as out, TemporaryFile() as errors, TemporaryFile() as input_:
            input_.write(stdin_data)
            input_.seek(0)
            try:
                process = start_detached(  # no terminal to prompt on, and one process group to kill
                    ["git", *args],
                    stdin=input_,
                    stdout=out,
                    stderr=errors,
                    env=self._environment(),
                )
            except FileNotFoundError:
                raise MissingExtra(
                    "workflows from git need the program git; install it, for example with: apt install git",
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
        """Wait for a process to exit, and raise if it exceeds a limit."""
        while process.returncode is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(POLL_SECS)
            # Check after the exit too: a fast fetch can still be too large.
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

    def _environment(self) -> dict[str, str]:
        # These are set when the caller is a git hook or alias, and refer to another repository.
        env = {name: value for name, value in os.environ.items() if name not in OTHER_REPOSITORY}
        settings = list(SETTINGS.items())
        if self._repository.login:
            # Passed in the environment, because every user of the machine can read the arguments.
            header = f"Authorization: {self._repository.login}"
            settings.append((f"http.{self._repository.url}.extraHeader", header))
        count = int(env.get("GIT_CONFIG_COUNT") or 0)
        for at, (name, value) in enumerate(settings, count):
            env[f"GIT_CONFIG_KEY_{at}"], env[f"GIT_CONFIG_VALUE_{at}"] = name, value
        env.update(ENVIRONMENT, GIT_DIR=self._folder.name, GIT_CONFIG_COUNT=str(count + len(settings)))
        return env

    def _failed(self, errors: str) -> GitFailed:
        lines = [line for line in errors.splitlines() if line.startswith(("fatal:", "error:", "ERROR"))]
        line = (lines or errors.strip().splitlines() or ["no reason was given"])[0]
        reason = line.partition(": ")[2] or line
        needs_login = any(word in reason for word in ("could not read Username", "Authentication failed"))
        advice = "; write https://USER:TOKEN@..., or let git store the password" if needs_login else ""
        return GitFailed(f"{self._repository.url} cannot be read: {reason}{advice}", reason=reason)


def _size_of(folder: Path) -> int:
    """Return the total size of the files below a folder, which may be changing."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):
                total += os.stat(os.path.join(parent, name)).st_size
    return total
