"""A package from a folder counts by its contents, and installing the same files again keeps all results."""

import base64
import hashlib
import importlib
import itertools
import os
import shutil
import sys
import time

import pytest
from cached import Notebook, as_release_0_9, cached_tasks

from agentflow.execution.fingerprints import package_versions

SOURCE = """
import af_tools
class Scorer:
    def get(self): return af_tools.rate()
def by_module(n): return af_tools.rate()
def make(n): return af_tools.Model(), Scorer()
def use(made): return made[0].rate()
flow = af.Workflow()
module = flow.map(by_module, [1, 1])
flow.add(af_tools.rate, id="function")
flow.add(use, flow.add(make, 1), id="result")
flow.add(abs, -1, id="other")
"""
TASKS = 6
_installations = itertools.count()


@pytest.fixture
def book(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield Notebook(tmp_path, in_ipython=False)
    sys.modules.pop("af_tools", None)


def install(book, name, rate, *, is_from_folder=True):
    """Write version 1.0 of a package as pip does."""
    packages, number = book.folder / "site-packages", next(_installations)
    for old in packages.iterdir():
        shutil.rmtree(old)
    source = f"def rate(): return {rate}\nclass Model:\n def rate(self): return {rate}\n"
    (packages / "af_tools").mkdir()
    (packages / "af_tools" / "__init__.py").write_text(source)
    (info := packages / f"{name}-1.0.dist-info").mkdir()
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n")
    if is_from_folder:
        (info / "direct_url.json").write_text(f'{{"url": "file:///checkout-{number}", "dir_info": {{}}}}')
    digest = base64.urlsafe_b64encode(hashlib.sha256(source.encode()).digest()).decode()
    (info / "RECORD").write_text(
        f"../../bin/tool,sha256={number},9\n{info.name}/direct_url.json,sha256={number},9\n"
        f"af_tools/__init__.py,sha256={digest},{len(source)}\naf_tools/__pycache__/__init__.pyc,,\n"
    )
    # The clock of the file system may be too coarse for two installations in a row.
    for path in (packages, info / "RECORD", packages / "af_tools" / "__init__.py"):
        os.utime(path, ns=(time.time_ns(),) * 2)
    importlib.invalidate_caches()


def outcome(book, *, restarts=True):
    """Return the distinct rates that the tasks give, and how many tasks came from the cache."""
    if restarts:
        sys.modules.pop("af_tools", None)
    with book.cluster() as cluster:
        names = book.restart(SOURCE)
        run = cluster.submit(names["flow"])
        return {*run.result(names["module"]), run.result("function"), run.result("result")}, len(
            cached_tasks(run)
        )


NAMES = pytest.mark.parametrize("name", ["af_tools", "named_otherwise"])


@pytest.mark.ci_cases(1)
@NAMES
def test_other_contents_under_the_same_version_have_their_own_results(book, name):
    for rate, hits in [(2, 0), (2, TASKS), (3, 1), (2, TASKS)]:
        install(book, name, rate)
        assert outcome(book) == ({rate}, hits)


@pytest.mark.ci_cases(1)
@NAMES
def test_the_same_release_from_an_index_keeps_the_results(book, name):
    for hits in (0, TASKS):
        install(book, name, 2, is_from_folder=False)
        assert outcome(book) == ({2}, hits)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_run", [True, False])
def test_old_code_that_is_still_imported_stores_nothing_for_the_new(book, has_run):
    install(book, "af_tools", 2)
    importlib.import_module("af_tools")
    if has_run:
        outcome(book, restarts=False)
    install(book, "af_tools", 3)
    assert outcome(book, restarts=False)[0] == {2}
    assert outcome(book) == ({3}, 1)


def store_as_release_0_9(book, monkeypatch):
    read = package_versions._read_version
    with monkeypatch.context() as released, as_release_0_9(book.cache):
        released.setattr(
            package_versions,
            "_read_version",
            lambda top: package_versions.PackageVersion(*[read(top).former] * 2),
        )
        outcome(book)


@pytest.mark.ci_cases(1)
@NAMES
@pytest.mark.parametrize("is_from_folder", [True, False])
def test_the_results_of_release_0_9_are_found_and_then_outlast_an_installation(
    book, monkeypatch, name, is_from_folder
):
    install(book, name, 2, is_from_folder=is_from_folder)
    store_as_release_0_9(book, monkeypatch)
    assert outcome(book) == ({2}, TASKS)
    install(book, name, 2, is_from_folder=is_from_folder)
    assert outcome(book)[1] >= TASKS - 2  # the class of one result is known by its former digest


def test_a_result_of_release_0_9_from_before_the_installation_is_computed_again(book, monkeypatch):
    install(book, "af_tools", 2)
    store_as_release_0_9(book, monkeypatch)
    install(book, "af_tools", 3)
    assert outcome(book) == ({3}, 1)
