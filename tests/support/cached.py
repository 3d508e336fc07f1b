"""Notebooks for the tests of the cache: source that is run afresh, as after a restart of the kernel."""

import atexit
import builtins
import contextlib
import functools
import itertools
import json
import sys
import tempfile
import textwrap
from pathlib import Path
from unittest import mock

from msgspec.structs import replace

import agentflow as af
from agentflow.execution.cache import key_maker, serving
from agentflow.execution.cache.folder import FORMAT, MARKER, CacheFolder
from agentflow.execution.fingerprints.value_hash import digest_of

_cells = itertools.count(1)


@functools.cache
def _shell():
    from IPython.core.interactiveshell import InteractiveShell
    from traitlets.config import Config

    atexit.register((profile := tempfile.TemporaryDirectory()).cleanup)
    # The other tests of this process must not find themselves in IPython.
    with mock.patch.dict(vars(builtins)), mock.patch.object(sys, "path", list(sys.path)):
        main = sys.modules["__main__"]
        shell = InteractiveShell(config=Config(HistoryManager={"enabled": False}), ipython_dir=profile.name)
        sys.modules["__main__"] = main
    atexit.unregister(shell.atexit_operations)
    return shell


def run_in_ipython(cell: str) -> dict:
    """Run a cell in a new namespace of IPython, and return that."""
    shell = _shell()
    shell.init_create_namespaces()
    shell.init_user_ns()
    shell.run_cell(cell, silent=True).raise_error()
    return shell.user_ns


class Notebook:
    """Runs source in a new namespace each time, in IPython or as a script. Its functions report calls with `called(name)`."""

    def __init__(self, folder: Path, *, in_ipython: bool = True):
        self._in_ipython = in_ipython
        self.folder = folder
        self.cache = folder / "cache"
        self._log = folder / "calls.log"

    def restart(self, source: str, **edits: str) -> dict:
        """Run source under a new file name and at new line numbers. An edit replaces the line that assigns or defines."""
        source, number = textwrap.dedent(source), next(_cells)
        for name, line in edits.items():
            lines = source.splitlines()
            (at,) = [at for at, each in enumerate(lines) if each.startswith((f"{name} =", f"def {name}("))]
            source = "\n".join([*lines[:at], line, *lines[at + 1 :]])
        prelude = (
            "import agentflow as af\n"
            "def called(name):\n"
            f"    with open({str(self._log)!r}, 'a') as log: log.write(f'{{name}}\\n')\n"
        )
        cell = "#\n" * number + f"FOLDER = {str(self.folder)!r}\n{prelude}{source}"
        if self._in_ipython:
            return run_in_ipython(cell)
        names = {"__name__": "__main__"}
        exec(compile(cell, f"<cell {number}>", "exec"), names)
        return names

    def calls(self) -> list[str]:
        """Return the calls since the last time, sorted."""
        found = self._log.read_text().split() if self._log.exists() else []
        self._log.unlink(missing_ok=True)
        return sorted(found)

    def entries(self) -> list[Path]:
        """Return the files that hold the entries and their values."""
        return sorted(self.cache.glob("*/*"))

    def cluster(self, **settings) -> af.Cluster:
        """Start a small cluster with the cache."""
        return af.Cluster(**{"masters": 1, "workers": 1, "cache": self.cache, **settings})

    def lasting_cluster(self) -> af.Cluster:
        """Start a cluster for several tests. Its only thread is started here, so that no test seems to leave it behind."""
        cluster = self.cluster(max_tasks=1)
        cluster.submit(int, cache=af.Option(False)).wait()
        return cluster


@contextlib.contextmanager
def as_release_0_9(cache: Path):
    """Store results under the keys of release 0.9 within a block, and then mark the folder as upgraded."""
    present_keys = key_maker.CallKeys.of

    def former_keys(*args):
        return {
            task: replace(key, digest=key.former_digests[0], former_digests=(), forms=(), version_digest=b"")
            if key.digest
            else key
            for task, key in present_keys(*args).items()
        }

    with (
        mock.patch.object(key_maker.CallKeys, "of", former_keys),
        mock.patch.object(CacheFolder, "is_upgraded", return_value=True),
        mock.patch.object(serving, "counted_item", digest_of),
    ):
        yield
    (cache / MARKER).write_text(json.dumps({"format": FORMAT, "upgraded": True}))


def observing(cluster):
    """Return a cluster that observes the files of its calls from now on, as it does after its first `reuse=`."""
    cluster._runs.start_caching()
    return cluster


def cached_tasks(run) -> list[str]:
    """Return the tasks of a run that came from the cache."""
    tasks = run.wait().frames.tasks()
    return sorted(tasks.task[tasks.cached])


def reasons(cluster, flow) -> dict[str, str]:
    """Return the reason of each outdated task."""
    table = cluster.outdated(flow)
    return dict(zip(table.task, table.reason, strict=True))


def close_files_of_xarray():
    """Close what earlier runs have left open. From 2026.12 on, xarray would go on reading it."""
    from xarray.backends.file_manager import FILE_CACHE

    while FILE_CACHE:
        FILE_CACHE.popitem()[1].close()


MEMOIZED = """
    from pathlib import Path
    cache = af.Cache(FOLDER + "/cache")
    @cache.memoize
    def load(shop): called("load"); return int(Path(FOLDER, shop + ".txt").read_text())
    def report(shop): called("report"); return load(shop) + 1
"""


def check_memoized_calls_in_tasks(cluster, folder):
    """Check that the tasks of a cluster with the cache of a `Notebook` share the results of memoized calls."""
    book = Notebook(folder)
    names = book.restart(MEMOIZED)
    load, report = names["load"], names["report"]
    for shop in ("north", "south"):
        (folder / f"{shop}.txt").write_text("1")
    load("north")
    book.calls()
    for calls in (["load", "report", "report"], []):
        assert (cluster.map(report, ["north", "south"]).result(), book.calls()) == ([2, 2], calls)
    assert (load("south"), book.calls()) == (1, [])
    (folder / "north.txt").write_text("10")
    assert (cluster.map(report, ["north", "south"]).result(), book.calls()) == ([11, 2], ["load", "report"])
