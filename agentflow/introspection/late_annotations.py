"""Inspects and pickles functions and classes whose annotations cannot be evaluated.

From Python 3.14 on, annotations are evaluated on first access (PEP 649), so they may use names that are
imported only under `TYPE_CHECKING`. `inspect.signature` and cloudpickle access them and would fail. The
replacements here work for any callable.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
from types import FunctionType
from typing import Any


def signature_of(fn: Any, *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return `inspect.signature(fn)`, with deferred annotations as strings instead of evaluating them.

    Examples
    --------
    >>> signature_of(lambda rows, limit=3: None)
    <Signature (rows, limit=3)>
    """
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
    return inspect.signature(fn, follow_wrapped=follow_wrapped)


@functools.cache
def cloud_pickler() -> Any:
    """Return cloudpickle's pickler class, extended to send annotations that cannot be evaluated as strings."""
    import cloudpickle

    if sys.version_info >= (3, 14):
        from annotationlib import Format, ForwardRef, get_annotations

        def annotations_of(owner: Any) -> dict[str, Any]:
            for form in (Format.VALUE, Format.STRING):
                with contextlib.suppress(Exception):  # an annotation is any expression
                    return get_annotations(owner, format=form)
            return {}  # Python cannot even spell out `"Row" | None`

        class Pickler(cloudpickle.Pickler):
            def reducer_override(self, obj: Any) -> Any:
                if type(obj) is ForwardRef:  # as in a dataclass's fields; it holds its module's globals
                    make = functools.partial(ForwardRef, module=obj.__forward_module__)
                    return make, (obj.__forward_arg__,)
                try:
                    reduced = super().reducer_override(obj)
                except Exception:
                    if type(obj) is not FunctionType or obj.__annotate__ is None:
                        raise
                    return super().reducer_override(_annotated(obj, annotations_of(obj)))
                if isinstance(obj, type) and vars(obj).get("__annotate_func__") and _has_state(reduced):
                    # cloudpickle leaves out the function that evaluates them, so the copy would have none.
                    reduced[2][0]["__annotations_cache__"] = annotations_of(obj)
                return reduced

        return Pickler
    return cloudpickle.Pickler


def _has_state(reduced: Any) -> bool:
    """Return whether cloudpickle pickles a class by value rather than by reference."""
    return reduced is not NotImplemented and len(reduced) > 2


def _annotated(function: FunctionType, annotations: dict[str, Any]) -> FunctionType:
    """Return a copy of a function with different annotations."""
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in (
        "__name__",
        "__qualname__",
        "__module__",
        "__doc__",
        "__defaults__",
        "__kwdefaults__",
        "__dict__",
    ):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = annotations
    return copy
