"""`explain()` names a `batch_size=` that went to the function, if the items may be its rows."""

import pandas as pd
import pytest

import agentflow as af

TEXTS = ["a", "b", "c"]


def encode(text, batch_size=8):
    return text


def with_keywords(text, **options):
    return text


def over_a_result(sim):
    flow = af.Workflow()
    flow.map(encode, flow.add(list, "abcdef"), batch_size=4)
    return sim.submit(flow)


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1, seed=1)


@pytest.mark.parametrize(
    "submit",
    [
        lambda sim: sim.map(encode, TEXTS, batch_size=4),
        lambda sim: sim.map(with_keywords, range(9), batch_size=4),
        lambda sim: sim.apply(encode, pd.Series(TEXTS), batch_size=4),
        lambda sim: sim.apply(encode, pd.DataFrame({"text": TEXTS}), batch_size=4),
        lambda sim: sim.apply(with_keywords, pd.DataFrame({"a": range(9), "b": 0}), axis=1, batch_size=4),
        over_a_result,
    ],
    ids=["texts", "keywords", "series", "column", "rows", "dynamic"],
)
def test_a_size_that_went_to_the_function_is_named(sim, submit):
    said = submit(sim).wait().explain()
    assert "batch_size=4 was passed on to" in said
    assert "batch_size=af.Option(4) calls it with 4 at once." in said


@pytest.mark.parametrize(
    "submit",
    [
        lambda sim: sim.map(encode, TEXTS, batch_size=af.Option(4), kwargs={"batch_size": 2}),
        lambda sim: sim.map(encode, [TEXTS] * 9, batch_size=4),
        lambda sim: sim.map(encode, [0.1, 0.01], batch_size=4),
        lambda sim: sim.apply(encode, af.grid(text=TEXTS, batch_size=[2, 4])),
        lambda sim: sim.apply(lambda batch_size: 0, af.grid(batch_size=range(2, 9))),
        lambda sim: sim.map(encode, [], batch_size=4),
    ],
    ids=["option", "batches", "experiments", "grid", "grid of sizes", "empty"],
)
def test_other_maps_get_no_hint(sim, submit):
    assert "af.Option" not in submit(sim).wait().explain()


def test_the_error_of_such_a_map_has_the_hint(sim):
    def predict(rows, **params):
        return rows.shape[1]

    with pytest.raises(af.TaskFailed) as caught:
        sim.apply(predict, pd.DataFrame({"a": range(9), "b": 0}), axis=1, batch_size=4).result()
    assert any("batch_size=af.Option(4)" in note for note in caught.value.__notes__)
