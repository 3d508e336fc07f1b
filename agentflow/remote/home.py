"""The folder of a cluster whose nodes are processes: what it is, who its nodes are, and which of them live.

Law: whether a node lives is told by its lock file alone; see `node_lock`. Files are replaced whole, and only their owner can read them.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import shlex
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from agentflow._util.portable_files import locked, make_folder, retry_in_use, sync_file, sync_folder
from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId, in_order
from agentflow.remote import node_lock

__all__ = ["Home", "HomeSettings", "NodeFile", "WorkerSettings"]

FORMAT: Final = 3
"""The format of `cluster.json` and of the folder. Formats 1 and 2 differ only in the format of the masters' disks."""


SETTINGS: Final = "cluster.json"
SETTINGS_COPY: Final = "cluster.copy.json"
"""Is read when `cluster.json` is damaged. A home without it gets one when it is opened."""


_ADVICE: Final[dict[int | None, str]] = {
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT), "make room on its disk, then open it again"),
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "close some files, or raise the limit (`ulimit -n`)"),
}


class _Format(msgspec.Struct, frozen=True):
    """The one field that `cluster.json` has in every format."""

    format: int


class WorkerSettings(msgspec.Struct, frozen=True):
    """What a worker offers, and what runs its tasks; see `WorkerSpec`."""

    group: str = "default"
    max_tasks: int = 4
    cpu_cores: float = 4.0
    gpu_count: int = 0
    resources: dict[str, float] = {}
    attributes: dict[str, str | float | bool] = {}
    executor: str = "threads"


class HomeSettings(msgspec.Struct, frozen=True):
    """What `cluster.json` holds.

    Parameters
    ----------
    format : int
        Of this file and the folder.
    cluster : str
        The cluster's own id, which its certificates name.
    began : float
        Unix time of its beginning, from which all its processes count.
    asked : dict
        The numbers of masters and workers that it was made with.
    raft, health : dict
        Settings of `RaftConfig` and `HealthCheckConfig`; `peers` of the first are the founding members.
    masters, workers : tuple, dict
        The nodes there are.
    made : tuple of int
        How many masters and workers there ever were: names are not used again.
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


class NodeFile(msgspec.Struct, frozen=True):
    """What a node tells of its process: where it listens (port 0: not yet), how often it was started, and its home."""

    host: str
    port: int
    life: int
    folder: str = ""


class Home:
    """The folder of a cluster of processes.

    Parameters
    ----------
    folder : path
        Where it is; made if there is none.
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
        """Whether a cluster was made here."""
        return (self.folder / SETTINGS).is_file()

    def settings(self) -> HomeSettings:
        """Read what the cluster is; from the copy, if `cluster.json` is damaged."""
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
        """Make the error for a `cluster.json` that is damaged and has no usable copy."""
        return InvalidConfig(
            f"{self.folder / SETTINGS} is damaged ({error}) and has no usable copy. The runs are not in that file. "
            f"Restore it from a backup; or run `agentflow stop {shlex.quote(str(self.folder))}`, delete the file, and "
            "open the home with the arguments that it was made with",
            field="home",
        )

    def write_settings(self, settings: HomeSettings) -> None:
        """Store the settings and their copy; the caller is `alone`."""
        for name in (SETTINGS_COPY, SETTINGS):
            _replace(self.folder / name, msgspec.json.encode(settings))

    def check_release(self) -> None:
        """Refuse a home whose processes run a release that this one cannot talk to."""
        settings = self.settings()
        if settings.format < FORMAT and any(map(self.is_alive, (*settings.masters, *settings.workers))):
            raise InvalidConfig(
                f"the processes at {self.folder} run an older release of agentflow, which this one cannot talk to; "
                f"end them with `agentflow stop {self.folder}` and open it again. Its runs and values stay",
                field="home",
            )

    def upgrade(self) -> None:
        """Give a home this format before this release starts a node there: older ones then refuse it."""
        if self.settings().format < FORMAT:
            self.check_release()
            self.change(lambda settings: msgspec.structs.replace(settings, format=FORMAT))

    def change(self, change: Callable[[HomeSettings], HomeSettings]) -> HomeSettings:
        """Change the settings, one process at a time; return the new ones."""
        with self.alone():
            made = change(self.settings())
            self.write_settings(made)
            return made

    def found(self, make: Callable[[], HomeSettings]) -> tuple[HomeSettings, bool]:
        """Give the settings, made now if there is no cluster yet; and whether they were."""
        with self.writing():
            for name in ("nodes", "disks", "certs"):
                make_folder(self.folder / name)
            # Running nodes wait for values that are away; in an empty folder they would all count as lost.
            if not (self.exists and self.living()):
                make_folder(self.folder / "values")
            self.folder.chmod(0o700)
            with self.alone():
                if self.exists:
                    return self.settings(), False
                made = make()
                self.write_settings(made)
                return made, True

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Say of a folder that cannot be written to what is wrong with it: it is full, or another user's."""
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
        """Let no other process change the home meanwhile."""
        with locked(self.folder / "cluster.lock"):
            yield

    def has_values(self) -> bool:
        """Whether anything was ever stored in the folder of the values."""
        return any((self.folder / "values").glob("*"))

    def module_folders(self) -> list[str]:
        """Return the folders from which runs of earlier releases import modules; later runs name their own."""
        try:
            return msgspec.json.decode(_read(self.folder / "modules.json"), type=list[str])
        except (OSError, msgspec.MsgspecError):
            return []

    # --- its nodes ----------------------------------------------------------------------------------------

    def disk_of(self, node_id: NodeId) -> Path:
        """Name the file of a master's disk."""
        return self.folder / "disks" / f"{node_id}.db"

    def certificate_of(self, name: str) -> Path:
        """Name the folder of a node's certificate, or of a client's."""
        return self.folder / "certs" / name

    def log_of(self, node_id: NodeId) -> Path:
        """Name the file that a node's process writes its log to."""
        return self.folder / "nodes" / f"{node_id}.log"

    def node_file(self, node_id: NodeId) -> Path:
        """Name the file in which a node's process tells where it listens."""
        return self.folder / "nodes" / f"{node_id}.json"

    def node(self, node_id: NodeId) -> NodeFile | None:
        """Read what a node told of its process last; None if it never ran."""
        try:
            return msgspec.json.decode(_read(self.node_file(node_id)), type=NodeFile)
        except (OSError, msgspec.MsgspecError, UnicodeDecodeError):
            return None

    def address_of(self, node_id: NodeId) -> tuple[str, int] | None:
        """Return where a node listens; None while it does not."""
        told = self.node(node_id)
        return (told.host, told.port) if told is not None and told.port and self.is_alive(node_id) else None

    def write_node(self, node_id: NodeId, told: NodeFile) -> None:
        """Tell where a node is."""
        told = msgspec.structs.replace(told, folder=str(self.folder))
        _replace(self.node_file(node_id), msgspec.json.encode(told))

    def check_unmoved(self, nodes: Iterable[NodeId]) -> None:
        """Refuse a folder that was moved under processes that live: they look for values where it was.

        Raises
        ------
        InvalidConfig
            If one of the nodes knows the home by a path that does not lead here.
        """
        for node_id in nodes:
            told = self.node(node_id)
            if told is None or not told.folder or not self.is_alive(node_id):
                continue
            if not os.path.isdir(told.folder) or not os.path.samefile(told.folder, self.folder):
                raise InvalidConfig(
                    f"home={str(self.folder)!r} was moved while its cluster ran, whose processes look for it at "
                    f"{told.folder}; end them with `agentflow stop {shlex.quote(str(self.folder))}`, then open it again",
                    field="home",
                )

    def lock_node(self, node_id: NodeId) -> int:
        """Take the lock that says that a node lives, for as long as this process does.

        Raises
        ------
        Refused
            If the node lives already.
        """
        descriptor = node_lock.take(self.lock_file(node_id))
        if descriptor is None:
            raise Refused(f"{node_id} of {self.folder} runs already; one process is one node")
        return descriptor

    def is_alive(self, node_id: NodeId) -> bool:
        """Whether a node's process lives; one that is stopped does."""
        return node_lock.holder(self.lock_file(node_id)) is not None

    def living(self) -> list[NodeId]:
        """Name the nodes whose processes live, by their lock files alone: `cluster.json` may be damaged."""
        nodes = sorted((path.stem for path in (self.folder / "nodes").glob("*.lock")), key=in_order)
        return [node for node in nodes if self.is_alive(node)]

    def signal(self, node_id: NodeId, number: int) -> bool:
        """Send a `node_lock.Signal` to a node's process; False if it does not live."""
        return node_lock.send(self.lock_file(node_id), number)

    def await_end(self, node_id: NodeId, timeout_s: float) -> bool:
        """Wait until a node's process has ended; False if it has not in time."""
        limit = time.monotonic() + timeout_s
        while self.is_alive(node_id):
            if time.monotonic() > limit:
                return False
            time.sleep(0.002)
        return True

    def mark_stopped(self, node_id: NodeId, is_stopped: bool) -> None:
        """Note whether somebody has stopped a node: its process stands still, or was killed."""
        mark = self.folder / "nodes" / f"{node_id}.stopped"
        if is_stopped:
            mark.touch(mode=0o600)
        else:
            mark.unlink(missing_ok=True)

    def is_stopped(self, node_id: NodeId) -> bool:
        """Whether somebody has stopped a node, and nobody has let it go on or started it again."""
        return os.path.exists(f"{self.folder}/nodes/{node_id}.stopped")

    def lock_file(self, node_id: NodeId) -> str:
        """Name the file by which a node's process is found."""
        return f"{self.folder}/nodes/{node_id}.lock"  # joined so often that a `Path` would show


def new_cluster_id() -> str:
    """Give a cluster a name of its own, which nobody can guess."""
    return secrets.token_hex(8)


def _read(path: Path) -> bytes:
    return retry_in_use(path.read_bytes)


def _replace(path: Path, data: bytes) -> None:
    """Write a file durably, whole or not at all."""
    beside = path.with_name(f".{path.name}.{os.getpid()}")
    descriptor = os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            sync_file(file.fileno())
    except OSError:
        beside.unlink(missing_ok=True)
        raise
    retry_in_use(os.replace, beside, path)
    sync_folder(path.parent)
