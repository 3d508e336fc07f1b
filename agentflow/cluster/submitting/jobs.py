"""Divides the keywords of `submit`, `map`, `starmap` and `apply` between the submission and its workflow."""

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
    yield_to_function,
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


_OF_SUBMISSION: Final = Job._fields[1:]


def job_of_submit(work: Any, args: tuple[Any, ...], words: dict[str, Any]) -> Job:
    """Return the job of a workflow, of one of its tasks, or of one call."""
    work = resolve_handle(work)
    own = {name: words.pop(name, None) for name in _OF_SUBMISSION}
    if isinstance(work, Workflow):
        return Job(flow_of(work, args, words), **own)
    returns_exceptions = pop_return_exceptions(work, words)
    flow = flow_of(work, args, words)
    check_unambiguous(work, own)
    return _job(flow, own, returns_exceptions)


def job_of_map(fn: Any, iterables: Sequence[Iterable[Any]], words: dict[str, Any]) -> Job:
    """Return the job of a map."""
    own, chunksize, returns_exceptions = _pop_map_options(fn, words)
    return _job(map_flow(fn, iterables, chunksize, words), own, returns_exceptions)


def job_of_starmap(fn: Any, rows: Any, words: dict[str, Any]) -> Job:
    """Return the job of a map whose items hold the arguments of the calls."""
    check_iterables([rows])
    return job_of_map(Spread(fn), [_as_tuples(rows.result() if isinstance(rows, Run) else rows)], words)


def job_of_apply(fn: Any, rows: Any, words: dict[str, Any]) -> Job:
    """Return the job of `apply`."""
    from agentflow.cluster.dataframes.apply import apply_flow

    is_frame = is_a(rows, "pandas", "DataFrame") or is_a(rows, "polars", "DataFrame")
    columns = rows.columns if is_frame else ()
    own, chunksize, returns_exceptions = _pop_map_options(fn, words, columns)
    if own["keep"] is None:
        # If a row fails, the results of the other chunks exist only as intermediate values.
        own["keep"] = True
    return _job(apply_flow(fn, rows, chunksize, words), own, returns_exceptions)


def _pop_map_options(
    fn: Any, words: dict[str, Any], filled: Container[str] = ()
) -> tuple[dict[str, Any], int | None, bool]:
    """Return the options of the submission, `chunksize` and `return_exceptions`."""
    given = {name: words.pop(name, None) for name in ("chunksize", *_OF_SUBMISSION)}
    own = yield_to_function(fn, words, filled, **given)
    chunksize = own.pop("chunksize")
    if chunksize is not None and batch_size_of(fn, words) is not None:
        raise InvalidConfig(
            "chunksize= makes one task of several calls, and batch_size= one call of several tasks; leave out chunksize=",
            field="chunksize",
        )
    if pop_return_exceptions(fn, words):
        return own, None, True  # a chunk fails as a whole, and each call needs an outcome of its own
    return own, chunksize, False


def _job(flow: Workflow, own: dict[str, Any], returns_exceptions: bool) -> Job:
    if returns_exceptions:
        flow.returns_exceptions = True
    return Job(flow, **own)


def _as_tuples(rows: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    for row in rows:
        if not isinstance(row, Iterable):
            raise InvalidConfig(
                f"starmap takes a tuple of arguments for each call, not {short_repr(row)}; for one argument, write "
                "map(fn, items)",
                field="iterable",
            )
        yield tuple(row)
