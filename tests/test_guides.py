"""The guides at the head of the packages name what is there."""

import functools
import importlib
import re
from pathlib import Path

import pytest

import agentflow

ROOT = Path(agentflow.__file__).parent
PACKAGES = {".".join(path.parent.relative_to(ROOT).parts) for path in ROOT.glob("*/**/__init__.py")}
QUOTING = {"agents.proxies", "check", "core.raft", "errors", "labs.exercises.course", "observe.explaining"}
"""The guides that also quote constants, fields or the names of other projects."""


@functools.cache
def defined_names():
    """Return the names of all packages, modules, classes and functions."""
    files = [path for path in ROOT.rglob("*.*") if path.suffix in (".py", ".js")]
    modules = {part for path in files for part in path.relative_to(ROOT.parent).with_suffix("").parts}
    return modules | {
        name for path in files for name in re.findall(r"(?:class|def|function) (\w+)", path.read_text())
    }


@pytest.mark.parametrize("package", sorted(PACKAGES - QUOTING))
def test_everything_that_a_guide_names_exists(package):
    guide = importlib.import_module(f"agentflow.{package}").__doc__
    named = {part for word in re.findall(r"`([\w.]+)(?:\(.*?\))?`", guide) for part in word.split(".")}
    assert named - defined_names() - {"af", "py", "now", "self", "stable", "ctx", "sim"} == set()


def test_the_map_of_the_packages_leads_to_guides():
    page = (ROOT.parent / "notebooks" / "guide" / "architecture.md").read_text(encoding="utf-8")
    named = re.findall(r"\| `(agentflow\.[\w.]+)` \|", page.partition("## Package guides")[2])
    assert len(named) > 8
    for package in named:
        assert len(importlib.import_module(package).__doc__.splitlines()) > 8, package
