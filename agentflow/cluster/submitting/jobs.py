"""Divides the keywords of `submit`, `map`, `starmap` and `apply` between the submission and its workflow.

In `cluster.map(fn, items, keep=True, retries=3, scale=2)`, `keep` is an option of the submission and is removed here.
The workflow gets the rest: `retries` is an option of its tasks, and `scale` an argument of `fn`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from agentflow._util.text import short_repr
from agentflow.cluster.runs.run import Run
from agentflow.cluster.submitting.submit import (
    Spread,
    check_iterables,
    check_unambiguous,
    flow_of,
    map_flow,
    take_own_options,
)
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.batch_sizes import batch_size_of
from agentflow.core.scheduling.returned_exceptions import pop_return_exceptions
from agentflow.core.scheduling.subgraphs import resolve_handle
from agentflow.errors import InvalidConfig
from agentflow.execution.submission.compile import Keep
from agentflow.introspection.lookup import is_a


class Job(NamedTuple):
    """A workflow with the options of its submission."""

    flow: Workflow
    idempotency_key: str | None
    commit_timeout: float | None
    keep: Keep
    reuse: Run | None


_SUBMISSION_OPTIONS: Final = Job._fields[1:]


def job_of_submit(work: Any, args: tuple[Any, ...], keywords: dict[str, Any]) -> Job:
    """Return the job of a workflow, of one of its tasks, or of one call."""
    work = resolve_handle(work)
    options = {name: keywords.pop(name, None) for name in _SUBMISSION_OPTIONS}
    if isinstance(work, Workflow):  # there is no function whose parameters could clash with the options
        return Job(flow_of(work, args, keywords), **options)
    returns_exceptions = pop_return_exceptions(work, keywords)
    flow = flow_of(work, args, keywords)
    check_unambiguous(work, options)
    return _job(flow, options, returns_exceptions)


def job_of_map(fn: Any, iterables: Sequence[Iterable[Any]], keywords: dict[str, Any]) -> Job:
    """Return the job of a map."""
    options, chunksize, returns_exceptions = _pop_map_options(fn, keywords)
    return _job(map_flow(fn, iterables, chunksize, keywords), options, returns_exceptions)


def job_of_starmap(fn: Any, rows: Any, keywords: dict[str, Any]) -> Job:
    """Return the job of a map whose items hold the arguments of the calls."""
    check_iterables([rows])
    if isinstance(rows, Run):
        rows = rows.result()
    return job_of_map(Spread(fn), [_as_tuples(rows)], keywords)


def job_of_apply(fn: Any, rows: Any, keywords: dict[str, Any]) -> Job:
    """Return the job of `apply`."""
    from agentflow.cluster.dataframes.apply import apply_flow

    is_frame = is_a(rows, "pandas", "DataFrame") or is_a(rows, "polars", "DataFrame")
    columns = rows.columns if is_frame else ()
    options, chunksize, returns_exceptions = _pop_map_options(fn, keywords, columns)
    if options["keep"] is None:
        # If a row fails, the results of the other chunks exist only as intermediate values.
        options["keep"] = True
    return _job(apply_flow(fn, rows, chunksize, keywords), options, returns_exceptions)


def _pop_map_options(
    fn: Any, keywords: dict[str, Any], columns: Container[str] = ()
) -> tuple[dict[str, Any], int | None, bool]:
    """Remove and return the options of the submission, `chunksize` and `return_exceptions`.

    `columns` are those of the DataFrame of `apply`, which provide the parameters of the same names.
    """
    given = {name: keywords.pop(name, None) for name in ("chunksize", *_SUBMISSION_OPTIONS)}
    options = take_own_options(fn, keywords, columns, **given)
    chunksize = options.pop("chunksize")
    if chunksize is not None and batch_size_of(fn, keywords) is not None:
        raise InvalidConfig(
            "chunksize= makes one task of several calls, and batch_size= one call of several tasks; leave out chunksize=",
            field="chunksize",
        )
    if pop_return_exceptions(fn, keywords):
        return options, None, True  # a chunk fails as a whole, and each call needs an outcome of its own
    return options, chunksize, False


def _job(flow: Workflow, options: dict[str, Any], returns_exceptions: bool) -> Job:
    if returns_exceptions:
        flow.returns_exceptions = True
    return Job(flow, **options)


def _as_tuples(rows: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    for row in rows:
        if not isinstance(row, Iterable):
            raise InvalidConfig(
                f"starmap takes a tuple of arguments for each call, not {short_repr(row)}; for one argument, write "
                "map(fn, items)",
                field="iterable",
            )
        yield tuple(row)
