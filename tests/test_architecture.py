"""The shape of the house: what may import what, what stays light, and what is promised by name."""

import ast
import dis
import importlib
import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import agentflow

PACKAGE = Path(agentflow.__file__).parent
ASKED_FOR = ("agentflow.git", "agentflow.monitoring", "agentflow.web", "prometheus_client", "tornado")
HEAVY = ("pandas", "numpy", "networkx", "IPython", "ipywidgets", "anywidget", "sqlalchemy", "graphviz")
FEATURES = """
agents check cluster.cache cluster.dataframes cluster.run_check cluster.streams core.agents core.custom_nodes.callbacks
core.scheduling.formats.read_tasks core.scheduling.queue execution.cache locks.lock notebook objects.files
observe.diagnosis observe.explaining observe.status.clusters observe.tables remote simulation storage.sqlite
transport.codec transport.tcp user_files
""".split()  # noqa: SIM905
ONLY_IN_PROGRAM = """
backends cluster core.control.plane core.control.runs core.nodes.worker core.raft objects.memory observe storage transport
""".split()  # noqa: SIM905
PROGRAM_MODULES = 480
WORKER_MODULES = 260
"""Limits for the modules of agentflow that a first map loads. Each costs it about half a millisecond."""
FORBIDDEN = {
    "asyncio",
    "socket",
    "threading",
    "time",
    "subprocess",
    "sqlite3",
    "ssl",
    "uuid",
    "secrets",
    "os",
}
PURE = sorted([*(PACKAGE / "core").rglob("*.py"), *(PACKAGE / "check").rglob("*.py")])


def test_importing_agentflow_and_ending_a_home_stay_light():
    heavy = (*HEAVY, "agentflow.cluster.cluster")
    code = f"import agentflow.cli.stop, sys; print([m for m in {heavy!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_making_a_cluster_needs_none_of_the_heavy_packages():
    code = (
        "import agentflow as af, sys\n"
        "with af.Cluster(masters=1, workers=1) as c:\n"
        "    assert c.submit(pow, 2, 3).result(timeout=20) == 8\n"
        f"print([m for m in {(*HEAVY, *ASKED_FOR)!r} if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def modules_in(names, packages):
    """Return the names that are among these modules and packages, or inside them."""
    return {name for name in names if f"{name}.".startswith(tuple(f"{each}." for each in packages))}


def test_a_map_on_processes_does_not_import_unused_features():
    code = (
        "import agentflow as af, sys\n"
        "with af.Cluster(executor='processes') as c:\n"
        "    print(*c.map(lambda _: ' '.join(sys.modules), range(8)).result(timeout=60))\n"
        "    print(*sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    workers, program = (set(line.split()) for line in done.stdout.splitlines())
    unused = {
        *HEAVY,
        *ASKED_FOR,
        "importlib.metadata",
        "sqlite3",
        *(f"agentflow.{each}" for each in FEATURES),
    }
    only_in_program = {"asyncio", *(f"agentflow.{each}" for each in ONLY_IN_PROGRAM)}
    assert not modules_in(workers | program, unused)
    assert not modules_in(workers, only_in_program)
    assert len(modules_in(program, ["agentflow"])) <= PROGRAM_MODULES
    assert len(modules_in(workers, ["agentflow"])) <= WORKER_MODULES


def test_every_promised_name_is_there():
    assert [name for name in agentflow.__all__ if getattr(agentflow, name, None) is None] == []


def test_every_error_imports_from_the_top():
    errors = importlib.import_module("agentflow.errors")
    assert set(errors.__all__) <= set(agentflow.__all__)


def imported_by(node):
    """Return the top-level packages that a statement imports."""
    if isinstance(node, ast.Import):
        return [alias.name.partition(".")[0] for alias in node.names]
    return [node.module.partition(".")[0]] if isinstance(node, ast.ImportFrom) and not node.level else []


@pytest.mark.slow
def test_every_imported_package_is_a_dependency_or_in_an_extra():
    project = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [
        lines
        for name, lines in project["optional-dependencies"].items()
        if name not in ("dev", "test", "docs", "bench")
    ]
    declared = {
        canonicalize_name(Requirement(line).name)
        for lines in (project["dependencies"], *extras)
        for line in lines
    }
    nodes = (node for path in PACKAGE.rglob("*.py") for node in ast.walk(ast.parse(path.read_bytes())))
    imported = {name for node in nodes for name in imported_by(node)} - {
        "agentflow",
        "annotationlib",  # in the standard library from Python 3.14 on
        "typing_extensions",  # imported only by type checkers, which have it built in
        *sys.stdlib_module_names,
    }
    providers = packages_distributions()
    undeclared = {
        name for name in imported if not declared & {*map(canonicalize_name, providers.get(name, ()))}
    }
    # PyTorch is imported only to rebuild its own objects.
    assert undeclared == {"torch"}, "only this is used if it happens to be installed"


@pytest.mark.slow
def test_the_pure_layers_read_no_clock_and_open_nothing():
    found = []
    for path in PURE:
        for node in ast.walk(ast.parse(path.read_text())):
            found += [f"{path} imports {name}" for name in imported_by(node) if name in FORBIDDEN]
            if (
                isinstance(node, ast.Call)
                and isinstance(node.func, ast.Attribute)
                and isinstance(node.func.value, ast.Name)
            ):
                called = f"{node.func.value.id}.{node.func.attr}"
                if called.startswith("random.") and called != "random.Random":
                    found.append(f"{path} draws from the process's own randomness: {called}")
    assert not found


def test_only_introspection_knows_opcodes():
    names = "|".join(name for name in dis.opmap if "_" in name)
    knows = re.compile(rf'\.opname\b|^\s*(import|from) (dis|opcode)\b|"({names})"', re.MULTILINE)
    folders = {path.parent for path in PACKAGE.rglob("*.py") if knows.search(path.read_text("utf-8"))}
    assert folders == {PACKAGE / "introspection"}


@pytest.mark.slow
def test_every_module_says_what_it_is_for():
    sources = {path: path.read_text() for path in PACKAGE.rglob("*.py") if path.stat().st_size}
    silent = [path for path, source in sources.items() if not ast.get_docstring(ast.parse(source))]
    assert silent == [], "a module opens with what it is for"


@pytest.mark.slow
def test_the_layers_are_kept():
    done = subprocess.run(
        [str(Path(sys.executable).with_name("lint-imports"))],
        capture_output=True,
        text=True,
        cwd=PACKAGE.parent,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_what_the_benchmarks_import_from_this_project_exists():
    """Nothing else runs them, so a move would break them unnoticed."""
    checked = 0
    for path in sorted((PACKAGE.parent / "tests" / "benchmarks").glob("*.py")):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] in ("agentflow", "tests"):
                exec(ast.unparse(node), {})
                checked += 1
    assert checked
