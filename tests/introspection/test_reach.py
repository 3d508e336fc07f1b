"""What a function reaches is found however deep it lies, and however much lies beside it."""

import contextlib
import sqlite3
import sys
import threading
import types

from agentflow.cluster.streams.thread_bound import is_bound_to_thread
from agentflow.execution.reach.search import functions_in
from agentflow.introspection.reach import CALLED, VARIABLES, reach
from agentflow.serialization.packing import find_culprit


def buried(value):
    for _ in range(2000):
        value = [[], value]
    return value


def test_the_search_ends_on_cycles_and_runs_no_code_of_the_user():
    class Touchy(list):
        __slots__ = ("empty", "held")
        __iter__ = __getattr__ = __eq__ = None

    touchy, target = Touchy(), object()
    touchy.append(touchy)
    touchy.held = buried(target)
    assert id(target) in map(
        id, reach([lambda: touchy], lambda _: CALLED | VARIABLES | {"item", "attribute"})
    )


def test_helpers_are_found_in_defaults_properties_and_inner_imports(monkeypatch):
    monkeypatch.setitem(sys.modules, "own_helpers", module := types.ModuleType("own_helpers"))
    exec("def clean(): pass\ndef unused(): pass", vars(module))

    class Shop:
        @property
        def rate(self):
            from own_helpers import clean

            return clean()

    assert [each.__name__ for each in functions_in([lambda shop=Shop: shop])] == ["<lambda>", "rate", "clean"]


def test_a_distant_connection_binds_an_iterable_to_its_thread():
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        assert is_bound_to_thread([iter(buried(database))])
        assert not is_bound_to_thread([iter(buried(None))])


def test_an_unpicklable_item_is_named_at_the_end_of_a_long_list():
    assert find_culprit([*range(5000), threading.Lock()])[0] == "item 5000 (a lock)"
