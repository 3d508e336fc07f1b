"""Finds the globals that a string may name when a library evaluates it, as in `table.query("price > @limit")`.

Formulas have limits that only cause a recomputation. A model of statsmodels that was built from one cannot be compared, and
cannot be unpickled if its formula names a global. A fitted model stores each statistic when it is first read, which changes
the key of a task that uses it as a global.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.value_hash import is_code
from agentflow.introspection.lazy_imports import resolved

WORD: Final = re.compile(r"[^\W\d]\w*")
QUERY_VARIABLE: Final = re.compile(r"@\s*([^\W\d]\w*)")

_WITHOUT_OPERANDS: Final = frozenset({"_io", "agentflow", "matplotlib", "sqlite3", "statsmodels"})
"""Packages whose objects are no terms of an expression: open files, clusters, runs, figures, connections and fitted models."""


class QueryScope(NamedTuple):
    """The globals of a function that evaluates strings, and the pattern of a variable's name in such a string."""

    variables: dict[str, Any]
    pattern: re.Pattern[str]
    function: str
    is_sql: bool = False
    needs_formula: bool = False
    """Whether the function uses statsmodels without a sign of formulas, so that words count only if one turns up."""


def variables_named(
    scopes: Iterable[QueryScope], strings: Iterable[str], *, counts_extras: bool
) -> dict[tuple[str, str], Any]:
    """Return the globals that these strings may refer to, keyed by variable name and function name."""
    text = "\n".join(strings)
    return {
        (name, scope.function): resolved(scope.variables, name)
        for scope in scopes
        for name in sorted(scope.variables.keys() & scope.pattern.findall(text))
        if not scope.is_sql or _is_table(scope.variables[name])
        if counts_extras or not _is_ordinary_word(name, scope, text)
    }


def _is_ordinary_word(name: str, scope: QueryScope, text: str) -> bool:
    """Return whether a word only happens to be a variable's name too, as in `cov_type="cluster"`.

    Any other word may become a term, since programs join formulas from pieces.
    """
    if scope.needs_formula and "~" not in text:
        return True
    value = scope.variables[name]
    is_no_operand = library_of(type(value)) in _WITHOUT_OPERANDS and not (callable(value) or is_code(value))
    # `C(name)` marks a column as categorical. Any other function may take such an object.
    member_or_argument = rf"\b{name}(\.\w|\[)|((?<!\bC)\b\(|[,=]) *{name} *[,)]"
    if not is_no_operand or re.search(member_or_argument, text):
        return False
    # The attribute may be in another piece than the name, as in f"{name}.resid".
    return set(dir(value)).isdisjoint(re.findall(r"(?:^|}|%s)\.(\w+)", text, re.MULTILINE))


def _is_table(value: Any) -> bool:
    """Return whether SQL could scan a value: a frame, a relation, Arrow data, or arrays as columns."""
    if issubclass(type(value), dict | list):
        value = next(iter(value.values() if isinstance(value, dict) else value), None)
    packages = {str(kind.__module__).partition(".")[0].lstrip("_") for kind in type(value).__mro__}
    name = type(value).__name__
    if packages & {"duckdb", "numpy"}:  # a connection or a number is none
        return name == "DuckDBPyRelation" or any(kind.__name__ == "ndarray" for kind in type(value).__mro__)
    is_stream = name == "PyCapsule" or hasattr(type(value), "__arrow_c_stream__")
    return is_stream or bool(packages & {"pandas", "polars", "pyarrow"})
