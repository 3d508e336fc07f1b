"""Turns a function and a table into a workflow with one call per row or group, and makes rows with `grid`.

A function whose parameters name columns gets their values, each with its column's type. Any other function gets what
pandas' `apply` would give it: a row, a value of a Series, or a group.
"""

from __future__ import annotations

import functools
import inspect
import math
import string
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.text import a_kind, short_repr
from agentflow.cluster.dataframes.apply_calls import WithGroup, WithValue
from agentflow.cluster.dataframes.apply_inputs import copy_as_frame, from_polars, read_groups, read_rows
from agentflow.cluster.submitting.submit import positional_names
from agentflow.core.scheduling import Call, MapHandle, Option, Workflow
from agentflow.core.scheduling.batch_sizes import BATCH_SIZE, batch_size_of, is_option
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.check_settings import nearest
from agentflow.core.scheduling.map_items import MAX_ITEMS, items_of
from agentflow.core.scheduling.signatures import inspect_function, name_of, takes_keyword
from agentflow.core.scheduling.task_options import OPTIONS
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS
from agentflow.core.scheduling.workflow import map_columns
from agentflow.errors import InvalidConfig
from agentflow.errors.suspect_results import warn_of_results
from agentflow.errors.tracebacks import level_of_caller
from agentflow.errors.user_code import is_library_module
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.batches import EveryItem, map_in_chunks
from agentflow.ids import TaskId
from agentflow.introspection.late_annotations import signature_of
from agentflow.introspection.lookup import is_a
from agentflow.objects.copying import CopyContext
from agentflow.observe.tables.layout import Layout
from agentflow.observe.tables.tidy import exact_column

if TYPE_CHECKING:
    import pandas as pd


SHOWN_COLUMNS: Final = 12

OVERSIZE_CHUNK_ROWS: Final = 10_000
"""The size of a chunk if there are more rows than a map can have tasks."""

_VARIADIC: Final = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def grid(**values: Iterable[Any]) -> pd.DataFrame:
    """Return a DataFrame with one row for each combination of the values, to pass to `Cluster.apply`.

    Parameters
    ----------
    **values : iterable
        The values of each column. The last column varies fastest. Values of mixed types stay as they are, so
        `[None, 3]` reaches the function as None and 3. An array or Series keeps its dtype.

    Raises
    ------
    InvalidConfig
        If a column's values are not an iterable, or there would be more than 10,000,000 rows.

    Examples
    --------
    >>> import agentflow as af
    >>> af.grid(depth=[None, 3], rate=[0.1, 0.5])
      depth  rate
    0  None   0.1
    1  None   0.5
    2     3   0.1
    3     3   0.5
    """
    import numpy as np
    import pandas as pd

    if not values:
        raise InvalidConfig("grid needs the values of each column: grid(a=[1, 2], b=[3, 4])", field="values")
    axes = {name: _axis(name, each) for name, each in values.items()}
    shape = [len(each) for each in axes.values()]
    if (count := math.prod(shape)) > MAX_ITEMS:
        raise InvalidConfig(
            f"a grid has at most {MAX_ITEMS:,} rows, and this one would have {count:,}; give it fewer values",
            field="values",
        )
    columns, run_length = {}, count
    for name, axis in axes.items():
        size = max(len(axis), 1)
        run_length //= size
        columns[name] = axis.take(np.arange(count) // max(run_length, 1) % size).reset_index(drop=True)
    return pd.DataFrame(columns)


def _axis(name: str, values: Any) -> pd.Series[Any]:
    import pandas as pd

    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise InvalidConfig(
            f"{name}= needs a list of values, not {short_repr(values)}; for a single value write {name}=[...]",
            field=name,
        )
    if getattr(values, "ndim", None) == 1 and hasattr(values, "dtype"):
        return pd.Series(values, dtype=object if values.dtype == object else None)
    return exact_column(items_of(values))


def apply_flow(fn: Callable[..., Any], rows: Any, chunksize: int | None, options: dict[str, Any]) -> Workflow:
    """Return a workflow that calls a function on each row or group. It keeps a copy of the rows for `Run.table`."""
    import pandas as pd

    if not callable(fn):
        raise InvalidConfig(
            f"apply takes the function first, then the rows, and {a_kind(fn)} is not a function", field="fn"
        )
    if is_polars := is_a(rows, "polars", "DataFrame", "Series"):
        rows = from_polars(rows)
    batch_size = batch_size_of(fn, options)
    if is_option(fn, options):  # the checks below would take it for an argument
        del options[BATCH_SIZE]
    call: Callable[..., Any]
    if isinstance(rows, pd.api.typing.DataFrameGroupBy | pd.api.typing.SeriesGroupBy):
        items, frame, layout = read_groups(rows, options.pop("include_groups", None))
        call = WithGroup(fn)
    elif _takes_columns(fn, frame := copy_as_frame(rows), options, is_series=isinstance(rows, pd.Series)):
        return _flow_of_columns(fn, frame, chunksize, batch_size, options)
    elif isinstance(rows, pd.Series):
        items, call, layout = frame.iloc[:, 0].tolist(), WithValue(fn), Layout()
        if rows.name is None:
            frame = frame.set_axis(positional_names(fn, 1), axis=1)
    else:
        from agentflow.cluster.dataframes.lazy_row import WithFrame, WithRow  # which imports pandas

        layout = _pop_row_options(options)
        # In a row of Polars, an integer beside a float stays an integer.
        items, dtype = read_rows(frame.astype(object) if is_polars else frame)
        attrs = rows.attrs if isinstance(rows, pd.DataFrame) else {}
        call = WithFrame(fn, frame, dtype, attrs) if batch_size else WithRow(fn, frame.columns, dtype, attrs)
    _check_call(fn, options)
    if chunksize is None and batch_size is None and len(items) > MAX_ITEMS:
        chunksize = OVERSIZE_CHUNK_ROWS
        warnings.warn(
            f"a run has at most {MAX_ITEMS:,} tasks, so these {len(items):,} rows are divided into chunks. result() and "
            "table() have one result per row, but results(), errors, retries and timeouts refer to whole chunks; "
            f"pass chunksize={chunksize} to accept that, or apply the function to parts of the rows",
            stacklevel=level_of_caller(),
        )
    flow = Workflow(f"apply {name_of(fn)}")
    if batch_size is not None:
        tasks = _map_jointly(flow, call, items, batch_size, options)
    elif chunksize in (None, 1):
        tasks = flow.map(call, items, **options)
    else:
        tasks = map_in_chunks(flow, call, items, chunksize, options, EveryItem)
    _keep_rows(flow, tasks.id, frame, layout)
    return flow


def _map_jointly(
    flow: Workflow, fn: Callable[..., Any], items: list[Any], batch_size: int, options: dict[str, Any]
) -> MapHandle:
    # The function may have an argument of this name too, but only in `kwargs=`.
    return flow.map(fn, items, batch_size=Option(batch_size), **options)


def _keep_rows(flow: Workflow, task: TaskId, frame: pd.DataFrame, layout: Layout) -> None:
    # The calls have the original cells: submission copies them together with the keywords, which may share them.
    flow.rows, flow.row_layout = {task: CopyContext().copy_all(frame)}, layout


def _takes_columns(
    fn: Callable[..., Any], frame: pd.DataFrame, options: dict[str, Any], *, is_series: bool
) -> bool:
    """Return whether a function's parameters stand for columns, rather than its first for a whole row or a value."""
    try:
        parameters = list(signature_of(fn).parameters.values())
    except (TypeError, ValueError):
        return False
    given, available = {*options, *_in_kwargs(options)}, _names_in(frame)
    if not parameters or parameters[0].kind > inspect.Parameter.VAR_POSITIONAL or parameters[0].name in given:
        return True
    first, *others = parameters
    if first.kind in _VARIADIC and type(fn).__name__ == "ufunc":  # older NumPy reports (*args, **kwargs)
        return False
    if "args" in options and not takes_keyword(fn, "args"):
        return False
    if "args" not in options and any(_is_required(each) and each.name not in given for each in others):
        return True
    if "axis" in options and (first.kind in _VARIADIC or not takes_keyword(fn, "axis")):
        return False
    if first.name in available:
        return not _is_axis_of_pandas(fn, parameters, frame, options)
    if not _is_required(first):
        # `float` has a default, but nobody applies it to a Series in order to ignore the values.
        takes_rest = parameters[-1].kind is first.VAR_KEYWORD and all(type(each) is str for each in frame)
        return not is_series or takes_rest or any(each.name in available for each in others)
    # `widht` is a misspelt column, which is refused. `order` next to a column `orders` may be a row.
    code = getattr(inspect.unwrap(fn), "__code__", None)
    used = () if code is None else (*code.co_names, *code.co_consts)
    names = [each for each in available if isinstance(each, str)]
    is_row = is_series or "axis" in options or first.name == "row" or any(each in used for each in names)
    return not is_row and nearest(first.name, names) is not None


def _is_axis_of_pandas(
    fn: Callable[..., Any], parameters: list[inspect.Parameter], frame: pd.DataFrame, options: dict[str, Any]
) -> bool:
    """Return whether `axis=1` asks for the row, although the function takes both that keyword and a column.

    The user's own function gets both. So does a library's that requires `axis`, or whose column holds matrices.
    """
    if options.get("axis") not in (1, "columns") or not _is_from_library(fn):
        return False
    needs_axis = any(each.name == "axis" and _is_required(each) for each in parameters)
    return not needs_axis and not any(map(_is_matrix, _values(frame.head(1), parameters[0].name)))


def _is_matrix(cell: Any) -> bool:
    """Return whether a cell has an axis 1 of its own."""
    is_nested = isinstance(cell, list | tuple) and any(isinstance(row, list | tuple) for row in cell[:1])
    return is_nested or getattr(cell, "ndim", 0) > 1


def _is_from_library(fn: Callable[..., Any]) -> bool:
    """Return whether a function's parameters were named without the user's columns in mind."""
    while isinstance(fn, functools.partial):
        fn = fn.func
    return is_library_module(getattr(fn, "__module__", None) or type(fn).__module__)


def _is_required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty and parameter.kind not in _VARIADIC


def _in_kwargs(options: dict[str, Any]) -> list[str]:
    extra = options.get("kwargs")
    return list(extra) if isinstance(extra, Mapping) else []


def _names_in(frame: pd.DataFrame) -> list[Any]:
    return [*frame.columns, *(name for name in frame.index.names if name is not None)]


def _pop_axis(options: dict[str, Any]) -> None:
    if (axis := options.pop("axis", 1)) not in (1, "columns"):
        raise InvalidConfig(
            f"apply calls the function on each row, which is axis=1, not axis={axis!r}; for each column, write "
            "cluster.map(fn, [df[name] for name in df])",
            field="axis",
        )


def _pop_row_options(options: dict[str, Any]) -> Layout:
    """Remove the options of `DataFrame.apply`, and return the layout that they ask for."""
    _pop_axis(options)
    if options.pop("raw", False):
        raise InvalidConfig(
            "apply passes each row as a Series; for arrays, write cluster.map(fn, df.to_numpy())", field="raw"
        )
    if (result_type := options.pop("result_type", None)) not in (None, "expand"):
        raise InvalidConfig(
            f"apply has no result_type={result_type!r}; leave it out, and write pd.Series(run.result(), df.index) "
            "or pd.DataFrame(run.result(), df.index, df.columns)",
            field="result_type",
        )
    return Layout(expands=result_type == "expand")


def _check_call(fn: Callable[..., Any], options: dict[str, Any]) -> None:
    """Raise unless the function can be called with one argument, followed by `args=` and the keywords."""
    if not isinstance(args := options.get("args", ()), tuple | list):
        raise InvalidConfig(f"args= must be a tuple, not {a_kind(args)}; write args=(value,)", field="args")
    about = inspect_function(fn)
    for option in (options.keys() & YIELDING_OPTIONS) - about.names:
        if not isinstance(options[option], Option):  # options do not reach `**kwargs`
            options[option] = Option(options[option])
    if about.signature is not None:
        given = {*options, *_in_kwargs(options)}
        for each in list(about.signature.parameters.values())[1 + len(args) :]:
            if _is_required(each) and each.name not in given:
                raise InvalidConfig(
                    f"{name_of(fn)} gets a whole row, value or group as its first argument, and nothing for "
                    f"{each.name!r}; read columns from that argument, or pass {each.name}=... for all calls",
                    field=each.name,
                )
    if not about.takes_any:
        words = [word for word in options if word not in OPTIONS and word != "args"]
        about.check(
            fn,
            1 + len(args),
            words,
            OPTIONS,
            [*_in_kwargs(options), *(about.names & options.keys() - {"args"})],
        )


def _flow_of_columns(
    fn: Callable[..., Any],
    frame: pd.DataFrame,
    chunksize: int | None,
    batch_size: int | None,
    options: dict[str, Any],
) -> Workflow:
    """Return the workflow for a function whose parameters name columns."""
    if not takes_keyword(fn, "axis"):
        _pop_axis(options)
    sure = _in_kwargs(options)
    words = [word for word in options if word not in OPTIONS]
    positional, named = _arguments(fn, frame, {*words, *sure}, options.keys() & OPTIONS.keys())
    if not (about := inspect_function(fn)).takes_any:
        about.check(fn, len(positional), words, OPTIONS, [*sure, *named, *(about.names & options.keys())])
    for option in options.keys() & YIELDING_OPTIONS:
        # `**kwargs` stands for the columns here, so only a parameter that no column fills takes the keyword.
        if (option in named or option not in about.names) and not isinstance(options[option], Option):
            options[option] = Option(options[option])
    _warn_of_single_column(fn, frame, named)
    columns = [*positional, *named.values()]
    call, flow = WithColumns(fn, tuple(named)), Workflow(f"apply {name_of(fn)}")
    if batch_size is not None:
        _check_joint_columns(fn, frame, len(columns))
        tasks = _map_jointly(flow, call, list(zip(*columns, strict=True)), batch_size, options)
    elif chunksize is not None:
        items = list(zip(*columns, strict=True)) if columns else [()] * len(frame)
        tasks = map_in_chunks(flow, call, items, chunksize, options, EveryItem)
    else:
        count = len(items_of([()] * len(frame)))  # which refuses too many
        # The tasks call `fn` itself, so that views, errors and the cache see the names of its arguments.
        tasks = map_columns(flow, call, CallColumns(Call(fn), columns, call.names, count), options)
    _keep_rows(flow, tasks.id, frame, Layout(concatenates=False))
    return flow


def _check_joint_columns(fn: Callable[..., Any], frame: pd.DataFrame, count: int) -> None:
    """Raise unless a function takes a column, and no list would take the place of a parameter's default."""
    parameters = signature_of(fn).parameters.values()
    positional = {each.name for each in parameters if each.kind is each.POSITIONAL_ONLY}
    if not count or not positional.issubset(_names_in(frame)):
        raise InvalidConfig(
            f"with batch_size=, {name_of(fn)} gets a list for each column that it names, so it must name one, and each "
            "of its positional-only parameters must; or pass axis=1 to get a DataFrame",
            field=BATCH_SIZE,
        )


class WithColumns(Wrapper):
    """Calls a function with the values of a row, of which the last are the keyword arguments `names`.

    Stored runs refer to this class by name.
    """

    def __init__(self, fn: Callable[..., Any], names: tuple[str, ...]) -> None:
        super().__init__(fn)
        self.names = names
        # A parameter that a column fills cannot be confused with the task option of the same name.
        others = [each for each in self.__signature__.parameters.values() if each.name not in names]
        self.__signature__ = self.__signature__.replace(parameters=others)

    def split(self, row: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the positional and the keyword arguments in a row."""
        first = len(row) - len(self.names)
        return row[:first], dict(zip(self.names, row[first:], strict=True))

    def only_rearranges(self, item: Any) -> bool:
        """Return True, unless the tuple is yet to come from another task."""
        return type(item) is tuple

    def __call__(self, row: tuple[Any, ...], /, **constants: Any) -> Any:
        """Call the function."""
        args, kwargs = self.split(row)
        return self.fn(*args, **kwargs, **constants)


def _arguments(
    fn: Callable[..., Any], frame: pd.DataFrame, constants: Collection[str], options: Collection[str]
) -> tuple[list[list[Any]], dict[str, list[Any]]]:
    """Return the values, row by row, of each positional-only parameter and of each keyword that a column fills."""
    parameters, available = signature_of(fn).parameters, _names_in(frame)
    positional: list[list[Any]] = []
    names: list[Any] = []
    own = {name: each for name, each in parameters.items() if each.kind not in _VARIADIC}
    for name, parameter in own.items():
        is_positional = parameter.kind is inspect.Parameter.POSITIONAL_ONLY
        if name in available and is_positional:
            positional.append(_values(frame, name))
        elif name in available:
            names.append(name)
        elif parameter.default is not parameter.empty:
            positional += [[parameter.default] * len(frame)] if is_positional else []
        elif is_positional or (name not in constants and name not in options):
            raise _missing_column(fn, name, available, is_first=name == next(iter(own)))
    if any(each.kind is inspect.Parameter.VAR_KEYWORD for each in parameters.values()):
        names += [each for each in frame.columns if each not in own]
    else:
        defaults = [name for name in own if name not in (*available, *constants, *options)]
        _warn_of_misspelt(fn, [each for each in frame.columns if each not in own], defaults)
    for name in names:
        if not isinstance(name, str):
            raise InvalidConfig(
                f"{name_of(fn)} takes all columns as keywords, and the name of the column {name!r} is not a string; "
                "pass rows.rename(columns=str)",
                field="rows",
            )
        if name in constants:
            raise InvalidConfig(
                f"{name!r} is both a column and a keyword, so {name_of(fn)} would get it twice; drop one of them",
                field=name,
            )
    return positional, {name: _values(frame, name) for name in names}


def _warn_of_single_column(fn: Callable[..., Any], frame: pd.DataFrame, keywords: Collection[str]) -> None:
    """Warn if a library's function gets one of several columns as its first argument, where pandas passes the row."""
    parameters = list(signature_of(fn).parameters)
    taken = {*keywords, *parameters}.intersection(_names_in(frame))
    ignores_columns = any(each not in taken for each in frame.columns)
    if len(taken) == 1 and taken == set(parameters[:1]) and ignores_columns and _is_from_library(fn):
        name, column = name_of(fn), parameters[0]
        warn_of_results(
            f"{name} gets only the column {column!r}, because its first parameter has that name; for the whole row, "
            f"pass axis=1 or write lambda row: {name}(row), and for that column alone, pass rows[[{column!r}]]"
        )


def _warn_of_misspelt(fn: Any, unused: list[Any], defaults: list[str]) -> None:
    """Warn of a column that no parameter takes, if it is named almost like a parameter that keeps its default."""
    for column in unused:
        for name in defaults:
            if isinstance(column, str) and _is_misspelling(column.lower(), name.lower()):
                warn_of_results(
                    f"{name_of(fn)} has no parameter {column!r}, so that column is ignored and every call uses the "
                    f"default of {name!r}; pass rows.rename(columns={{{column!r}: {name!r}}}), or {name}=... if the "
                    "column is something else"
                )


def _is_misspelling(column: str, name: str) -> bool:
    """Return whether a column is probably meant for a parameter. Tables have many columns that are only similar.

    Examples
    --------
    >>> [_is_misspelling(*pair) for pair in [("epoch", "epochs"), ("depth", "max_depth"), ("date", "rate")]]
    [True, True, False]
    """
    if column == name:
        return True
    if column.rstrip(string.digits) == name.rstrip(string.digits) or nearest(column, [name]) is None:
        return False
    has_prefix = name.endswith(f"_{column}") or column in (f"n_{name}", f"num_{name}")
    return has_prefix or (column[0] == name[0] and abs(len(column) - len(name)) <= 2)


def _values(frame: pd.DataFrame, name: str) -> list[Any]:
    """Return the values of a column, or else of a level of the index."""
    labels = list(frame.columns)
    if (labels.count(name) or list(frame.index.names).count(name)) > 1:
        raise InvalidConfig(f"the rows have several columns called {name!r}; rename them", field="rows")
    column = frame.iloc[:, labels.index(name)] if name in labels else frame.index.get_level_values(name)
    return column.tolist()


def _missing_column(fn: Any, name: str, available: list[Any], *, is_first: bool) -> InvalidConfig:
    listed = ", ".join(map(short_repr, available[:SHOWN_COLUMNS])) or "none"
    listed += ", ..." if len(available) > SHOWN_COLUMNS else ""
    if similar := nearest(name, [each for each in available if isinstance(each, str)]):
        advice = f"did you mean {similar!r}?"
    else:
        advice = f"add the column, or pass {name}=... for all rows."
    if is_first:
        advice += f" If {name!r} is the whole row, pass axis=1 and a keyword for each other parameter."
    return InvalidConfig(
        f"{name_of(fn)} has a parameter {name!r}, and the rows have no such column; {advice} The columns are: {listed}",
        field=name,
    )
