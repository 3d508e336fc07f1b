"""The safety net for native code and other programs, whose files no hook sees.

While such a call runs, its `Window` collects what happens in the working directory and in the folders that the call names.
The system does not say who opened a file, so it counts for every open window unless it is explained: a hook has seen that
opening, or the file was given to another call of the same function. A file too many only costs a recomputation.
"""

from __future__ import annotations

import os
import re
import tempfile
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Final

import msgspec

from agentflow._util.system.forks import free_in_children, in_children
from agentflow.errors.user_code import is_installed
from agentflow.execution.file_facts.inotify import EventKind, FileEvent, Inotify

DRAIN_SECS: Final = 0.05
"""How often events are read while a call runs. Linux queues 16,384 of them."""

PROBE_SECS: Final = 1.0
"""A writer may look at the file that it replaces. A change that comes later than this after a read is an edit."""

_NOT_DATA: Final = (".ipynb", ".lock", ".so", ".swp", "-journal", "-shm", "~")
_NOT_OUTPUT: Final = (".log", ".md", ".pyc")
"""The endings of files that Jupyter, editors and loggers use all the time, and of those that they only write."""

_SYSTEM: Final = re.compile(r"^/(?:dev(?!/shm/)|etc|proc|sys)\b|/s?bin$")


class PathUse(msgspec.Struct, gc=False):
    """What has happened to a path during a call. Times are on the monotonic clock."""

    is_folder: bool = False
    openings: int = 0
    """Those that no hook has explained."""
    read_at: float | None = None
    written_at: float | None = None
    is_explained: bool = False
    owner: PathUse | None = None
    """The record of an overlapping call of the same function that was given the file."""
    unowned: int = 0
    """Those of the `openings` at which no such call was running."""

    @property
    def is_edited(self) -> bool:
        """Whether it was changed after it had been read."""
        if self.read_at is None or self.written_at is None:
            return False
        return self.written_at - self.read_at > PROBE_SECS


class Window:
    """The events during one call. The lock of its `FolderWatch` guards it until it is closed.

    Attributes
    ----------
    given : set of str
        The paths that the call has named.
    unwatched_reason : str
        Why events may be missing because a folder is not watched, or "".
    has_overflowed : bool
        Whether events were lost.
    has_program : bool
        Whether the call has started another program.
    has_path : bool
        Whether the call's code or arguments have a path, or a piece of one.
    """

    def __init__(self, function: str) -> None:
        self.function = function
        self.given: set[str] = set()
        self.unwatched_reason = ""
        self.has_overflowed = self.has_program = self.has_path = False
        self.opened_ns = time.time_ns()
        self._uses: dict[str, PathUse] = {}

    def use_of(self, path: str) -> PathUse:
        """Return the record of a path."""
        return self._uses.get(path) or self._uses.setdefault(path, PathUse())

    def add(self, event: FileEvent, now: float, owner: Window | None) -> None:
        """Note an event, and the running call of the same function that was given its file."""
        if event.kind is EventKind.OVERFLOW:
            self.has_overflowed = True
            return
        use = self.use_of(event.path)
        use.is_folder = event.is_folder
        if event.kind is EventKind.OPENED:
            self.count(event.path, 1, owner)
        elif event.kind is EventKind.READ:
            use.read_at = use.read_at or now
        else:
            use.written_at = use.written_at or now

    def count(self, path: str, openings: int, owner: Window | None) -> None:
        """Count an opening, or with -1 its explanation."""
        use = self.use_of(path)
        use.openings += openings
        if owner is None:
            use.unowned += openings
        elif owner is not self:
            use.owner = owner.use_of(path)

    def unexplained(self) -> Iterator[tuple[str, PathUse]]:
        """Yield the paths that the call may have used without a hook noticing."""
        # How often the call's own file of each kind was opened. The file of another call that was opened more
        # often is also read by someone else, as a baseline is.
        usual: dict[str, int] = {}
        for path in self.given & self._uses.keys():
            kind, openings = os.path.splitext(path)[1], self._uses[path].openings
            usual[kind] = min(usual.get(kind, openings), openings)
        for path, use in self._uses.items():
            owner = None if use.unowned > 0 or path in self.given else use.owner
            is_anothers = owner is not None and owner.openings <= usual.get(os.path.splitext(path)[1], -1)
            is_used = use.openings > 0 or use.written_at is not None
            if is_used and not (use.is_explained or is_anothers) and (data := self._data_behind(path, use)):
                yield data, use

    def _data_behind(self, path: str, use: PathUse) -> str:
        """Return the path that counts for an event, or ""."""
        name = os.path.basename(path)
        if use.is_folder:
            # Within this process the hooks see listings, apart from GDAL's look for the companions of a file.
            return path if self.has_program and name != "__pycache__" else ""
        is_written = use.written_at is not None
        # The program often saves the results of a map while its calls wait for a service, and that must not outdate them.
        if is_written and not (self.has_path or self.has_program):
            return ""
        if name.endswith(_NOT_DATA) or (is_written and (name.startswith(".") or name.endswith(_NOT_OUTPUT))):
            return ""
        if not name.endswith((".py", ".pyc")):
            return path
        # The modules of this process count by their code. One that is only written was saved by an editor.
        if not self.has_program or (is_written and not use.is_edited):
            return ""
        folder, parent = os.path.split(os.path.dirname(path))
        return os.path.join(folder, f"{name.partition('.')[0]}.py") if parent == "__pycache__" else path


class FolderWatch:
    """The open windows of this process, and the folders that it watches for them.

    Its methods are thread-safe, and any thread may test whether there are `windows`.
    """

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._inotify: Inotify | None = None
        self.windows: set[Window] = set()
        self._reader: threading.Thread | None = None
        in_children(self._forget)

    def open(self, function: str, places: Iterable[str]) -> Window:
        """Begin a window for a call of a function. It covers the working directory and some `places`, as for `widen`."""
        window = Window(function)
        with self._lock:
            self.widen(window, [os.getcwd(), *places])
            self.windows.add(window)
            if self._reader is None and self._inotify is not None:
                self._reader = threading.Thread(target=self._read, name="agentflow-watch", daemon=True)
                self._reader.start()
        return window

    def widen(self, window: Window, places: Collection[str]) -> None:
        """Make a window cover the folders of some absolute paths that its call was given. They need not exist."""
        folders = {(_folder_of(place), not os.path.isfile(place)) for place in places}
        with self._lock:
            window.given.update(places)
            try:
                inotify = self._inotify = self._inotify or Inotify()
            except OSError as error:
                window.unwatched_reason = str(error)
                return
            self._drain()  # it brings the folders up to date
            for folder, is_recursive in sorted(folders):
                # Beside a file only its companions matter, such as the attributes of a shapefile.
                if folder and not inotify.watch(folder, is_recursive=is_recursive):
                    window.unwatched_reason = f"{folder} has too many subfolders to watch"
            self._drain()

    def explain(self, path: str, *, is_written: bool = False) -> None:
        """Note that an observed call, or the cache, is about to open a file once, or to write it."""
        if self.windows:
            with self._lock:
                owners = self._owners_of(path)
                for window in self.windows:
                    window.count(path, -1, owners.get(window.function))
                    window.use_of(path).is_explained |= is_written

    def uses_in(self, window: Window) -> list[tuple[str, PathUse]]:
        """List what is `unexplained` so far in a window that may be another thread's."""
        with self._lock:
            self._drain()
            return list(window.unexplained())

    def close(self, window: Window) -> None:
        """End a window, which then belongs to the caller."""
        with self._lock:
            self._drain()
            self.windows.discard(window)

    def stop(self) -> None:
        """Stop watching, until the next window is opened."""
        with self._lock:
            if self._inotify is not None:
                self._inotify.close()
                self._inotify = None

    def _read(self) -> None:
        while True:
            time.sleep(DRAIN_SECS)
            with self._lock:
                if not self.windows:
                    self._reader = None
                    return
                self._drain()

    def _drain(self) -> None:
        now = time.monotonic()
        for event in self._inotify.events() if self._inotify else ():
            owners = self._owners_of(event.path)
            for window in self.windows:
                window.add(event, now, owners.get(window.function))

    def _owners_of(self, path: str) -> dict[str, Window]:
        return {window.function: window for window in self.windows if path in window.given}

    def _forget(self) -> None:
        """Leave the events to the parent, after a fork."""
        self.windows, self._reader = set(), None
        self.stop()


def _folder_of(path: str) -> str:
    """Return the nearest folder that exists, or "" if everybody's files are there."""
    while not os.path.isdir(path) and path != os.path.dirname(path):
        path = os.path.dirname(path)
    is_public = path in (os.path.dirname(path), tempfile.gettempdir()) or _SYSTEM.search(path)
    return "" if (is_public or is_installed(path)) and path != os.getcwd() else path


WATCH: Final = FolderWatch()
