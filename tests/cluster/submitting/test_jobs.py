"""The keywords and methods that come from `concurrent.futures`, `multiprocessing` and `asyncio`."""

import inspect
import json

import pandas as pd
import pytest

import agentflow as af

TEXTS = ["1", "two", *"3456789012"]


@pytest.mark.parametrize("chunksize", [None, 2])
def test_starmap_spreads_rows_of_any_kind_and_length(sim, chunksize):
    assert sim.starmap(max, [(1, 2), [5, 4, 3], iter([0, 7])], chunksize).result() == [2, 5, 7]
    assert sim.starmap(max, [], chunksize).result() == []
    assert sim.starmap(max, sim.map(divmod, [7], [2]), chunksize).result() == [3]
    with pytest.raises(af.InvalidConfig, match="write map"):
        sim.starmap(abs, [1], chunksize)


@pytest.mark.parametrize(
    "read",
    [
        lambda sim, **words: sim.map(int, TEXTS, **words).result(),
        lambda sim, **words: sim.map(int, TEXTS, chunksize=2, **words),
        lambda sim, **words: sim.map(int, TEXTS, **words).results().values(),
        lambda sim, **words: sim.map(int, sim.submit(list, TEXTS), **words).result(),
        lambda sim, **words: sim.map(abs, sim.map(int, TEXTS), **words).result(),
        lambda sim, **words: sim.starmap(int, zip(TEXTS), **words).result(),
        lambda sim, **words: sim.apply(int, pd.Series(TEXTS), **words).result(),
        lambda sim, **words: sim.imap(int, TEXTS, **words),
        lambda sim, **words: [sim.submit(int, text, **words).result() for text in TEXTS],
    ],
)
def test_return_exceptions_puts_the_exception_in_the_place_of_the_result(sim, read):
    first, error, *rest = read(sim, return_exceptions=True)
    assert (first, type(error), rest) == (1, ValueError, list(map(int, TEXTS[2:])))


def test_a_later_run_gets_the_returned_exceptions_as_values(sim):
    def kind(outcome):
        return type(outcome).__name__

    outcomes, kinds = sim.map(int, ["1", "two"], return_exceptions=True), ["int", "ValueError"]
    assert sim.map(kind, outcomes).result() == sim.map(kind, outcomes, chunksize=2).result() == kinds
    assert sim.submit(lambda found: list(map(kind, found["all"])), {"all": outcomes}).result() == kinds
    assert sorted(sim.submit(kind, item).result() for item in af.as_completed(outcomes)) == sorted(kinds)
    assert sim.submit(kind, sim.submit(int, "two", return_exceptions=True)).result() == "ValueError"


def test_an_exception_is_returned_only_after_the_retries(sim):
    texts = ["1", "not yet"]
    assert sim.submit(lambda: int(texts.pop()), retries=1, return_exceptions=True).result() == 1


def test_a_function_that_accepts_return_exceptions_gets_it(sim):
    assert sim.map(lambda _, return_exceptions: return_exceptions, [1], return_exceptions=False).result() == [
        False
    ]
    assert sim.submit(dict, return_exceptions=True).result() == {"return_exceptions": True}
    assert type(sim.submit(dict, 1, return_exceptions=af.Option(True)).result()) is TypeError


@pytest.mark.parametrize("method", ["map", "starmap", "imap"])
def test_an_error_says_that_the_function_took_return_exceptions(sim, method):
    with pytest.raises(TypeError) as caught:
        list(
            getattr(sim, method)(json.loads, [["1"] if method == "starmap" else "1"], return_exceptions=True)
        )
    assert any("return_exceptions=af.Option(True)" in note for note in caught.value.__notes__)


def test_exception_gives_what_the_function_raised(sim):
    assert sim.map(int, ["1"]).exception() is None
    assert type(sim.map(int, TEXTS, chunksize=2).exception()) is ValueError
    assert sum(item.exception() is not None for item in af.as_completed(sim.map(int, TEXTS))) == 1
    run = sim.submit(int, duration=5)
    run.cancel()
    with pytest.raises(af.TaskCancelled):
        run.exception()


@pytest.mark.parametrize("method", [af.Cluster.submit, af.Cluster.map, af.Cluster.apply])
def test_the_common_options_are_declared_and_explained(method):
    for option in ("retries", "timeout", "max_running", "rate_limit"):
        assert option in inspect.signature(method).parameters
        assert option in method.__doc__


@pytest.mark.parametrize("words", [{"max_workers": 0}, {"max_workers": 2, "workers": 4}])
def test_an_invalid_or_contradictory_max_workers_is_refused(words):
    with pytest.raises(af.InvalidConfig, match="max_workers"):
        af.Cluster(**words)
