"""Puts the summary above a long signature in IPython's help, for Shift-Tab and `?`.

IPython prints the signature first, one parameter per line, so a tooltip would show no prose for `Cluster`. The help
of other packages' objects is not changed.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from agentflow.introspection.cells import current_shell

MAX_SIGNATURE_LINES: Final = 8


def install() -> None:
    """Register `summary_first` with the running IPython, if there is one and its hook for plain text is free."""
    shell = current_shell()
    # Before IPython 8.22, hooks took other arguments.
    if shell is not None and hasattr(sys.modules.get("IPython.core.oinspect"), "InspectorHookData"):
        shell.inspector.mime_hooks.setdefault("text/plain", summary_first)


def summary_first(data: Any) -> list[tuple[str, str]] | None:
    """Return the sections of an object's help as (title, text), or None to keep IPython's own."""
    info = data.info_dict
    signature = info.get("init_definition") or info.get("definition") or ""
    if data.detail_level or signature.count("\n") < MAX_SIGNATURE_LINES:
        return None
    if not str(getattr(data.obj, "__module__", "")).startswith("agentflow."):
        return None
    summary, _, rest = (info.get("docstring") or "").partition("\n\n")
    sections = [
        ("Summary", summary),
        ("Signature", signature),
        ("Docstring", rest),
        ("File", info.get("file")),
    ]
    return [(title, text) for title, text in sections if text and title not in data.omit_sections]
