"""A cache key has the version of a package that the task would use, also after an upgrade in a running program."""

import importlib
import os
import sys

import pytest

from agentflow._util.system.packages import packages_in_use
from agentflow.execution.fingerprints.package_versions import version_of


@pytest.fixture
def install(tmp_path, monkeypatch, request):
    """Install a version of a module, whose name is returned."""
    name, packages = request.node.originalname, tmp_path / "site-packages"
    (packages / f"{name}-0.dist-info").mkdir(parents=True)
    monkeypatch.syspath_prepend(packages)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def install(version):
        (packages / f"{name}.py").write_text(f"__version__ = '{version}'")
        (metadata,) = packages.glob("*.dist-info")
        (metadata / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
        metadata.rename(packages / f"{name}-{version}.dist-info")
        os.utime(packages, (version, version))  # a file system may not tell two changes within a tick apart
        return name

    yield install
    sys.modules.pop(name, None)


def test_a_package_that_is_not_imported_has_the_installed_version(install):
    assert [version_of(install(version)).split()[1] for version in (1, 2)] == ["1", "2"]


def test_an_imported_package_keeps_its_version_until_it_is_reloaded(install):
    name = install(1)
    packages_in_use()  # as at any submission
    module = importlib.import_module(name)
    install(2)
    assert version_of(name) == f"{name} 1"
    importlib.reload(module)
    assert version_of(name) == f"{name} 2"
