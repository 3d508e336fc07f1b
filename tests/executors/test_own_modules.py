"""Which modules are the program's own, and when they are imported anew."""

import importlib
import importlib.util
import os
import subprocess
import sys

import pytest

from agentflow.execution.processes.importer import Importer
from agentflow.executors.own_modules import Reloads


@pytest.fixture(autouse=True)
def _modules():
    """To this process, the tests are its own modules: put back what was forgotten."""
    before = sys.modules.copy()
    yield
    for name in sys.modules.keys() - before.keys():
        del sys.modules[name]
    sys.modules.update(before)


@pytest.fixture
def module(tmp_path, monkeypatch):
    """One that a person wrote, with another that uses it."""
    (tmp_path / "own_part.py").write_text("answer = 1")
    (tmp_path / "own_whole.py").write_text("from own_part import answer")
    monkeypatch.syspath_prepend(tmp_path)
    return importlib.import_module("own_whole")


@pytest.fixture
def importer(monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [made := Importer(), *sys.meta_path])
    return made


def test_nothing_is_forgotten_while_nothing_is_edited(importer, module):
    assert importer.unload_edited() == importer.unload_edited() == []
    assert sys.modules["own_whole"] is module


def test_who_uses_an_edited_module_is_imported_anew_too(importer, module, tmp_path):
    (tmp_path / "own_part.py").write_text("answer = 2")
    assert importer.unload_edited() == ["own_part"]
    assert importlib.import_module("own_whole").answer == 2
    assert module.answer == 1
    assert importer.unload_edited() == []


def test_what_was_removed_stays_as_it_was(importer, module, tmp_path):
    (tmp_path / "own_part.py").unlink()
    assert importer.unload_edited() == []


def test_installed_modules_stay(importer, module, tmp_path):
    before = {name: sys.modules[name] for name in ("pytest", "os", "agentflow", "agentflow.errors")}
    (tmp_path / "own_part.py").write_text("answer = 2")
    assert importer.unload_edited()
    assert {name: sys.modules[name] for name in before} == before


def test_a_reload_counts_and_an_import_does_not(module, tmp_path):
    reloads = Reloads()
    assert reloads.count() == 0
    (tmp_path / "own_new.py").write_text("")
    importlib.import_module("own_new")
    assert reloads.count() == 0
    importlib.reload(module)
    assert reloads.count() == 1
    assert reloads.count() == 1


def test_a_module_that_waits_to_be_loaded_goes_on_waiting(importer, tmp_path, monkeypatch):
    (tmp_path / "own_lazy.py").write_text("raise RuntimeError('loaded')")
    monkeypatch.syspath_prepend(tmp_path)
    spec = importlib.util.find_spec("own_lazy")
    spec.loader = importlib.util.LazyLoader(spec.loader)
    sys.modules["own_lazy"] = lazy = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(lazy)
    assert importer.unload_edited() == []
    assert Reloads().count() == 0
    with pytest.raises(RuntimeError, match="loaded"):
        str(lazy.answer)


def test_what_is_no_module_is_left_alone(importer):
    class Settings:
        __slots__ = ()

    sys.modules["own_settings"] = Settings()
    assert importer.unload_edited() == []
    assert Reloads().count() == 0


AUTORELOAD = """
import os, pathlib
from IPython.core.interactiveshell import InteractiveShell
from agentflow.executors.own_modules import Reloads

shell, reloads, file = InteractiveShell.instance(), Reloads(), pathlib.Path("prices.py")
shell.user_ns["reloads"] = reloads
file.write_text("def gross(net):\\n    return net * 2\\n")
shell.run_cell("%load_ext autoreload\\n%autoreload 2")
for factor in (2, 3, 3, 4):
    if str(factor) not in file.read_text():
        file.write_text(f"def gross(net):\\n    return net * {factor}\\n")
        os.utime(file, (file.stat().st_mtime + 2 * factor,) * 2)
    shell.run_cell("import prices; print(prices.gross(10), reloads.count())")
"""


def test_an_edit_that_autoreload_takes_up_counts(tmp_path):
    environment = {**os.environ, "IPYTHONDIR": str(tmp_path)}
    said = subprocess.check_output(
        [sys.executable, "-c", AUTORELOAD], cwd=tmp_path, env=environment, text=True
    )
    values, counts = zip(*(map(int, line.split()) for line in said.splitlines()), strict=True)
    assert values == (20, 30, 30, 40)
    assert 0 == counts[0] < counts[1] == counts[2] < counts[3]
