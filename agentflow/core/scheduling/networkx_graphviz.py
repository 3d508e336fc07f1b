"""Exports workflows to NetworkX and Graphviz. Edges point from a task to its dependents."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from agentflow.core.scheduling.check_graph import link
from agentflow.core.scheduling.critical_path import critical_path
from agentflow.core.scheduling.handles import WorkflowLike
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS, Option, TaskNode, TaskPriority

if TYPE_CHECKING:
    import graphviz
    import networkx as nx

_FIELDS: Final = tuple(
    name for name in TaskNode.__struct_fields__ if name not in {"id", "dependencies", *YIELDING_OPTIONS}
)
_DEFAULTS: Final = TaskNode("default")


def to_networkx(flow: WorkflowLike) -> nx.DiGraph[str]:
    """Return a NetworkX graph with every setting as a node attribute. Functions are not included.

    Examples
    --------
    >>> from agentflow import Workflow
    >>> graph = to_networkx(Workflow("ab", tasks=["a", ("b", ["a"])]))
    >>> list(graph.edges), graph.nodes["a"]["estimated_duration_secs"]
    ([('a', 'b')], 1.0)
    """
    import networkx as nx

    flow.validate()
    graph: nx.DiGraph[str] = nx.DiGraph(name=flow.name)
    for task, node in flow.tasks.items():
        graph.add_node(task, **{field: getattr(node, field) for field in _FIELDS})
        for option in sorted(YIELDING_OPTIONS):
            if getattr(node, option) != getattr(_DEFAULTS, option):
                graph.nodes[task][option] = Option(getattr(node, option))
    for task, node in flow.tasks.items():
        graph.add_edges_from((before, task) for before in node.dependencies)
    return graph


def to_graphviz(flow: WorkflowLike) -> graphviz.Digraph:
    """Return a Graphviz drawing, with the critical path in bold and priorities other than MEDIUM labelled.

    Examples
    --------
    >>> from agentflow import Workflow
    >>> print(to_graphviz(Workflow("ab", tasks=["a", ("b", ["a"])])).source)
    digraph ab {
        graph [rankdir=LR]
        node [fontname=Helvetica shape=box style=rounded]
        n0 [label=a penwidth=2]
        n1 [label=b penwidth=2]
        n0 -> n1 [penwidth=2]
    }
    """
    import graphviz

    flow.validate()
    ids, nodes = list(flow.tasks), list(flow.tasks.values())
    links = link(ids, [node.dependencies for node in nodes])
    path = critical_path(links, ids, [node.estimated_duration_secs for node in nodes]).tasks
    chain = set(path)
    steps = set(pairwise(path))
    # Numbered, because a colon in a node's name would be read as a port.
    number = {task: f"n{at}" for at, task in enumerate(ids)}
    drawing = graphviz.Digraph(
        _as_label([flow.name]),
        graph_attr={"rankdir": "LR"},
        node_attr={"shape": "box", "style": "rounded", "fontname": "Helvetica"},
    )
    for task, node in flow.tasks.items():
        lines = [node.name]
        if node.priority is not TaskPriority.MEDIUM:
            lines.append(node.priority.name.lower())
        if task in flow.expansions:
            lines.append("one task an item")
        bold = {"penwidth": "2"} if task in chain else {}
        drawing.node(number[task], label=_as_label(lines), **bold)
    for task, node in flow.tasks.items():
        for before in node.dependencies:
            bold = {"penwidth": "2"} if (before, task) in steps else {}
            drawing.edge(number[before], number[task], **bold)
    return drawing


def _as_label(lines: Iterable[str]) -> str:
    r"""Escape text so that DOT displays it literally.

    Examples
    --------
    >>> print(_as_label([r"C:\new &lt;", "<b>"]))
    C:\\new &amp;lt;\n<b>
    """
    import graphviz

    text = "\n".join(lines)
    text = "".join(each if each.isprintable() or each in "\n\t" else "\ufffd" for each in text)
    text = re.sub(r"&(?=#?\w+;)", "&amp;", text).replace("\\", "\\\\").replace("\n", "\\n")
    # Apply `nohtml` last: string operations drop the mark, and `<...>` would then be read as HTML.
    found: str = graphviz.nohtml(text)
    return found
