from __future__ import annotations

import gc
import json
import traceback
import weakref

from agentflow.errors import tracebacks


def caught(function, *args):
    try:
        function(*args)
    except Exception as error:
        return error
    raise AssertionError("it did not raise")


def work(items):
    return [json.loads(item) for item in items]


def test_a_traceback_made_anew_reads_like_the_real_one():
    error = caught(work, ["1", "{"])
    places = tracebacks.places_of(error.__traceback__)
    made = tracebacks.traceback_of(places)
    assert traceback.format_tb(made) == traceback.format_tb(error.__traceback__)


def test_it_holds_no_data():
    class Data:
        pass

    def fail(data):
        raise ValueError("no")

    data = Data()
    error = caught(fail, data)
    error.__traceback__ = tracebacks.traceback_of(tracebacks.places_of(error.__traceback__))
    reference = weakref.ref(data)
    del data
    gc.collect()
    assert reference() is None
    assert "in fail" in "".join(traceback.format_exception(error))


def test_the_users_lines_are_those_between_the_libraries():
    error = caught(work, ["{"])
    names = [place.function for place in tracebacks.users(tracebacks.places_of(error.__traceback__))]
    assert names[:2] == ["caught", "work"]
    assert "decode" not in names
    only_library = tracebacks.places_of(caught(json.loads, "{").__traceback__)[1:]
    assert tracebacks.users(only_library) == only_library
