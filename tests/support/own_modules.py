"""Modules of the user's own, in files that worker processes can import."""

import importlib
import itertools
import linecache
import re
import sys
import textwrap
import warnings
from contextlib import contextmanager

from polling import SOON

from agentflow.introspection.cells import register_cell

_numbers = itertools.count(1)


class Project:
    """A folder of modules, and a notebook that imports them.

    A module has a new name in each project, so that one cluster can serve many tests. Sources and cells call it `config`
    or `helpers`.
    """

    def __init__(self, folder):
        self.folder = folder
        self.names = {"__name__": "__main__"}
        self._suffix = f"_{next(_numbers)}"
        self._sources = {}
        self._cells = []

    def write(self, **sources):
        self._sources |= sources
        for name, source in sources.items():
            (self.folder / f"{name}{self._suffix}.py").write_text(self._renamed(source))
        importlib.invalidate_caches()
        self.run("import agentflow as af\nimport " + ", ".join(sources))
        return self

    def run(self, cell):
        source, file = self._renamed(cell), f"<cell {len(self._cells)} of project{self._suffix}>"
        register_cell(file, source.splitlines(keepends=True))
        self._cells.append(file)
        exec(compile(source, file, "exec"), self.names)

    def get(self, expression):
        return eval(self._renamed(expression), self.names)

    def restarted(self):
        """Return the project with its modules as they are in their files."""
        self.forget()
        self._suffix = f"_{next(_numbers)}"
        return self.write(**self._sources)

    def forget(self):
        for name in self._sources:
            sys.modules.pop(name + self._suffix, None)
        while self._cells:
            linecache.cache.pop(self._cells.pop(), None)

    def map(self, cluster, function, items=range(3), **options):
        """Return the results of a map, and the texts of its warnings."""
        with self.warnings() as texts:
            results = cluster.map(self.get(function), items, **options).result(timeout=SOON)
        return results, texts

    @contextmanager
    def warnings(self):
        texts = []
        with warnings.catch_warnings(record=True) as shown:
            warnings.simplefilter("always")
            yield texts
        texts += [re.sub(rf"(config|helpers){self._suffix}\b", r"\1", str(each.message)) for each in shown]

    def _renamed(self, source):
        return re.sub(r"\b(config|helpers)\b", rf"\1{self._suffix}", textwrap.dedent(source))


_BODY = "def model(): return int(pathlib.Path(FILE).read_text()), os.urandom(8)"

# The module, the cell, and the statement that clears the memo.
RELOADED = {
    "a module's loader": (f"@af.once_per_process\n{_BODY}", "get = config.model", "config.model.release()"),
    "a notebook's loader": ("", f"@af.once_per_process\n{_BODY}\nget = model", "model.release()"),
    "a module's memo": (f"@functools.cache\n{_BODY}", "get = config.model", "config.model.cache_clear()"),
    "a memoized method": (
        f"class A:\n @staticmethod\n @functools.lru_cache\n {_BODY}",
        "get = lambda: config.A.model()",
        "config.A.model.cache_clear()",
    ),
}


def check_reloading(project, cluster, kind, file):
    """Check that the only process of a cluster loads a model again after the program has cleared it, and only then."""
    module, cell, clear = RELOADED[kind]
    prelude = f"import functools, os, pathlib\nimport agentflow as af\nFILE = {str(file)!r}\n"
    project.write(config=prelude + module).run(f"{prelude}{cell}\ndef use(_): return get()")
    for weight in (1, 2):
        file.write_text(str(weight))
        project.run(clear)
        (first,), (second,) = (set(project.map(cluster, "use")[0]) for _ in range(2))
        assert (first[0], second) == (weight, first)
    run = cluster.submit(project.get("use"), 0).wait(SOON)
    file.write_text("3")
    project.run(clear)
    assert run.retry(failed_only=False).result(timeout=SOON)[0] == 3
