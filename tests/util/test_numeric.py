"""Whole numbers, numbers and durations are what they are, whichever library they come from."""

import math
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pandas as pd
import pytest

import agentflow as af
from agentflow._util.numeric import is_blank, number, seconds, whole

TABLE = pd.DataFrame(
    {"count": [2, 4], "gaps": [3, None], "wide": pd.array([5, None], "Int64"), "flag": [True, False]}
)


@pytest.mark.parametrize(
    ("given", "found"),
    [
        (3, 3),
        (np.int64(3), 3),
        (np.uint8(3), 3),
        (np.array(3), 3),
        (TABLE["count"].max(), 4),
        (TABLE["gaps"].max(), 3),
        (TABLE["wide"].max(), 5),
        (Decimal(3), 3),
        (Fraction(6, 2), 3),
        (10**30, 10**30),
        (3.0, None),
        (np.float64(2.5), None),
        (np.nan, None),
        (np.float64("nan"), None),
        (np.inf, None),
        (pd.NA, None),
        (pd.NaT, None),
        (True, None),
        (TABLE["flag"].max(), None),
        ("3", None),
        (None, None),
        (np.array([3]), None),
        (np.timedelta64(3, "s"), None),
        (3 + 0j, None),
    ],
)
def test_a_whole_number_of_any_library_is_an_int_and_nothing_else_is(given, found):
    assert whole(given) == found
    assert type(whole(given)) in (int, type(None))


@pytest.mark.parametrize(
    ("given", "found"),
    [
        (4, 4),
        (np.float32(0.5), 0.5),
        (timedelta(minutes=1), 60.0),
        (pd.Timedelta("90s"), 90.0),
        (np.timedelta64(1500, "ms"), 1.5),
        (pd.Series(pd.to_timedelta([1, 3], "s")).max(), 3.0),
        (pd.Series(pd.to_timedelta([1, 3], "s")).to_numpy().max(), 3.0),
        (Decimal("0.25"), 0.25),
        ("4", None),
        (True, None),
        (pd.NaT, None),
    ],
)
def test_a_duration_of_any_library_is_seconds(given, found):
    assert seconds(given) == found
    assert type(seconds(given)) in (int, float, type(None))


def test_not_a_number_stays_one_so_that_it_is_refused_for_what_it_is():
    assert math.isnan(number(np.float64("nan")))
    assert math.isnan(seconds(np.timedelta64("NaT", "ns")))


@pytest.mark.parametrize(
    "cell", [None, "", " ", math.nan, np.float64("nan"), pd.NA, pd.NaT, np.timedelta64("NaT", "us")]
)
def test_an_empty_cell_is_blank_however_it_was_read(cell):
    assert is_blank(cell)


@pytest.mark.parametrize("cell", [0, False, "a", [], {}, (), np.array([]), pd.Series([1, 2]), 0.0])
def test_what_holds_anything_is_not_blank(cell):
    assert not is_blank(cell)


def test_every_count_and_time_takes_those_of_numpy_and_pandas():
    two, half = TABLE["count"].min(), np.float32(0.5)
    sim = af.Simulation(
        masters=np.int64(3), workers={"default": two}, seed=TABLE["count"].max(), compact_after=np.int32(9)
    )
    sim.run_for(half).run_to(np.int64(5)).step(two)
    assert "np." not in sim.script()
    assert sim.branch(seed=np.uint16(3)).now == sim.now >= 5
    config = af.RaftConfig(
        election_timeout_ms=np.int64(400), heartbeat_interval_ms=np.float32(50), max_inflight_messages=two
    )
    assert type(config.max_inflight_messages) is int
    assert af.Network(latency_ms=(np.int64(1), np.float64(2)), loss=half).latency_ms == (1.0, 2.0)
    assert len(af.TaskDependencyGraph(["a", "b"]).schedule(two)) == 2
    assert af.WorkerResources(cpu_cores=two, max_tasks=two).max_tasks == 2


@pytest.mark.parametrize("flag", [True, np.True_])
def test_a_truth_value_is_not_a_count(flag):
    for call in (
        lambda: af.Simulation(seed=flag),
        lambda: af.Simulation(masters=flag),
        lambda: af.Simulation(workers=flag),
        lambda: af.TaskNode("a", retries=flag),
        lambda: af.TaskDependencyGraph(["a"]).schedule(flag),
    ):
        with pytest.raises(af.InvalidConfig):
            call()
