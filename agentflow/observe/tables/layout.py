"""Arranges the results of a function of a value, row or group as pandas does: DataFrames are concatenated.

Invariant: a call that failed has at least one row, which shows its error.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from agentflow.observe.tables.tidy import joined_table, tidy_table, with_gaps

if TYPE_CHECKING:
    import pandas as pd


@dataclasses.dataclass(frozen=True, kw_only=True, eq=False)
class Layout:
    """How the results of an `apply` become its table. Stored runs refer to this class by name.

    Attributes
    ----------
    concatenates : bool
        If false, each call has one row whatever it returns.
    labels : list of Index, optional
        The index of each group, if the calls are for groups.
    has_keys : bool
        Whether the index of a concatenation starts with the label of each call.
    stacks_series : bool
        Whether Series are concatenated even if they all have the same labels.
    order : array, optional
        The positions that put the concatenated groups back into the order of their DataFrame.
    expands : bool
        Whether lists, tuples and arrays are spread into numbered columns.
    """

    concatenates: bool = True
    labels: Sequence[pd.Index[Any]] | None = None
    has_keys: bool = True
    stacks_series: bool = False
    order: Any = None
    expands: bool = False

    def table(
        self, inputs: pd.DataFrame, results: Sequence[Any], errors: Sequence[str | None]
    ) -> pd.DataFrame:
        """Return the table of these calls; the arguments are those of `tidy_table`."""
        import numpy as np
        import pandas as pd

        kinds = set(map(type, results)) - {type(None)} if self.concatenates else set()
        if kinds and all(issubclass(kind, pd.DataFrame) for kind in kinds):
            return self._concatenated(inputs, results, errors)
        if kinds and self.labels is not None and all(issubclass(kind, pd.Series) for kind in kinds):
            first, *others = (each.index for each in results if each is not None)
            are_records = first.is_unique and all(map(first.equals, others))
            if self.stacks_series or not are_records or self._keeps_labels(results):
                return self._concatenated(inputs, results, errors)
        if self.expands:
            results = [
                dict(enumerate(each))
                if isinstance(each, list | tuple) or (isinstance(each, np.ndarray) and each.ndim)
                else each
                for each in results
            ]
        return tidy_table(inputs, results, errors)

    def _keeps_labels(self, results: Sequence[Any]) -> bool:
        """Return whether each result has the index of its group."""
        return self.labels is not None and all(
            each is None or each.index.equals(own) for each, own in zip(results, self.labels, strict=True)
        )

    def _concatenated(
        self, inputs: pd.DataFrame, results: Sequence[Any], errors: Sequence[str | None]
    ) -> pd.DataFrame:
        import numpy as np
        import pandas as pd

        whole = pd.concat([each for each in results if each is not None])
        whole = whole.to_frame("result") if isinstance(whole, pd.Series) else whole
        has_result = np.array([each is not None for each in results])
        labels = self.labels if self._keeps_labels(results) else None
        sizes = [1 if each is None else len(each) for each in labels or results]
        calls = np.repeat(np.arange(len(results)), sizes)
        sources = np.where(has_result[calls], has_result[calls].cumsum() - 1, -1)
        index = labels[0].append(list(labels[1:])) if labels else _take(whole.index, sources)
        rows = self.order if labels and self.order is not None else np.arange(len(calls))
        # As in pandas, a call that returned None has no row.
        rows = rows[(has_result | [each is not None for each in errors])[calls[rows]]]
        calls, sources, index = calls[rows], sources[rows], index.take(rows)
        if not labels and (sources >= 0).all():
            index = whole.index  # a gap would have changed its dtype
        inputs = inputs.take(calls)
        if self.has_keys:
            levels = [
                each.get_level_values(at) for each in (inputs.index, index) for at in range(each.nlevels)
            ]
            index = pd.MultiIndex.from_arrays(levels)
        if self.labels is not None:  # the inputs are keys, which the results may have too
            inputs = inputs.loc[:, [name not in whole.columns for name in inputs.columns]]
        columns = [(name, with_gaps(column, sources)) for name, column in whole.items()]
        table = joined_table(inputs.reset_index(drop=True), columns, [errors[at] for at in calls.tolist()])
        return table.set_axis(index)


def _take(index: pd.Index[Any], positions: Any) -> pd.Index[Any]:
    """Return the labels at these positions, and a missing one for each -1."""
    import pandas as pd

    levels = [
        pd.Index(with_gaps(index.get_level_values(at).to_series(), positions)) for at in range(index.nlevels)
    ]
    return pd.MultiIndex.from_arrays(levels) if len(levels) > 1 else levels[0]
