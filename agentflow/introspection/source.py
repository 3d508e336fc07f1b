"""Reads the source of a file, a cell or a lambda."""

from __future__ import annotations

import ast
import linecache
from typing import Any


def parsed(name: str) -> tuple[ast.AST, list[str]]:
    """Return the source of a file or cell, as a syntax tree and as lines."""
    lines = [line.rstrip("\n") for line in linecache.getlines(name)]
    try:
        flags = ast.PyCF_ONLY_AST | ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        tree: ast.AST = compile("\n".join(lines), name, "exec", flags)
    except SyntaxError:
        return ast.Module([], []), []
    return tree, lines


def lambda_text(function: Any) -> str:
    """Return the source of a lambda, or an empty string if it is unknown or its line has several lambdas.

    Examples
    --------
    >>> lambda_text(print)
    ''
    """
    code = getattr(function, "__code__", None)
    if code is None:
        return ""
    tree, _ = parsed(code.co_filename)
    found = [
        each for each in ast.walk(tree) if isinstance(each, ast.Lambda) and each.lineno == code.co_firstlineno
    ]
    return ast.unparse(found[0]) if len(found) == 1 else ""
