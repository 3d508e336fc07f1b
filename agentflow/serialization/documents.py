"""Recognizes the nodes of Beautiful Soup's and lxml's documents, and pickles a node together with its document.

These libraries copy a node without its parent and its siblings, so `heading.find_next_sibling()` would find nothing.
`objects.copying` therefore shares such a node, and the pickler writes it as a position in its document. ElementTree's nodes
do not know their parents, and minidom's copies include them. This module imports none of the libraries.

Other results of lxml's queries lead to their document too, such as the strings from `xpath`. They are shared as well, but
pickled without the document, which lxml cannot pickle.

Stored pickles refer to `_empty_nodes`, `_fill_nodes` and `_lxml_nodes` by name, so these must not be renamed or moved.
"""

from __future__ import annotations

import copy
import gc
import operator
import os
import sys
import weakref
from typing import Any, Final, TypeAlias

from agentflow._util.system.garbage import gc_paused
from agentflow.introspection.lookup import is_a

_LINKS: Final = ("parent", "previous_element", "next_element", "previous_sibling", "next_sibling")
"""The attributes by which a node of Beautiful Soup refers to other nodes, besides its `contents`."""

_PARSER_STATE: Final = ("tagStack", "currentTag", "_most_recent_element")
"""A `BeautifulSoup` refers to nodes by these too, but needs them only while it parses."""

_Flat: TypeAlias = tuple[list[dict[str, Any]], dict[str, list[int | None]]]
"""The attributes of each node, and its links as positions. Following those would exceed Python's recursion limit."""

_origins: Final[dict[int, bytes]] = {}
"""By the `id` of a living root; see `_origin_of`."""

_copies: Final[weakref.WeakValueDictionary[bytes, Any]] = weakref.WeakValueDictionary()
"""The root that was last unpickled, by origin. Any thread may use both tables: a race only costs another copy."""


def is_part_of_document(value: Any) -> bool:
    """Return whether a value is a node or another result of a query whose copy would lose its document."""
    if has_document(value) or _is_selectolax_node(value):
        return True
    element = _element_behind(value) if "lxml.etree" in sys.modules else None
    return element is not None and not _is_streamed(element)


def _is_selectolax_node(value: Any) -> bool:
    """It cannot be copied, and its `__next__`, which returns its sibling, would make it count as a one-shot iterator."""
    return type(value).__module__ in ("selectolax.lexbor", "selectolax.parser") and hasattr(value, "parent")


def _element_behind(value: Any) -> Any:
    """Return the lxml element through which a value without a parent node reaches its document, or None."""
    kind = type(value)
    if kind.__module__ not in ("lxml.etree", "lxml.html"):
        return None
    if is_xpath_string(value):
        return value.getparent()
    if is_attribute_view(value):
        return next(filter(is_node, gc.get_referents(value)), None)  # it has no attribute for its element
    if is_a(value, "lxml.etree", "_ElementTree"):
        # The tree of a whole document is copied with all of it.
        return value.getroot() if has_document(value.getroot()) else None
    is_beside_root = is_node(value) and (value.getnext() is not None or value.getprevious() is not None)
    return value if is_beside_root and not is_lxml_root(value) else None


def is_xpath_string(value: Any) -> bool:
    """Return whether a value is a string from lxml's `xpath`, whose `getparent` returns the element that it came from."""
    return is_a(value, "lxml.etree", "_ElementUnicodeResult")


def is_attribute_view(value: Any) -> bool:
    """Return whether a value is the `attrib` of an lxml element."""
    return is_a(value, "lxml.etree", "_Attrib")


def is_lxml_root(value: Any) -> bool:
    """Return whether a value is the root element of an lxml document."""
    return is_a(value, "lxml.etree", "_Element") and value.getroottree().getroot() is value


def copy_root(root: Any) -> Any:
    """Copy an lxml root with its document. Its own `__deepcopy__` drops the doctype and the comments beside it."""
    return copy.deepcopy(root.getroottree()).getroot()


def has_document(value: Any) -> bool:
    """Return whether a value is a node whose copy would lose the document around it."""
    return _parent_of(value) is not None and not _is_streamed(value)


def is_node(value: Any) -> bool:
    """Return whether a value is a whole document or a part of one."""
    return is_a(value, "bs4", "PageElement") or is_a(value, "lxml.etree", "_Element")


def root_of(node: Any) -> Any:
    """Return the outermost node around a node."""
    while (parent := _parent_of(node)) is not None:
        node = parent
    return node


def path_to(node: Any) -> tuple[int, ...]:
    """Return the index of a node among its parent's children, then that of the parent, and so on."""
    indexes = []
    while (parent := _parent_of(node)) is not None:
        indexes.append(parent.index(node))  # both libraries search by identity
        node = parent
    return tuple(indexes)


def _parent_of(value: Any) -> Any:
    """Return the parent of a node, or None. It is quick for other values, since each pickled object is tested."""
    kind = type(value)
    if (soup := sys.modules.get("bs4")) and issubclass(kind, getattr(soup, "PageElement", ())):
        return vars(value).get("parent")  # `decompose` deletes the attribute
    if (etree := sys.modules.get("lxml.etree")) and issubclass(kind, getattr(etree, "_Element", ())):
        return value.getparent()
    return None


def _is_streamed(node: Any) -> bool:
    """Return whether a node comes from `iterparse` or the like. The program clears it next, so a task needs a copy."""
    is_lxml = is_a(node, "lxml.etree", "_Element")
    return is_lxml and is_a(node.getroottree().parser, "lxml.etree", "XMLPullParser", "HTMLPullParser")


def is_pickled_as_position(value: Any) -> bool:
    """Return whether `Documents` must reduce a value. A tag without a parent counts, or its children would get another."""
    is_tag = "bs4" in sys.modules and is_a(value, "bs4", "Tag")
    return not is_a(value, "bs4", "BeautifulSoup") if is_tag else has_document(value)


class Documents:
    """Reduces the nodes that one pickler meets, so that its pickle has each document once. That pickler owns it."""

    def __init__(self) -> None:
        self._places: dict[int, tuple[_Nodes, int]] = {}
        """By the `id` of a node. The `_Nodes` keep the nodes alive."""

    def reduce(self, node: Any) -> tuple[Any, ...]:
        """Return the reduction of a node that `is_pickled_as_position`."""
        if id(node) not in self._places:
            root = root_of(node)
            document = _SoupNodes(root) if is_a(root, "bs4", "PageElement") else _LxmlNodes(root)
            self._places.update((id(each), (document, at)) for at, each in enumerate(document.nodes))
        return operator.getitem, self._places[id(node)]


class _Nodes:
    """All nodes of a document, beginning with the root. It is unpickled as the list of their copies."""

    def __init__(self, nodes: list[Any]) -> None:
        self.nodes = nodes


class _LxmlNodes(_Nodes):
    """Only the documents of `lxml.objectify` can be pickled. For the others, the root raises lxml's error."""

    def __init__(self, root: Any) -> None:
        super().__init__(_lxml_nodes(root))

    def __reduce__(self) -> tuple[Any, ...]:
        return _lxml_nodes, (self.nodes[0],)


def _lxml_nodes(root: Any) -> list[Any]:
    return list(root.iter())


class _SoupNodes(_Nodes):
    """The nodes are first unpickled empty, because an attribute may refer to one, as after `link["title"] = link.string`."""

    def __init__(self, root: Any) -> None:
        super().__init__(_descend(root))

    def __reduce__(self) -> tuple[Any, ...]:
        state = _origin_of(self.nodes[0]), _flatten(self.nodes)
        return _empty_nodes, _outline(self.nodes), state, None, None, _fill_nodes


def _descend(root: Any) -> list[Any]:
    """List a node and all nodes within it, with siblings in their order."""
    nodes = [root]
    for node in nodes:
        nodes += vars(node).get("contents", ())
    return nodes


def _outline(nodes: list[Any]) -> tuple[list[type], list[str | None]]:
    """Return the class of each node, and the text of those that are strings."""
    return list(map(type, nodes)), [str.__str__(node) if isinstance(node, str) else None for node in nodes]


def _flatten(nodes: list[Any]) -> _Flat:
    positions = {id(node): at for at, node in enumerate(nodes)}
    with gc_paused():  # the collector would search the new containers again and again
        states = [vars(node).copy() for node in nodes]
        links = {name: [positions.get(id(state.pop(name, None))) for state in states] for name in _LINKS}
        for state in states:
            state.pop("contents", None)
    if is_a(nodes[0], "bs4", "BeautifulSoup"):
        # Most builders cannot be pickled, so the reader creates another, as it does for a whole document.
        states[0].update(dict.fromkeys(_PARSER_STATE), builder=type(states[0]["builder"]))
    return states, links


def _origin_of(root: Any, received: bytes = b"") -> bytes:
    """Return the key that a document has in common with its copies. A new copy takes the one that it has `received`."""
    if id(root) not in _origins:
        weakref.finalize(root, _origins.pop, id(root), None)
    return _origins.setdefault(id(root), received or os.urandom(12))


def _empty_nodes(kinds: list[Any], texts: list[str | None]) -> list[Any]:
    pairs = zip(kinds, texts, strict=True)
    return [object.__new__(kind) if text is None else str.__new__(kind, text) for kind, text in pairs]


def _fill_nodes(nodes: list[Any], state: tuple[bytes, _Flat]) -> None:
    """Complete the nodes, or replace them by those of an earlier copy of the document that has the same contents.

    Results are pickled one by one. If each has a cell of one table, each would otherwise keep its own copy of the page.
    """
    origin, flat = state
    _link(nodes, flat)
    if not is_a(nodes[0], "bs4", "BeautifulSoup"):
        return  # the value may be this root itself, of which each reader needs its own copy
    if (earlier := _copies.get(origin)) is not None:
        known = _descend(earlier)
        if _outline(known) == _outline(nodes) and _flatten(known) == flat:
            nodes[:] = known
            return
    _copies[_origin_of(nodes[0], origin)] = nodes[0]


def _link(nodes: list[Any], flat: _Flat) -> None:
    states, links = flat
    for node, state in zip(nodes, states, strict=True):
        vars(node).update(state)
        if not isinstance(node, str):
            node.contents = []
    for name, positions in links.items():
        for node, at in zip(nodes, positions, strict=True):
            setattr(node, name, None if at is None else nodes[at])
    for node in nodes[1:]:
        node.parent.contents.append(node)
    if is_a(nodes[0], "bs4", "BeautifulSoup"):
        nodes[0].builder = nodes[0].builder()
