"""The folder of a cluster whose nodes are local processes: its settings, its nodes and their files.

Only a node's lock file determines whether it is alive; see `node_lock`. Files are replaced atomically and are
readable by their owner only.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import shlex
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from agentflow._util.system.git_ignore import GITIGNORE, HEX_DIGIT, ignore_in_git
from agentflow._util.system.portable_files import locked, make_folder, retry_in_use
from agentflow.errors import InvalidConfig, Refused
from agentflow.errors.url_secrets import hide_secrets
from agentflow.ids import NodeId, in_order
from agentflow.remote.homes import node_lock

FORMAT: Final = 11
"""The format of `cluster.json` and of the folder. Raise it also with the format of the masters' disks."""


CLIENT_FILE: Final = f"user.{HEX_DIGIT * 8}"
"""Matches the id of a client's process, with which the names of its files begin."""

VALUE_FILES: Final = (
    "payload-*",
    "facts-*",
    "receipt-*",
    "value-[0-9]*",
    "error-[0-9]*",
    ".small-*",
    ".new-*",
)
"""The patterns of the files in a folder of values."""

SETTINGS: Final = "cluster.json"
SETTINGS_COPY: Final = "cluster.copy.json"
"""Read if `cluster.json` is damaged. It is created when a home without one is opened."""


_ADVICE: Final[dict[int | None, str]] = {
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT), "make room on its disk, then open it again"),
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "close some files, or raise the limit (`ulimit -n`)"),
}


class _Format(msgspec.Struct, frozen=True):
    """The one field that `cluster.json` has in every format."""

    format: int


class WorkerSettings(msgspec.Struct, frozen=True):
    """A worker's resources and executor, as stored in `cluster.json`. See `WorkerSpec`."""

    group: str = "default"
    max_tasks: int = 4
    cpu_cores: float = 4.0
    gpu_count: int = 0
    resources: dict[str, float] = {}
    attributes: dict[str, str | float | bool] = {}
    executor: str = "threads"
    dedicated: bool = False


class HomeSettings(msgspec.Struct, frozen=True):
    """The contents of `cluster.json`.

    Parameters
    ----------
    format : int
        The format of this file and of the folder.
    cluster : str
        The cluster's id, which also appears in its certificates.
    began : float
        The Unix time at which the cluster was created. All its processes measure time from it.
    asked : dict
        The arguments `masters`, `workers`, `executor` and `max_tasks` that it was created with.
    raft : dict
        Fields of `RaftConfig`; a missing one has its default. `raft["peers"]` lists the initial members.
    health : dict
        The fields of `HealthCheckConfig`.
    masters, workers : tuple, dict
        The current nodes.
    made : tuple of int
        How many masters and workers have ever been created, so that names are not reused.
    keep_bytes : int, optional
        The latest explicit `keep_bytes` of a program. Without one, the runs of ended programs are never deleted.
    """

    format: int
    cluster: str
    began: float
    asked: dict[str, Any]
    raft: dict[str, Any]
    health: dict[str, float]
    masters: tuple[NodeId, ...]
    workers: dict[NodeId, WorkerSettings]
    made: tuple[int, int]
    seed: int = 0
    linger_secs: float = 86_400.0
    max_result_bytes: int | None = None
    locks: str | None = None
    lock_ttl_secs: float = 10.0
    trace_limit: int = 1_000_000
    keep_bytes: int | None = None

    def __repr__(self) -> str:
        shown = msgspec.structs.asdict(self) | {"locks": self.locks and hide_secrets(self.locks)}
        return f"HomeSettings({', '.join(f'{name}={value!r}' for name, value in shown.items())})"


class NodeFile(msgspec.Struct, frozen=True):
    """The published details of a node's process: its address (port 0 until it listens), start count, home and host name."""

    host: str
    port: int
    life: int
    folder: str = ""
    machine: str = ""


class Home:
    """The folder of a cluster whose nodes are local processes.

    Parameters
    ----------
    folder : path
        The folder's path. It need not exist yet.

    Examples
    --------
    >>> home = Home("/nowhere/etl")
    >>> home.exists, home.log_of("master-1").name
    (False, 'master-1.log')
    """

    def __init__(self, folder: str | os.PathLike[str]) -> None:
        if (
            not isinstance(folder, str | os.PathLike)
            or not isinstance(name := os.fspath(folder), str)
            or not name
        ):
            raise InvalidConfig(
                f'home must be a folder such as "~/clusters/etl", not {folder!r}', field="home"
            )
        self.folder = Path(folder).expanduser().absolute()

    def __repr__(self) -> str:
        return f"<Home {self.folder}>"

    def __fspath__(self) -> str:
        return str(self.folder)

    # --- the cluster --------------------------------------------------------------------------------------

    @property
    def exists(self) -> bool:
        """Whether a cluster has been created here."""
        return (self.folder / SETTINGS).is_file()

    def settings(self) -> HomeSettings:
        """Read the cluster's settings from `cluster.json`, or from its copy if it is damaged."""
        path = self.folder / SETTINGS
        try:
            return self.settings_in(path)
        except OSError as error:
            if not isinstance(error, FileNotFoundError | NotADirectoryError):
                raise InvalidConfig(f"{path} cannot be read: {error.strerror}", field="home") from None
            raise InvalidConfig(
                f"there is no cluster at {self.folder} ({error.strerror}); af.Cluster(home=...) makes one",
                field="home",
            ) from None
        except msgspec.MsgspecError as error:
            with contextlib.suppress(OSError, msgspec.MsgspecError):
                return self.settings_in(self.folder / SETTINGS_COPY)
            raise self.damaged(error) from None

    def settings_in(self, path: Path) -> HomeSettings:
        """Decode `cluster.json` or its copy, and refuse a newer format."""
        data = _read(path)
        if (found := msgspec.json.decode(data, type=_Format).format) > FORMAT:
            raise InvalidConfig(
                f"{self.folder} has format {found}, this agentflow supports up to {FORMAT}; use the agentflow "
                "that made it",
                field="home",
            )
        try:
            return msgspec.json.decode(data, type=HomeSettings)
        except UnicodeDecodeError as error:
            raise msgspec.DecodeError(str(error)) from None

    def damaged(self, error: Exception) -> InvalidConfig:
        """Return the error for a `cluster.json` that is damaged and has no usable copy."""
        return InvalidConfig(
            f"{self.folder / SETTINGS} is damaged ({error}) and has no usable copy. The runs are not in that file. "
            f"Restore it from a backup; or run `agentflow stop {shlex.quote(str(self.folder))}`, delete the file, and "
            "open the home with the arguments that it was made with",
            field="home",
        )

    def write_settings(self, settings: HomeSettings) -> None:
        """Write the settings and their copy. The caller must hold the lock of `alone`."""
        for name in (SETTINGS_COPY, SETTINGS):
            _write(self.folder / name, msgspec.json.encode(settings))

    def check_release(self) -> None:
        """Raise `InvalidConfig` if the home's processes run an older, incompatible release."""
        settings = self.settings()
        if settings.format < FORMAT and any(map(self.is_alive, (*settings.masters, *settings.workers))):
            raise InvalidConfig(
                f"the processes at {self.folder} run an older release of agentflow, which this one cannot talk to; "
                f"end them with `agentflow stop {self.folder}` and open it again. Its runs and values stay",
                field="home",
            )

    def upgrade(self) -> None:
        """Mark the home with the current format, so that older releases refuse it. Call it before starting a node."""
        if self.settings().format < FORMAT:
            self.check_release()
            self.change(lambda settings: msgspec.structs.replace(settings, format=FORMAT))

    def change(self, change: Callable[[HomeSettings], HomeSettings]) -> HomeSettings:
        """Apply a function to the settings under the home's lock, and return the new settings."""
        with self.alone():
            made = change(self.settings())
            self.write_settings(made)
            return made

    def found(self, make: Callable[[], HomeSettings]) -> tuple[HomeSettings, bool]:
        """Return the settings and whether they are new. If there is no cluster yet, create it with `make()`."""
        with self.writing():
            for name in ("nodes", "disks", "certs"):
                make_folder(self.folder / name)
            # Running nodes wait for a missing folder of values to come back. If it were created empty, they
            # would treat all values as lost.
            if not (self.exists and self.living()):
                make_folder(self.folder / "values")
            self.folder.chmod(0o700)
            with self.alone():
                self._ignore_in_git()
                if self.exists:
                    return self.settings(), False
                made = make()
                self.write_settings(made)
                return made, True

    def _ignore_in_git(self) -> None:
        """Name our files one by one: a project may have its own folder `agents`, `nodes` or `output` here."""
        patterns = [SETTINGS, SETTINGS_COPY, "cluster.lock", "modules.json", "locks.db*", ".new-*"]
        patterns += [
            "certs/authority",
            "certs/user",
            "disks/before-recovery-*",
            "nodes/.new-*",
            "variables/.new-*",
        ]
        patterns += [f"{each}/master-[0-9]*" for each in ("certs", "nodes", "disks")]
        patterns += [f"{each}/worker-[0-9]*" for each in ("certs", "nodes", "output")]
        patterns += [f"{each}/{CLIENT_FILE}*" for each in ("agents", "nodes", "variables")]
        if (self.folder / "values").is_dir():  # otherwise it must not be created; see `found`
            patterns += [f"values/{each}" for each in VALUE_FILES]
        ignore_in_git(self.folder, *patterns)

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Convert an `OSError` in the block into an `InvalidConfig` that says how to make the folder usable."""
        try:
            yield
        except OSError as error:
            advice = _ADVICE.get(error.errno, "name a folder that you may write to")
            raise InvalidConfig(
                f"home={str(self.folder)!r} cannot be used: {error.strerror}; {advice}",
                field="home",
            ) from None

    @contextlib.contextmanager
    def alone(self) -> Iterator[None]:
        """Hold the home's lock, which excludes changes by other processes."""
        with locked(self.folder / "cluster.lock"):
            yield

    def has_values(self) -> bool:
        """Return whether the folder of values contains anything."""
        return any(each.name != GITIGNORE for each in (self.folder / "values").glob("*"))

    def module_folders(self) -> list[str]:
        """Return the import path for runs that earlier releases stored. Newer runs carry their own."""
        try:
            return msgspec.json.decode(_read(self.folder / "modules.json"), type=list[str])
        except (OSError, msgspec.MsgspecError):
            return []

    # --- its nodes ----------------------------------------------------------------------------------------

    def disk_of(self, node_id: NodeId) -> Path:
        """Return the path of a master's database."""
        return self.folder / "disks" / f"{node_id}.db"

    def certificate_of(self, name: str) -> Path:
        """Return the folder with a node's or client's certificate."""
        return self.folder / "certs" / name

    @property
    def output_folder(self) -> Path:
        """The folder with a subfolder for each worker, which holds the output buffers of its running tasks."""
        return self.folder / "output"

    def log_of(self, node_id: NodeId) -> Path:
        """Return the path of a node's log."""
        return self.folder / "nodes" / f"{node_id}.log"

    def rotated_logs(self, node_id: NodeId = "*") -> list[Path]:
        """Return the compressed older logs of a node, oldest first; by default those of all nodes."""
        found = (self.folder / "nodes").glob(f"{node_id}.log.*.gz")
        numbers = {path: int(number) for path in found if (number := path.name.split(".")[-2]).isdecimal()}
        return sorted(numbers, key=numbers.__getitem__)

    def node_file(self, node_id: NodeId) -> Path:
        """Return the path of the file in which a node publishes its address."""
        return self.folder / "nodes" / f"{node_id}.json"

    def node(self, node_id: NodeId) -> NodeFile | None:
        """Read a node's `NodeFile`; return None if it is missing or damaged."""
        try:
            return msgspec.json.decode(_read(self.node_file(node_id)), type=NodeFile)
        except (OSError, msgspec.MsgspecError, UnicodeDecodeError):
            return None

    def address_of(self, node_id: NodeId) -> tuple[str, int] | None:
        """Return a node's address, or None if it is not listening."""
        node_file = self.node(node_id)
        return (
            (node_file.host, node_file.port)
            if node_file is not None and node_file.port and self.is_alive(node_id)
            else None
        )

    def write_node(self, node_id: NodeId, told: NodeFile) -> None:
        """Write a node's `NodeFile`."""
        node_file = msgspec.structs.replace(told, folder=str(self.folder), machine=socket.gethostname())
        _write(self.node_file(node_id), msgspec.json.encode(node_file))

    def check_unmoved(self, nodes: Iterable[NodeId]) -> None:
        """Check that the folder was not moved while its processes ran, since they keep using the old path.

        Raises
        ------
        InvalidConfig
            If a running node knows the home by a path that no longer leads to this folder.
        """
        for node_id in nodes:
            node_file = self.node(node_id)
            if node_file is None or not node_file.folder or not self.is_alive(node_id):
                continue
            if not os.path.isdir(node_file.folder) or not os.path.samefile(node_file.folder, self.folder):
                raise InvalidConfig(
                    f"home={str(self.folder)!r} was moved while its cluster ran, whose processes look for it at "
                    f"{node_file.folder}; end them with `agentflow stop {shlex.quote(str(self.folder))}`, then open it again",
                    field="home",
                )

    def lock_node(self, node_id: NodeId) -> int:
        """Acquire a node's lock file until this process exits, and return the file descriptor.

        Raises
        ------
        Refused
            If the node is already running.
        """
        descriptor = node_lock.take(self.lock_file(node_id))
        if descriptor is None:
            raise Refused(f"{node_id} of {self.folder} is already running")
        return descriptor

    def is_alive(self, node_id: NodeId) -> bool:
        """Return whether a node's process exists, even if it is paused."""
        return node_lock.holder(self.lock_file(node_id)) is not None

    def living(self) -> list[NodeId]:
        """Return the nodes that are running. Only lock files are read, so it works if `cluster.json` is damaged."""
        nodes = sorted((path.stem for path in (self.folder / "nodes").glob("*.lock")), key=in_order)
        return [node for node in nodes if self.is_alive(node)]

    def signal(self, node_id: NodeId, number: int) -> bool:
        """Send a `node_lock.Signal` to a node's process; return False if it is not running."""
        pid = self._local_pid(node_id)
        return pid is not None and node_lock.send(self.lock_file(node_id), pid, number)

    def check_local(self) -> None:
        """Raise `Refused` if a node runs where this process cannot signal it, as on a host that shares the folder."""
        for node_id in self.living():
            self._local_pid(node_id)

    def _local_pid(self, node_id: NodeId) -> int | None:
        try:
            return node_lock.local_holder(self.lock_file(node_id))
        except node_lock.HeldElsewhere:
            node_file = self.node(node_id)
            host = f" (its host is named {node_file.machine!r})" if node_file and node_file.machine else ""
            raise Refused(
                f"{node_id} of {self.folder} runs on another host, in another container or as another user{host}; no "
                "process was started or signalled. A home serves one machine: use it there, or run "
                f"`agentflow stop {shlex.quote(str(self.folder))}` there and then open it here"
            ) from None

    def await_end(self, node_id: NodeId, timeout_s: float) -> bool:
        """Wait until a node's process has exited; return False on timeout."""
        limit = time.monotonic() + timeout_s
        while self.is_alive(node_id):
            if time.monotonic() > limit:
                return False
            time.sleep(0.002)
        return True

    def mark_stopped(self, node_id: NodeId, is_stopped: bool) -> None:
        """Record whether a node was paused or killed on purpose, which prevents its automatic restart."""
        mark = self.folder / "nodes" / f"{node_id}.stopped"
        if is_stopped:
            mark.touch(mode=0o600)
        else:
            mark.unlink(missing_ok=True)

    def is_stopped(self, node_id: NodeId) -> bool:
        """Return whether a node was paused or killed on purpose, and has not been resumed or restarted."""
        return os.path.exists(f"{self.folder}/nodes/{node_id}.stopped")

    def supervise(self, node_id: NodeId) -> None:
        """Record that a node is to be restarted if its process dies."""
        (self.folder / "nodes" / f"{node_id}.supervised").touch(mode=0o600)

    def end_supervision(self, node_id: NodeId = "*") -> None:
        """Undo `supervise`, by default for all nodes. It only deletes files, so it works on a full disk."""
        for mark in (self.folder / "nodes").glob(f"{node_id}.supervised"):
            retry_in_use(mark.unlink, missing_ok=True)

    def is_supervised(self, node_id: NodeId) -> bool:
        """Return whether a node is to be restarted if its process dies."""
        return os.path.exists(f"{self.folder}/nodes/{node_id}.supervised") and not self.is_stopped(node_id)

    def mark_working(self, node_id: NodeId) -> None:
        """Record that a worker's process has been given a task."""
        (self.folder / "nodes" / f"{node_id}.working").touch(mode=0o600)

    def pop_working(self, node_id: NodeId) -> bool:
        """Undo `mark_working`, and return whether there was a mark to remove."""
        try:
            retry_in_use((self.folder / "nodes" / f"{node_id}.working").unlink)
        except OSError:  # a mark that cannot be removed says nothing about the latest process
            return False
        return True

    def lock_file(self, node_id: NodeId) -> str:
        """Return the path of a node's lock file."""
        return f"{self.folder}/nodes/{node_id}.lock"  # a hot path, where `Path` is too slow


def new_cluster_id() -> str:
    """Return a random cluster id."""
    return secrets.token_hex(8)


def _read(path: Path) -> bytes:
    return retry_in_use(path.read_bytes)


def _write(path: Path, data: bytes) -> None:
    # Imported late: `agentflow.objects` is slow to import, and a starting node must take its lock first.
    from agentflow.objects.folder_writes import write_file

    write_file(str(path), [data], is_durable=True)
