"""The magics of `%load_ext agentflow`: `%%workflow` and `%agentflow status`. They keep no state of their own."""

from __future__ import annotations

import ast
from typing import Any

from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.check_settings import hint
from agentflow.errors import CycleInWorkflow, InvalidConfig
from agentflow.introspection.late_annotations import signature_of


def workflow_of(name: str, code: str, space: dict[str, Any]) -> Workflow:
    r"""Build a workflow from the functions that a cell defines.

    A parameter named after another function in the cell receives that function's result. A parameter named
    after a notebook variable receives its value.

    Parameters
    ----------
    name : str
        Name of the workflow.
    code : str
        Source of the cell.
    space : dict
        The notebook's namespace, in which the cell is executed.

    Examples
    --------
    >>> flow = workflow_of("etl", "def load(): return 2\ndef double(load): return 2 * load", {})
    >>> flow
    <Workflow 'etl': 2 tasks>
    """
    tree = ast.parse(code, f"<workflow {name}>")
    names = [node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    if not names:
        raise InvalidConfig(f"the cell of workflow {name!r} defines no function", field="cell")
    exec(compile(tree, f"<workflow {name}>", "exec"), space)
    functions = {each: space[each] for each in names}
    flow = Workflow(name)
    handles: dict[str, Any] = {}
    under: list[str] = []

    def add(each: str) -> Any:
        if each in handles:
            return handles[each]
        if each in under:
            circle = [*under[under.index(each) :], each]
            raise CycleInWorkflow(
                f"these functions depend on each other in a cycle: {' -> '.join(circle)}", cycle=circle
            )
        under.append(each)
        given: dict[str, Any] = {}
        parameters = signature_of(functions[each]).parameters
        unnamed = [name for name, at in parameters.items() if at.kind is at.POSITIONAL_ONLY]
        for parameter in parameters.values():
            known = parameter.name
            if known in functions and known != each:
                given[known] = add(known)
            elif parameter.default is parameter.empty and parameter.kind not in (
                parameter.VAR_POSITIONAL,
                parameter.VAR_KEYWORD,
            ):
                if known not in space:
                    raise InvalidConfig(
                        f"{each}() has the parameter {known!r}, which is neither a function of this cell nor a variable"
                        f"{hint(known, (*functions, *space))}",
                        field=known,
                    )
                given[known] = space[known]
        by_place = [given.pop(name) for name in unnamed if name in given]
        handles[each] = flow.add(functions[each], *by_place, id=each, kwargs=given)
        under.pop()
        return handles[each]

    for each in functions:
        add(each)
    return flow


def status_text() -> str:
    """Describe every open cluster and its runs."""
    from agentflow.cluster.cluster import open_clusters

    parts = []
    for cluster in open_clusters():
        parts += [repr(cluster), f"  {cluster.diagnose()}", *(f"  {run!r}" for run in cluster.runs.values())]
    return "\n".join(parts) or "no cluster is open"


def load(shell: Any) -> None:
    """Register the magics with an IPython shell."""

    def workflow(line: str, cell: str) -> Workflow:
        """Make a workflow of the functions in this cell, under the name given: `%%workflow etl`."""
        name = line.strip()
        if not name.isidentifier():
            raise InvalidConfig(f"%%workflow takes the name of a variable, not {name!r}", field="name")
        flow = workflow_of(name, cell, shell.user_ns)
        shell.user_ns[name] = flow
        return flow

    def agentflow(line: str) -> None:
        """Show every open cluster and its runs: `%agentflow status`."""
        if line.strip() not in ("", "status"):
            raise InvalidConfig(f"%agentflow has only `status`, not {line.strip()!r}", field="line")
        print(status_text())

    shell.register_magic_function(workflow, "cell", "workflow")
    shell.register_magic_function(agentflow, "line", "agentflow")
