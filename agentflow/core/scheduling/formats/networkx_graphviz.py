"""Converts workflows to and from NetworkX, and to Graphviz. Edges point from a task to its dependents."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.numeric import is_blank, number
from agentflow.core.scheduling.check_graph import link
from agentflow.core.scheduling.check_settings import brief
from agentflow.core.scheduling.critical_path import critical_path
from agentflow.core.scheduling.formats.read_tasks import (
    CALL,
    Read,
    TaskEntry,
    entries_of,
    field_of,
    meant_field,
    name_in,
)
from agentflow.core.scheduling.formats.workflow_dict import (
    Functions,
    fill,
    map_entry,
    packed_arguments,
    unpack,
)
from agentflow.core.scheduling.handles import WorkflowLike
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS, Option, TaskNode, TaskPriority
from agentflow.errors import DuplicateTask, InvalidConfig
from agentflow.errors.tracebacks import level_of_caller
from agentflow.ids import TaskId
from agentflow.user_files.text import folded

if TYPE_CHECKING:
    import graphviz
    import networkx as nx

_FIELDS: Final = tuple(
    name for name in TaskNode.__struct_fields__ if name not in {"id", "dependencies", *YIELDING_OPTIONS}
)
_DEFAULTS: Final = TaskNode("default")

_RESERVED: Final = frozenset({*_FIELDS, "duration", "timeout"}) - {"metadata"}
"""Attributes that are always settings. Any other spelling is one only if its value is valid."""

_MAPS: Final = "agentflow_maps"
"""The attribute of a graph that lists its maps.

The node of a dynamic map repeats its entry. `networkx.compose` keeps the list of only one graph, and that node
would silently become a single call.
"""

_SOURCE: Final = "agentflow_source"
"""The attribute of a node that stands for a result of another run."""

_CALL: Final = "agentflow_call"
"""The attribute of an exported node or graph that holds its `_Attached` attributes."""


class _Attached(str):
    """A name that carries further attributes, such as a function, so that JSON and pickle can still write the graph.

    They write only the name.
    """

    attributes: dict[str, Any]

    def __deepcopy__(self, memo: dict[int, Any]) -> _Attached:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def _attach(owner: dict[str, Any], name: str, attributes: Mapping[str, Any]) -> None:
    attached = _Attached(owner.get(_CALL, name))
    attached.attributes = {**_attached_to(owner), **attributes}
    owner[_CALL] = attached


def _attached_to(owner: Mapping[str, Any]) -> dict[str, Any]:
    found = owner.get(_CALL)
    return found.attributes if isinstance(found, _Attached) else {}


def is_graph(value: Any) -> bool:
    """Return whether a value is a NetworkX graph, without importing NetworkX."""
    return hasattr(value, "is_directed") and hasattr(value, "nodes")


def read_graph(flow: WorkflowLike, graph: Any, functions: Functions) -> None:
    """Add the nodes of a graph to an empty workflow; see `Workflow.from_networkx`."""
    ids = _ids_of(graph)
    tasks = set(ids.values())
    # A subgraph lists the maps of the whole graph.
    maps = {
        each["id"]: each
        for each in _attached_to(graph.graph).get(_MAPS, ())
        if tasks.issuperset(each.get("items", [each["id"]]))
    }
    entries = []
    ambiguous: dict[str, str] = {}
    for node, task in ids.items():
        attributes = {str(key): value for key, value in graph.nodes[node].items()}
        if attached := _attached_to(attributes):
            attributes = attached | attributes
            del attributes[_CALL]
        elif _CALL in attributes and "fn" not in attributes:
            ambiguous[_CALL] = (
                "a saved graph has no functions, so its tasks call nothing; save flow.to_dict() instead"
            )
        if _MAPS in attributes:
            maps[task] = {**attributes.pop(_MAPS), "id": task}
        if _SOURCE in attributes:
            flow.sources[task] = attributes.pop(_SOURCE)
        entry = _entry(task, attributes, tasks, lambda value: unpack(value, flow, functions), ambiguous)
        before = [ids[other] for other in graph.predecessors(node) if other in ids]
        entry.node.dependencies = tuple(dict.fromkeys([*before, *entry.node.dependencies]))
        entries.append(entry)
    fill(flow, entries, maps.values(), functions)
    if not flow.calls and (functions or any(map(callable, ids))):
        warnings.warn(
            "no node has the attribute 'fn', so the tasks call nothing; "
            "networkx.set_node_attributes(graph, {node: function, ...}, 'fn') sets it",
            stacklevel=level_of_caller(),
        )
    for word, why in ambiguous.items():
        warnings.warn(
            f"the node attribute {word!r} is only kept as metadata: {why}", stacklevel=level_of_caller()
        )


def _ids_of(graph: Any) -> dict[Any, TaskId]:
    """Validate a graph, and return the task id of each node."""
    if not is_graph(graph):
        raise InvalidConfig(
            f"{brief(graph)} is not a graph of networkx; networkx.DiGraph(edges) makes one", field="graph"
        )
    if not graph.is_directed():
        raise InvalidConfig(
            "a workflow is a directed graph, and the edges of this graph have no direction; make it with "
            "networkx.DiGraph, or create_using=networkx.DiGraph, with edges from a task to one that waits for it",
            field="graph",
        )
    # A graph built from an edge table has a node for the empty cells.
    ids = {node: _id_of(node) for node in graph if not is_blank(node)}
    seen: dict[str, Any] = {}
    for node, task in ids.items():
        if task in seen:
            raise DuplicateTask(
                f"two nodes of the graph have the id {task!r}: {seen[task]!r} and {node!r}", task=task
            )
        seen[task] = node
    for node, task in ids.items():
        # The nodes of a graph made from a table of edges have no attributes.
        if (plain := folded(task)) != task and plain in seen and not graph.nodes[node]:
            raise DuplicateTask(
                f"the nodes {task!a} and {plain!a} differ only in spaces or in how accents are stored; write "
                "them alike in the table of edges, for example with .str.strip()",
                task=plain,
            )
    return ids


def _id_of(node: Any) -> str:
    # An integer column with an empty cell becomes a float column, so 1.0 means task 1.
    return str(node) if number(node) is None else name_in(node, "a node")


def _entry(
    task: TaskId, attributes: Mapping[str, Any], tasks: set[TaskId], read: Read, ambiguous: dict[str, str]
) -> TaskEntry:
    """Read a node as `from_dict` reads a task. Add to `ambiguous` the metadata that may have been meant otherwise."""
    has_call = any(field_of(word) in ("fn", "call") and not is_blank(attributes[word]) for word in attributes)
    settings: dict[str, Any] = {}
    metadata: dict[str, Any] = {}
    others: dict[str, Any] = {}
    for word, value in attributes.items():
        if word == "metadata" and isinstance(value, Mapping):
            metadata.update(value)
        elif word in YIELDING_OPTIONS and type(value) is Option:
            settings[word] = value.value
        elif word in _RESERVED or (has_call and field_of(word) in (*CALL, "call")):
            # `to_networkx` writes the long name of every setting, and a short one that is added later replaces it.
            settings.pop(field_of(word) or word, None)
            settings[word] = value
        else:
            others[word] = metadata[word] = value
    if is_blank(settings.get("name")):
        settings["name"] = metadata.get("label")
    try:
        entry = next(entries_of({task: settings}, read))
    except InvalidConfig as error:
        raise InvalidConfig(
            f"{error}. A node attribute with the name of a task setting is read as that setting; "
            f"rename it if it means something else",
            **vars(error),
        ) from None
    entry.node.metadata = metadata
    for word, value in others.items():
        if callable(value) and not has_call:
            ambiguous[word] = "to have it called, name it 'fn'"
        elif not is_blank(value) and (why := _apply_alias(entry.node, word, value, tasks, read)):
            ambiguous[word] = why
    return entry


def _apply_alias(node: TaskNode, word: str, value: Any, tasks: set[TaskId], read: Read) -> str:
    """Apply an attribute such as `max_retries` or `after`. If it only resembles a setting, return why it is none."""
    field = field_of(word)
    if field is None:
        return f"did you mean {meant!r}?" if (meant := meant_field(word)) else ""
    if field in ("id", "name", "state", "metadata", *CALL):
        return ""
    try:
        setting = getattr(next(entries_of({node.id: {word: value}}, read)).node, field)
    except InvalidConfig as error:
        # As in `Workflow.add`, a word such as `cache` may be the user's own.
        return "" if field in YIELDING_OPTIONS else str(error)
    if field == "dependencies" and not tasks.issuperset(setting):
        return f"{brief(value)} is not a node of the graph, or a list of nodes"
    setattr(node, field, setting)
    return ""


def to_networkx(flow: WorkflowLike) -> nx.DiGraph[str]:
    """Return a NetworkX graph that `read_graph` turns into an equal workflow.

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
    for task, call in flow.calls.items():
        _attach(graph.nodes[task], name_of(call.fn), {"fn": call.fn, **packed_arguments(call)})
    for task, output in flow.sources.items():
        _attach(graph.nodes[task], task, {_SOURCE: output})
    if maps := {task: map_entry(handle, flow) for task, handle in flow.maps.items()}:
        _attach(graph.graph, "maps", {_MAPS: list(maps.values())})
    for task in flow.expansions:
        _attach(graph.nodes[task], task, {_MAPS: maps[task]})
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
    from agentflow.core.scheduling.formats.digraph import Digraph

    flow.validate()
    ids, nodes = list(flow.tasks), list(flow.tasks.values())
    links = link(ids, [node.dependencies for node in nodes])
    path = critical_path(links, ids, [node.estimated_duration_secs for node in nodes]).tasks
    chain = set(path)
    steps = set(pairwise(path))
    # Numbered, because a colon in a node's name would be read as a port.
    names = {task: f"n{at}" for at, task in enumerate(ids)}
    drawing = Digraph(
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
        drawing.node(names[task], label=_as_label(lines), **bold)
    for task, node in flow.tasks.items():
        for before in node.dependencies:
            bold = {"penwidth": "2"} if (before, task) in steps else {}
            drawing.edge(names[before], names[task], **bold)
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
