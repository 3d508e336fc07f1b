"""A Griffe extension that makes the API reference show the value of a default, not the name of its constant."""

import enum
import pkgutil
from typing import Any

import griffe


class DefaultValues(griffe.Extension):
    """Replaces constants in signatures. Griffe reads the source, so it knows only their names."""

    def on_function_instance(self, *, func: griffe.Function, **_: Any) -> None:
        """Replace the defaults of a function's parameters."""
        for parameter in func.parameters:
            parameter.default = _value_of(parameter.default)

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: Any) -> None:
        """Replace the default of a field, from which Griffe derives the signature of a dataclass."""
        if attr.parent.is_class and attr.annotation is not None:
            attr.value = _value_of(attr.value)


def _value_of(default: str | griffe.Expr | None) -> str | griffe.Expr | None:
    if not (isinstance(default, griffe.ExprName | griffe.ExprAttribute) and default.canonical_name.isupper()):
        return default
    value = pkgutil.resolve_name(default.canonical_path)
    # The name of an enumeration's member or of a sentinel says more than its repr.
    is_literal = isinstance(value, int | float | str | tuple) and not isinstance(value, enum.Enum)
    return repr(value) if is_literal else default
