"""The manual says which modules are public, and its examples and the notebooks use only those."""

import ast
import importlib
import json
import re
from pathlib import Path

import pytest
from IPython.core.inputtransformer2 import TransformerManager

ROOT = Path(__file__).resolve().parents[1]
NOTEBOOKS = ROOT / "notebooks"
ARCHITECTURE = NOTEBOOKS / "guide" / "architecture.md"
DOCUMENTS = sorted(
    {ROOT / "README.md", *NOTEBOOKS.glob("*.ipynb"), *NOTEBOOKS.glob("guide/**/*.md")} - {ARCHITECTURE}
)


@pytest.fixture(scope="module")
def public():
    """The dotted names in the manual's table of public modules."""
    section = ARCHITECTURE.read_text(encoding="utf-8").partition("## Public modules")[2].partition("\n## ")[0]
    found = set()
    for modules, names in re.findall(r"^\| (`.+) \| (.+) \|$", section, re.MULTILINE):
        for module in re.findall(r"`(.+?)`", modules):
            listed = (
                importlib.import_module(module).__all__
                if "__all__" in names
                else re.findall(r"`(.+?)`", names)
            )
            found |= {f"{module}.{name}" for name in listed}
    return found


def code_and_prose(path):
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        return "\n".join(re.findall(r"```python\n(.*?)```", text, re.DOTALL)), text
    cells = [(each["cell_type"], "".join(each["source"])) for each in json.loads(text)["cells"]]
    code = (TransformerManager().transform_cell(source) for kind, source in cells if kind == "code")
    return "\n".join(code), "\n".join(source for kind, source in cells if kind == "markdown")


def names_used(code, prose):
    """Return the dotted names in agentflow that code imports or reads from an import, or that prose quotes."""
    nodes = list(ast.walk(ast.parse(code)))
    imports = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        if isinstance(node, ast.ImportFrom)
        else alias.name
        for node in nodes
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    }
    chains = (ast.unparse(node).partition(".") for node in nodes if isinstance(node, ast.Attribute))
    read = (f"{imports[first]}.{rest}" for first, _, rest in chains if first in imports)
    quoted = re.findall(r"`(?:from |import )?(agentflow\.[\w.]+)", prose)
    return {
        found[0]
        for name in (*imports.values(), *read, *quoted)
        if (found := re.match(r"agentflow\.[\w.]+", name))
    }


def internal(names, public):
    """Return the names that are neither public, nor an attribute of a public name, nor a module on the way to one."""
    return {
        name
        for name in names
        if not any(f"{name}.".startswith(f"{each}.") or each.startswith(f"{name}.") for each in public)
    }


def test_every_public_name_exists(public):
    for module, _, name in (each.rpartition(".") for each in public):
        assert hasattr(importlib.import_module(module), name)


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: path.relative_to(ROOT).as_posix())
def test_the_manual_and_the_notebooks_use_only_public_names(path, public):
    assert not internal(names_used(*code_and_prose(path)), public)


def test_internal_names_are_found_in_imports_attributes_and_prose(public):
    code = "import agentflow.core.raft\nfrom agentflow import Cluster, executors as e\ne.perform(e.RayExecutor())"
    assert internal(names_used(code, "Use `agentflow.ids.NodeId`."), public) == {
        "agentflow.core.raft",
        "agentflow.executors.perform",
        "agentflow.ids.NodeId",
    }


def test_a_module_that_defines_all_is_public(public):
    defining = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for path in (ROOT / "agentflow").rglob("*.py")
        if re.search(r"^__all__\b", path.read_text(encoding="utf-8"), re.MULTILINE)
    }
    assert defining <= {name.rpartition(".")[0] for name in public}
