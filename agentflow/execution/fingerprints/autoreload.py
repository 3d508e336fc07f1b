"""Lets a module that `%autoreload` has patched have the same keys as after a new import.

Older versions of IPython import an edited module again. Newer ones compile only the edited definitions, each by itself from
`ast.unparse`, and patch the functions in place. Such code does the same as that of an import, but has other bytes: the
compiler does not know which names are imported modules, and sees other line breaks and `__future__` statements.

So the file is compiled in both ways, and a function that has exactly the code of IPython's way counts as having that of an
import.

After a method was added or an annotation changed, the patched module does differ from a new import. It then has other
keys until `importlib.reload`.

Invariant: other code stands for a function's own only if both were compiled from the same definition. If the file has been
edited again, or IPython compiles in some other way, the function keeps its own code, and at worst is computed again.
"""

from __future__ import annotations
import __future__

import ast
import functools
import os
import sys
import textwrap
import tokenize
import warnings
from collections import defaultdict
from types import CodeType, FunctionType
from typing import Any, Final

from agentflow.execution.fingerprints.files import Stamp, stamp_of
from agentflow.introspection.bytecode import code_digest, nested_code
from agentflow.introspection.cells import autoreload_magics
from agentflow.introspection.code_reading import reading_of

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)

_FLAGS: Final = (0, __future__.annotations.compiler_flag)
"""Where IPython passes text to `exec`, the code inherits the `__future__` statement of IPython's own module."""


def has_autoreloaded(module: str, file: str) -> bool:
    """Return whether `%autoreload` has taken up the latest edit of a module's file."""
    try:
        reloader = autoreload_magics()._reloader
        return reloader.modules_mtimes.get(module) == os.stat(file).st_mtime and file not in reloader.failed
    except (AttributeError, OSError):  # it is not loaded, this version does not tell, or the file is gone
        return False


def as_imported(fn: FunctionType) -> tuple[CodeType, str | None]:
    """Return the code and the docstring of one of the user's functions, as a new import of its module would have them."""
    code, doc = fn.__code__, fn.__doc__
    # The function's own `co_filename` may be "<string>", or the file of its decorator.
    file = fn.__globals__.get("__file__")
    if "IPython.extensions.autoreload" not in sys.modules or not isinstance(file, str):
        return code, doc
    imported = _imported_by_patched(file, stamp_of(file)).get(reading_of(code).digest)
    if imported is None:
        return code, doc
    has_own_docstring = doc is not None and code.co_consts[:1] == (doc,)
    return imported, imported.co_consts[0] if has_own_docstring else doc


@functools.lru_cache(64)
def _imported_by_patched(file: str, _stamp: Stamp) -> dict[bytes, CodeType]:
    """Return the code objects of a file, by the digests that they have instead if IPython has compiled them."""
    try:
        with tokenize.open(file) as opened:
            source = opened.read()
        with warnings.catch_warnings(action="ignore", category=SyntaxWarning):  # the import has shown those
            imported = _compiled(source)
            # IPython changes the docstrings of an edited definition, but not those of a new one.
            sources = {_as_patched(source, reindents=reindents) for reindents in (True, False)}
            variants = [_compiled(text, flags) for text in sources for flags in _FLAGS]
    except (OSError, SyntaxError, ValueError, RecursionError):
        # No function can be shown to match such a file.
        return {}
    found: dict[bytes, CodeType] = {}
    for name, originals in imported.items():
        for patched in (variant[name] for variant in variants):
            if len(patched) == len(originals):  # otherwise the lambdas of a function could be confused
                found.update(zip(map(code_digest, patched), originals, strict=True))
    # A function that is as imported keeps its key.
    unpatched = {code_digest(code) for originals in imported.values() for code in originals}
    return {digest: code for digest, code in found.items() if digest not in unpatched}


def _compiled(source: str, flags: int = 0) -> defaultdict[str, list[CodeType]]:
    """Compile a module, and return its code objects by their qualified names."""
    by_name = defaultdict[str, list[CodeType]](list)
    for code in nested_code(compile(source, "<module>", "exec", flags, dont_inherit=True)):
        by_name[code.co_qualname].append(code)
    return by_name


def _as_patched(source: str, *, reindents: bool) -> str:
    """Return a module's source in a form that gives each function the code that IPython compiles for it alone."""
    return ast.unparse(_Isolator(reindents).visit(ast.parse(source)))


class _Isolator(ast.NodeTransformer):
    """Removes the imports outside functions. If it `reindents`, it also changes docstrings as IPython does."""

    def __init__(self, reindents: bool) -> None:
        self._reindents = reindents
        self._indent = ""

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.Import | ast.ImportFrom):
            return ast.Pass()
        if isinstance(node, _FUNCTIONS):
            if self._reindents:
                _reindent_docstrings(node, self._indent)
            return node
        outer = self._indent
        if isinstance(node, ast.ClassDef):
            self._indent = "    "  # IPython indents the text of a method to put it into a class
        self.generic_visit(node)
        self._indent = outer
        return node


def _reindent_docstrings(function: ast.AST, indent: str) -> None:
    for node in ast.walk(function):
        if isinstance(node, (*_FUNCTIONS, ast.ClassDef)) and (doc := ast.get_docstring(node, clean=False)):
            # In the source, the quotes keep the first and the last line from being blank.
            quoted = textwrap.indent(textwrap.dedent(f'"{doc}"'), indent)
            node.body[0] = ast.Expr(ast.Constant(quoted.removeprefix(indent)[1:-1]))
