"""Finds the graded class and the imports of a skeleton. A skeleton has gaps, so it need not be valid Python."""

from __future__ import annotations

import re
from typing import Final

from agentflow.errors import InvalidConfig

_CLASS: Final = re.compile(r"^class (\w+)(.*(?:\n(?![A-Za-z@_]).*)*)", re.MULTILINE)
_GAP: Final = re.compile(r"raise NotImplementedError|(?:^|:)\s*\.\.\.\s*(?:#.*)?$", re.MULTILINE)


def graded_class(skeleton: str) -> str:
    r"""Return the name of the class that scenarios get. Messages, layers and base classes may be beside it.

    Raises
    ------
    InvalidConfig
        If students must complete another node class, which no test would run.

    Examples
    --------
    >>> graded_class("class Token:\n    hops: int\nclass Ring:\n    def on_start(self, ctx): ...")
    'Ring'
    >>> graded_class("class Base:\n    def on_start(self, ctx): ...\nclass Ring(Base):\n    def on_crash(self): ...")
    'Ring'
    """
    classes: dict[str, str] = dict(_CLASS.findall(skeleton))
    if not classes:
        raise InvalidConfig("the skeleton has no class; write it as students get it", field="skeleton")
    nodes = [name for name, body in classes.items() if "def on_" in body]
    to_complete = [name for name in nodes if _GAP.search(classes[name])]
    for name in (*(to_complete or nodes), *classes):
        if all(each == name or _uses(classes[name], each) for each in to_complete):
            return name
    raise InvalidConfig(
        f"only one class of the skeleton is graded; nest {' and '.join(to_complete)} in one class, and write "
        f"node.{to_complete[0]} in the scenarios",
        field="skeleton",
    )


def imported_by(skeleton: str) -> set[str]:
    r"""Return the top-level modules that a skeleton imports.

    Examples
    --------
    >>> sorted(imported_by("import enum as e, course.links\nfrom messages import Token, Ack"))
    ['course', 'enum', 'messages']
    """
    lists = re.findall(
        r"^\s*(?:import|from(?= \S+ import)) ([\w., ]+?)(?: import.*|\s*#.*)?$", skeleton, re.MULTILINE
    )
    return {name for each in lists for name in re.findall(r"(?:^|,)\s*(\w+)", each)}


def _uses(body: str, name: str) -> bool:
    """Return whether a class derives from another, creates it or assigns it; a mention in a comment does not count."""
    return re.search(rf"\A.*\b{name}\b.*:|\b{name}\(|=[\w, ]*\b{name}\b", body) is not None
