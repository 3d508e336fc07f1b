"""`apply` passes on the values of Polars as they are."""

import datetime

import polars as pl
import pytest

import agentflow as af


@pytest.fixture
def cluster():
    return af.Simulation(masters=1, workers=1)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "values",
    [
        [2**60 + 1, None],
        [0.5, 1.5],
        [float("nan"), None],
        ["x", None],
        [[1], [None]],
        [{"x": 1}, None],
        [datetime.date.min, None],
        [None, None],
        [],
    ],
)
def test_nulls_and_types_reach_the_function(cluster, values):
    frame = pl.DataFrame({"a": range(len(values)), "b": values})
    for fn in (lambda a, b: (a, b), lambda row: (row["a"], row["b"])):
        run = cluster.apply(fn, frame)
        assert repr(run.result()) == repr(frame.rows())
        assert list(run.table())[:2] == ["a", "b"]
    assert repr(cluster.apply(lambda value: value, frame["b"]).result()) == repr(values)


def test_a_lazy_frame_is_refused_with_the_next_step(cluster):
    with pytest.raises(af.InvalidConfig, match=r"pass its collect\(\)"):
        cluster.apply(lambda a: a, pl.LazyFrame({"a": [1]}))
