"""Bundles the files of `static` into one ES module and one style sheet for each view.

The browser loads nothing from the network. A widget's module has no URL to resolve imports against, so the
files that it imports are prepended to it.
"""

from __future__ import annotations

import functools
import re
from importlib import resources
from typing import Final

from agentflow.notebook.pictures.theme import style_within, themed

_STATIC: Final = resources.files("agentflow.notebook") / "static"
_IMPORT: Final = re.compile(r'^import \{[^}]*\} from "\./([\w-]+\.js)";\n', re.MULTILINE)
_EXPORT: Final = re.compile(r"^export (?=function|const|class)", re.MULTILINE)


def text_of(name: str) -> str:
    """Return the text of a file of `static`."""
    return (_STATIC / name).read_text("utf-8")


@functools.cache
def module(name: str) -> str:
    """Return a module bundled with its imports, each file once and before its importers.

    Its default export gains the `initialize` hook of `mount.js`.

    Examples
    --------
    >>> "import {" in text_of("cluster.js"), "import {" in module("cluster.js")
    (True, False)
    """
    found: dict[str, str] = {}

    def add(each: str) -> None:
        if each not in found:
            source = text_of(each)
            for needed in _IMPORT.findall(source):
                add(needed)
            found[each] = _EXPORT.sub("", _IMPORT.sub("", source))

    add("mount.js")
    add(name)
    return "\n".join(found.values()).replace("\nexport default {", "\nexport default {\n  initialize,")


@functools.cache
def style() -> str:
    """Return the style sheet of all views, with the pictures' colours as CSS variables for both themes."""
    names = {each.name for each in _STATIC.iterdir() if each.name.endswith(".css")}
    # The shared rules come first, so that the sheet of one view can override them.
    sheets = ["live.css", *sorted(names - {"live.css"})]
    return "\n".join([themed(".af-live"), style_within(".af-drawn,.af-topology"), *map(text_of, sheets)])
