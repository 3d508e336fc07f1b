"""Notebooks for the tests of the cache: source that is run afresh, as after a restart of the kernel."""

import itertools
import textwrap
from pathlib import Path

import agentflow as af

_cells = itertools.count(1)


class Notebook:
    """Runs source in a new namespace each time. Its functions report their calls with `called(name)`."""

    def __init__(self, folder: Path):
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
        names = {"__name__": "__main__", "FOLDER": str(self.folder)}
        exec(compile("\n" * number + prelude + source, f"<cell {number}>", "exec"), names)
        return names

    def calls(self) -> list[str]:
        """Return the calls since the last time, sorted."""
        found = self._log.read_text().split() if self._log.exists() else []
        self._log.unlink(missing_ok=True)
        return sorted(found)

    def entries(self) -> list[Path]:
        """Return the files of the entries."""
        return sorted((self.cache / "entries").iterdir())

    def cluster(self, **settings) -> af.Cluster:
        """Start a small cluster with the cache."""
        return af.Cluster(**{"masters": 1, "workers": 1, "cache": self.cache, **settings})

    def lasting_cluster(self) -> af.Cluster:
        """Start a cluster for several tests. Its only thread is started here, so that no test seems to leave it behind."""
        cluster = self.cluster(max_tasks=1)
        cluster.submit(int, cache=af.Option(False)).wait()
        return cluster


def cached_tasks(run) -> list[str]:
    """Return the tasks of a run that came from the cache."""
    tasks = run.wait().frames.tasks()
    return sorted(tasks.task[tasks.cached])


def reasons(cluster, flow) -> dict[str, str]:
    """Return the reason of each outdated task."""
    table = cluster.outdated(flow)
    return dict(zip(table.task, table.reason, strict=True))
