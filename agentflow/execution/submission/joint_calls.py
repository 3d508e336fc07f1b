"""Calls the function of a map with `batch_size=` on several items, and divides what it returns into their results.

A run stores the call of each item as if the function took single items. A worker makes a `JointCall` of those that share
a batch; see `core.control.joint_batches`.

Invariant: no item gets a result unless the function has returned exactly one for each.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from http import HTTPStatus
from numbers import Number
from types import CoroutineType
from typing import Any, Final

from msgspec.structs import replace

from agentflow._util.text import a_kind, plural
from agentflow.core.control.commands import ErrorReport
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.batch_sizes import BATCH_SIZE
from agentflow.errors import InvalidConfig, TaskSkipped
from agentflow.errors.http_replies import reply_of
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.introspection.lookup import is_a

_WRONG_COUNT: Final = "_agentflow_wrong_count"
"""The attribute in which the error for too few or too many results has their number."""

_ONE_FOR_EACH: Final = (
    "with batch_size=, a function must return one result for each item: a list, or an array, Series or DataFrame with "
    "a row for each"
)


class JointCall(Wrapper):
    """Calls a function on a list of items, and returns the list of their results.

    If the call `is_for_one_task`, its list has one item, and it returns that item's result itself.

    Examples
    --------
    >>> JointCall(lambda words, end: [word + end for word in words], is_for_one_task=False)(["a", "b"], "!")
    ['a!', 'b!']
    """

    def __init__(self, fn: Callable[..., Any], *, is_for_one_task: bool) -> None:
        super().__init__(fn)
        self.is_for_one_task = is_for_one_task

    def __call__(self, items: list[Any], /, *args: Any, **kwargs: Any) -> Any:
        """Make the call. For a coroutine function, return a coroutine."""
        call = self.fn.call_on_rows if isinstance(self.fn, Wrapper) else self.fn
        try:
            returned = call(items.copy(), *args, **kwargs)  # the function may change its list
        except TaskSkipped as skipped:
            raise self._instead_of(skipped)  # noqa: B904
        if type(returned) is CoroutineType:
            return self._await(returned, items)
        return self._results(returned, items)

    async def _await(self, coroutine: Coroutine[Any, Any, Any], items: list[Any]) -> Any:
        try:
            returned = await coroutine
        except TaskSkipped as skipped:
            raise self._instead_of(skipped)  # noqa: B904
        return self._results(returned, items)

    def _instead_of(self, skipped: TaskSkipped) -> Exception:
        if skipped.task is not None:  # it comes from reading that task's result, and is an ordinary error
            return skipped
        return self._refusal(
            "raised TaskSkipped, which would skip whichever items share its call; return None for an item instead"
        )

    def _results(self, returned: Any, items: list[Any]) -> Any:
        # With as many items as columns, the length would be right.
        if _is_tuple_of_columns(returned, len(items)):
            raise self._refusal(
                f"returned a tuple of {len(returned)} sequences for {plural(len(items), 'item')}; return a list with "
                "one result for each item, such as list(zip(labels, scores))"
            )
        results = rows_of(returned)
        if results is None:
            kind = "None" if returned is None else a_kind(returned)
            raise self._refusal(f"returned {kind} for {plural(len(items), 'item')}; {_ONE_FOR_EACH}")
        if len(results) != len(items):
            counts = f"{plural(len(results), 'result')} for {plural(len(items), 'item')}"
            refusal = self._refusal(f"returned {counts}; {_ONE_FOR_EACH}")
            vars(refusal)[_WRONG_COUNT] = len(results)
            raise refusal
        if is_a(returned, "pandas", "Series", "DataFrame"):
            labels = list(map(self.fn.label_of, items)) if isinstance(self.fn, Wrapper) else items
            if _is_reordered(returned.index.tolist(), labels):
                raise self._refusal(
                    f"returned {a_kind(returned)} whose index shows another order than that of its items; results are "
                    "matched by position, so keep the order, or restore it with reindex()"
                )
        if any(isinstance(result, Workflow) for result in results):
            raise self._refusal(
                "returned a workflow for an item, and its tasks were not run; leave out batch_size="
            )
        return results[0] if self.is_for_one_task else results

    def _refusal(self, fact: str) -> InvalidConfig:
        return InvalidConfig(f"{self.__name__} {fact}", field=BATCH_SIZE)


def rows_of(returned: Any) -> list[Any] | None:
    """Return the results in what a function has returned, or None if that has no rows.

    Examples
    --------
    >>> import numpy as np
    >>> rows_of(np.eye(2)), rows_of({"label": ["good", "bad"]}), rows_of("ab")
    ([array([1., 0.]), array([0., 1.])], None, None)
    """
    if isinstance(returned, str | bytes | bytearray):
        return None
    if isinstance(returned, Sequence | Iterator):
        return list(returned)
    # Iterating over a table yields its columns.
    if is_a(returned, "pandas", "DataFrame"):
        return _rows_of_frame(returned)
    if is_a(returned, "polars", "DataFrame"):
        return list(returned.iter_rows(named=True))
    if hasattr(returned, "to_pylist"):  # the arrays and tables of Arrow
        return list(returned.to_pylist())
    if _is_sparse(returned):
        return list(returned.tocsr())  # most other formats cannot be indexed
    dimensions = len(getattr(returned, "shape", ()))
    if not dimensions:
        return None
    # The row of an array is a view, which would keep the memory of all rows alive, and a tensor's would pickle it.
    if is_a(returned, "torch", "Tensor"):
        return [row.clone() for row in returned]
    if dimensions > 1 and is_a(returned, "numpy", "ndarray"):
        return [row.copy() for row in returned]
    return list(returned)


def _is_sparse(value: Any) -> bool:
    return is_a(value, "scipy.sparse", "spmatrix", "sparray")


def _is_tuple_of_columns(returned: Any, count: int) -> bool:
    """Return whether a value looks like `labels, scores` for so many items."""
    if not isinstance(returned, tuple) or len(returned) < 2:
        return False
    lengths = [
        (len(each),) if isinstance(each, list) else getattr(each, "shape", ())[:1] for each in returned
    ]
    return all(length == (count,) for length in lengths)


def _rows_of_frame(frame: Any) -> list[Any]:
    """Return a Series for each row. It has no name, since a label would differ with the row's place in its batch."""
    if frame.dtypes.nunique() > 1:
        frame = frame.astype(object)  # pandas would turn an integer beside a float into a float
    return [row.rename(None).copy() for _, row in frame.iterrows()]


def _is_reordered(index: list[Any], labels: list[Any]) -> bool:
    """Return whether an index has the labels of the items, or their positions, in another order.

    Examples
    --------
    >>> [_is_reordered(index, ["b", "a"]) for index in ([0, 1], ["b", "a"], ["x", "y"], [1, 0], ["a", "b"])]
    [False, False, False, True, True]
    """
    expected: list[list[Any]] = [list(range(len(labels)))]
    if all(map(_may_be_label, labels)):
        expected.append(labels)
    # The sets come first, because a list with pandas.NA cannot be compared.
    return any(set(index) == set(order) for order in expected) and index not in expected


def _may_be_label(item: Any) -> bool:
    """Return whether an item is one that an index commonly has, and can be compared with its labels."""
    if isinstance(item, tuple):  # of a MultiIndex
        return all(map(_may_be_label, item))
    is_time = hasattr(item, "isoformat") or is_a(item, "numpy", "datetime64")
    return isinstance(item, str | Number) or is_time


def is_of_whole_call(error: BaseException) -> bool:
    """Return whether an error of a joint call is by itself no reason to halve it; see `with_blame`."""
    is_wrong_form = isinstance(error, InvalidConfig) and getattr(error, "field", None) == BATCH_SIZE
    reply = reply_of(error)
    return (
        is_wrong_form
        or reply.is_unavailable
        or reply.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    )


def with_blame(report: ErrorReport, error: BaseException) -> ErrorReport:
    """Add to the report of a joint call what decides whether it is halved."""
    reply, wrong_count = reply_of(error), vars(error).get(_WRONG_COUNT)
    # A service answers 403 to a wrong key, but also to a text that it has flagged. A model may leave out one answer.
    is_forbidden = reply.status == HTTPStatus.FORBIDDEN and not reply.is_unavailable
    return replace(
        report,
        is_of_whole_call=is_of_whole_call(error),
        may_be_of_row=is_forbidden or wrong_count is not None,
        wrong_count=wrong_count,
    )


def items_and_constants(call: functools.partial[Any]) -> tuple[Any, ...]:
    """Return the arguments of a call. Each item of a joint call counts as one, as it would in a call of its own."""
    arguments = (*call.args, *call.keywords.values())
    return (*arguments[0], *arguments[1:]) if type(call.func) is JointCall else arguments
