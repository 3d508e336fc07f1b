"""Previews of values: the first rows of a table, the shape of an array, a figure, or a short repr.

Law: a preview has a bounded size, leaves its value unchanged, and contains no markup.
"""

from __future__ import annotations

import base64
import copy
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec

from agentflow._util.text import plural, shorten, visible
from agentflow.core.nodes.messages import sendable
from agentflow.errors.url_secrets import MASK
from agentflow.introspection.lookup import is_a
from agentflow.objects.value_text import ITEMS, is_secret, named_text
from agentflow.observe.status.arguments import Argument
from agentflow.observe.status.disclosure import TABLE_ROWS, Disclosure

ROWS: Final = TABLE_ROWS
COLUMNS: Final = 12
CELL_CHARS: Final = 40
TEXT_CHARS: Final = 600
FIGURE_PX: Final = 480
"""The longer side of a figure."""

_ShownCell = Callable[[Any, Any], Any]
"""Takes the label and the value of a cell, and returns the value or what stands for it."""


class Preview(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is shown of a value: a description, and a repr, a table with its header first, or a PNG in base64."""

    about: str = ""
    text: str = ""
    table: Sequence[Sequence[str]] = ()
    png: str = ""


def preview(value: Any, name: str = "") -> Preview:
    """Return the preview of a value. It is masked if its `name` suggests a secret.

    Examples
    --------
    >>> found = preview(list(range(1000)))
    >>> found.about, found.text
    ('list of 1,000 items', '[0, 1, 2, 3, 4, 5, ...]')
    """
    return _preview(value, name, partial(named_text, name, value), lambda _, cell: cell)


def preview_of_argument(argument: Argument, disclosure: Disclosure) -> Preview:
    """Return the preview of an argument, with only the parts that may be shown."""
    text = partial(disclosure.text, argument)
    return _preview(argument.value, argument.name, text, partial(disclosure.cell, argument))


def _preview(value: Any, name: str, text: Callable[[], str], shown: _ShownCell) -> Preview:
    if is_secret(name):
        return Preview(text=text())
    kind = type(value).__name__
    if is_a(value, "pandas", "Series") or is_a(value, "polars", "Series"):
        about = f"{kind} of {plural(len(value), 'row')}, {value.dtype}"
        return Preview(about, table=_first_rows(value.head(ROWS).to_frame(), shown, is_series=True))
    if (
        is_a(value, "pandas", "DataFrame")
        or is_a(value, "polars", "DataFrame")
        or is_a(value, "pyarrow", "Table")
    ):
        rows, columns = value.shape
        return Preview(
            f"{kind} of {plural(rows, 'row')} × {plural(columns, 'column')}", table=_first_rows(value, shown)
        )
    if is_a(value, "numpy", "ndarray"):
        first = [_cell("", shown("", each)) for each in islice(value.flat, ITEMS)] + ["..."] * (
            value.size > ITEMS
        )
        return Preview(plain(f"{kind} of shape {value.shape}, {value.dtype}"), ", ".join(first))
    if is_a(value, "torch", "Tensor"):  # reading its items would wait for its device
        return Preview(f"{kind} of shape {tuple(value.shape)}, {value.dtype}, on {value.device}")
    is_cut = type(value) in (list, tuple, dict, set, frozenset) and len(value) > ITEMS
    figure = next(figures_in(value), None)
    return Preview(
        f"{kind} of {plural(len(value), 'item')}" if is_cut else "",
        plain(text()),
        png="" if figure is None else _png(figure),
    )


def plain(text: str, chars: int = TEXT_CHARS) -> str:
    """Return a user's text as one short line that can be sent."""
    return shorten(visible(sendable(text)), chars)


def _first_rows(frame: Any, shown: _ShownCell, *, is_series: bool = False) -> list[list[str]]:
    """Return the header and the first rows. A Series may be a row, so its labels say which values are secrets."""
    labels: Iterable[Any] = range(ROWS)
    corner = ""
    if is_a(frame, "pandas", "DataFrame"):
        head = frame.iloc[:ROWS, :COLUMNS]
        names, labels, rows = head.columns, head.index, head.itertuples(index=False, name=None)
        corner = ", ".join(_cell("", each) for each in head.index.names if each is not None)
    elif is_a(frame, "polars", "DataFrame"):
        names, rows = frame.columns[:COLUMNS], frame[:ROWS, :COLUMNS].rows()
    else:
        names = frame.column_names[:COLUMNS]
        rows = zip(*(each.to_pylist() for each in frame.slice(0, ROWS).columns[:COLUMNS]), strict=True)
    more = ["…"] * (frame.shape[1] > COLUMNS)
    body = []
    for label, row in zip(labels, rows, strict=False):
        keys = [label] if is_series else names
        cells = map(shown, keys, row)
        has_own_name = is_series and isinstance(label, str)
        body.append([_cell(corner, label), *map(_cell, keys if has_own_name else names, cells), *more])
    return [[corner, *(_cell("", each) for each in names), *more], *body]


def _cell(column: Any, value: Any) -> str:
    """Format a value as tables do: without quotes, or the name of its class."""
    if is_secret(column):
        text = MASK
    elif isinstance(value, float):
        text = f"{value:.10g}"
    elif isinstance(value, str):
        text = named_text(column, value[:TEXT_CHARS])
        text = text[1:-1] if text[0] in "'\"" else text
    elif type(value).__module__.startswith(("datetime", "decimal", "pandas._libs")) or any(
        is_a(value, module, name) for module, name in _PRINTED
    ):
        text = str(value)
    else:
        text = named_text(column, value, 1)
    return plain(text, CELL_CHARS)


_PRINTED: Final = (
    ("numpy", "generic"),
    *(("pandas", each) for each in ("Timestamp", "Timedelta", "Period", "Interval")),
)


def figures_in(value: Any, depth: int = 2) -> Iterator[Any]:
    """Yield the Matplotlib figure that a value is or belongs to, or those among its first items."""
    if is_a(value, "matplotlib.figure", "Figure"):
        yield value
    elif is_a(value, "matplotlib.artist", "Artist") or is_a(value, "seaborn.axisgrid", "_BaseGrid"):
        yield from figures_in(value.figure)
    elif type(value) in (list, tuple, dict) and depth:
        for each in islice(value.values() if type(value) is dict else value, 100):
            yield from figures_in(each, depth - 1)


def _png(figure: Any) -> str:
    # Saving changes a figure's canvas, resolution and layout, and the program may be using this very object.
    twin, state = object.__new__(type(figure)), figure.__getstate__()
    state.pop("_restore_to_pylab", None)  # or the copy would appear under the next cell
    twin.__setstate__(copy.deepcopy(state, {id(figure): twin}))
    file = io.BytesIO()
    dpi = min(100, FIGURE_PX / max(twin.get_size_inches()))
    twin.savefig(file, format="png", dpi=dpi, bbox_inches="tight")
    return base64.b64encode(file.getvalue()).decode()
