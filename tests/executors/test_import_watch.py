"""The watch spans each outermost import exactly, on the importing thread, and leaves no trace."""

import contextlib
import importlib.util
import sys
import threading
from importlib.machinery import ModuleSpec, SourceFileLoader

import pytest
from polling import SOON, until

from agentflow.execution.processes.importer import Importer
from agentflow.execution.reach.local_code import Source
from agentflow.executors.import_watch import ImportWatch


@pytest.fixture
def events(tmp_path, monkeypatch):
    """The beginnings and ends of watched imports. The modules `watched_*` in `tmp_path` may add to `sys.events`."""
    seen = []

    @contextlib.contextmanager
    def around():
        seen.append("begin")
        yield
        seen.append("end")

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "events", seen, raising=False)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    ImportWatch(around).install()
    yield seen
    for name in [name for name in sys.modules if name.startswith("watched_")]:
        del sys.modules[name]


def test_only_the_outermost_import_is_watched_and_its_module_shows_nothing_of_that(events, tmp_path):
    (tmp_path / "watched_outer.py").write_text("import sys, watched_inner\nsys.events.append('outer')")
    (tmp_path / "watched_inner.py").write_text("import watched_outer")
    assert importlib.util.find_spec("watched_inner").name == "watched_inner"
    module = importlib.import_module("watched_outer")
    assert events == ["begin", "outer", "end"]
    assert (type(module.__spec__), type(module.__loader__)) == (ModuleSpec, SourceFileLoader)


def test_a_failed_import_ends_although_its_error_is_kept(events, tmp_path):
    (tmp_path / "watched_broken.py").write_text("1 / 0")
    with pytest.raises(ZeroDivisionError) as raised:
        import watched_broken  # noqa: F401
    assert events == ["begin", "end"]
    assert len(raised.traceback) == 2


def test_an_import_ends_before_its_thread_goes_on_although_another_one_waits_for_it(events, tmp_path):
    waiter = threading.Thread(target=importlib.import_module, args=("watched_slow",))

    def start_waiter():
        waiter.start()
        until(lambda: importlib._bootstrap._blocking_on.get(waiter.ident))

    (tmp_path / "watched_slow.py").write_text("import sys\nsys.events.pop(0)()")
    events.append(start_waiter)
    importlib.import_module("watched_slow")
    events.append("next statement")
    waiter.join(SOON)
    assert events == ["begin", "end", "next statement"]


def test_the_import_of_a_source_that_came_with_a_run_is_watched(events, tmp_path):
    importer = Importer()
    importer.sources = {"watched_sent": Source(str(tmp_path / "watched_sent.py"), b"")}
    importer.install()
    importlib.import_module("watched_sent")
    assert events == ["begin", "end"]
