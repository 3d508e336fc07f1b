"""Listings: what is made of whole columns is what the slow and obvious way makes of each value."""

import math

import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

import agentflow as af
from agentflow._util.rows import ANY, COUNT, FLAG, INSTANT, NUMBER, SECONDS, TEXT, Column, Rows, Schema
from agentflow.observe.tables import schemas
from agentflow.observe.tables.rows import event_row

TIMES = st.floats(0, 1e7)
VALUES = {
    SECONDS: st.none() | TIMES | st.integers(0, 1000),
    NUMBER: st.none() | st.floats(allow_nan=False) | st.integers(-(2**53), 2**53),
    COUNT: st.none() | st.integers(-(2**62), 2**62),
    INSTANT: st.none() | TIMES,
    TEXT: st.none() | st.text(),
    FLAG: st.none() | st.booleans(),
    ANY: st.none() | st.integers() | st.text() | st.lists(st.integers()),
}
COLORS = Column("color", TEXT, "", ("red", "green"), ordered=True)
SCHEMA = Schema("all", "a row of everything", (*(Column(kind, kind, "") for kind in VALUES), COLORS))
ROW = st.tuples(*VALUES.values(), st.none() | st.sampled_from(["red", "green"]))


def slow(schema, rows, began):
    """Each value by itself, with nothing but what pandas documents."""
    frame = {}
    for at, column in enumerate(schema.columns):
        values = [row[at] for row in rows]
        if column.categories:
            dtype = pd.CategoricalDtype(list(column.categories), ordered=column.ordered)
            frame[column.name] = pd.Series(values, dtype=dtype)
        elif column.kind == INSTANT:
            micros = [None if value is None else round((began + value) * 1e6) for value in values]
            stamps = [pd.NaT if each is None else pd.Timestamp(each, unit="us", tz="UTC") for each in micros]
            frame[column.name] = pd.Series(stamps, dtype="datetime64[us, UTC]")
        elif column.kind in (SECONDS, NUMBER):
            floats = [math.nan if value is None else float(value) for value in values]
            frame[column.name] = pd.Series(floats, dtype="float64")
        else:
            dtype = {COUNT: "Int64", TEXT: "string", FLAG: "boolean", ANY: "object"}[column.kind]
            frame[column.name] = pd.Series(values, dtype=dtype)
    return pd.DataFrame(frame)


@given(st.lists(ROW, max_size=8), st.floats(0, 2e9))
def test_a_listing_is_what_pandas_makes_of_each_value(rows, began):
    pd.testing.assert_frame_equal(Rows(SCHEMA, rows, began).to_pandas(), slow(SCHEMA, rows, began))


def test_names_of_files_that_are_not_utf8_are_listed():
    name = b"caf\xe9.csv".decode("utf-8", "surrogateescape")
    names = Rows(Schema("files", "", (Column("name", TEXT, ""),)), [[name], [None]]).to_pandas().name
    assert names.dtype == "string"
    assert (names[0], names.isna().tolist()) == (name, [False, True])


@pytest.mark.parametrize("values", [[1.5], [1.5, None], ["x"], [2**80], [[1], None]])
def test_what_is_no_count_is_refused(values):
    schema = Schema("counts", "", (Column("n", COUNT, ""),))
    with pytest.raises((TypeError, ValueError, OverflowError)):
        Rows(schema, [[each] for each in values]).to_pandas()


def test_the_table_of_events_is_what_its_rows_say():
    sim = af.Simulation(masters=3, workers=1, seed=3)
    sim.load(af.KeyValueLoad(2, 2, until=5))
    sim.nemesis("crash,loss", until=5)
    sim.run_for(8)
    rows = [event_row(record) for record in sim.trace]
    assert len(rows) > 500
    pd.testing.assert_frame_equal(sim.frames.events(), slow(schemas.EVENTS, rows, sim.began))
