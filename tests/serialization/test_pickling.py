from __future__ import annotations

import copyreg
import fnmatch
import functools
import re
import subprocess
import sys
import threading
import types
from functools import partial

import pytest

from agentflow.errors import Unpicklable
from agentflow.introspection.global_names import global_names
from agentflow.serialization.packing import find_culprit, pack
from agentflow.serialization.pickling import dumps, unpack

LOCK = threading.Lock()


class Holder:
    def __init__(self):
        self.inner = {"guard": threading.Lock()}

    def method(self):
        return self.inner


def by_value(function):
    """Make a function of this module one that must be pickled by value, as a notebook's is."""
    function.__module__ = "__main__"
    function.__qualname__ = function.__name__
    return function


def closure():
    guard = threading.Lock()

    def task():
        return guard

    return task


def default():
    def task(x=threading.Lock()):  # noqa: B008
        return x

    return by_value(task)


def uses_global():
    def task():
        return LOCK

    return by_value(task)


def uses_global_within():
    def task():
        return [LOCK for _ in range(3)]

    return by_value(task)


def named_like_an_attribute():
    def read(source):
        with LOCK:
            return source.read()

    names = read.__globals__ | {"read": read}
    return by_value(types.FunctionType(read.__code__, names, "read"))


@pytest.mark.parametrize(
    ("value", "culprit"),
    [
        (threading.Lock(), ""),
        ([1, threading.Lock()], "item 1 (a lock)"),
        ({"a": (threading.Lock(),)}, "item 'a', item 0 (a lock)"),
        (Holder(), "attribute 'inner' of a Holder, item 'guard' (a lock)"),
        (
            Holder().method,
            "the object of method method(), attribute 'inner' of a Holder, item 'guard' (a lock)",
        ),
        (partial(pow, 1, threading.Lock()), "argument 2 of pow() (a lock)"),
        (partial(pow, mod=threading.Lock()), "argument 'mod' of pow() (a lock)"),
        (partial(closure(), 1), "function task(), variable 'guard' of task() (a lock)"),
        (closure(), "variable 'guard' of task() (a lock)"),
        (default(), "default 1 of task() (a lock)"),
        (uses_global(), "global variable 'LOCK' of task() (a lock)"),
        (uses_global_within(), "global variable 'LOCK' of task() (a lock)"),
        (named_like_an_attribute(), "global variable 'LOCK' of read() (a lock)"),
        (iter([]), ""),
    ],
    ids=lambda each: re.sub(r" at 0x\w+", "", str(each)),  # alike in every process that collects
)
def test_the_part_that_fails_is_found(value, culprit):
    assert find_culprit(value)[0] == culprit


def test_what_can_travel_does():
    def add(a, b):
        return a + b

    assert unpack(pack(partial(add, 40), "the call"))(2) == 42


def test_what_cannot_is_told_in_one_sentence():
    with pytest.raises(Unpicklable) as told:
        pack({"a": threading.Lock()}, "the result")
    assert str(told.value).startswith(
        "the result cannot be sent to another process: item 'a' (a lock) cannot be"
    )
    with pytest.raises(Unpicklable, match="process: a lock cannot be pickled"):
        pack(threading.Lock(), "the result")


@functools.lru_cache(maxsize=7)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def test_a_function_with_a_cache_travels_as_others_do(monkeypatch):
    monkeypatch.setattr(fibonacci, "__module__", "__main__")
    by_value(fibonacci.__wrapped__)
    there = unpack(pack(fibonacci, "the call"))
    assert there is not fibonacci
    assert there(50) == fibonacci(50)
    assert there.cache_parameters() == {"maxsize": 7, "typed": False}
    known = fnmatch._compile_pattern
    assert unpack(pack(known, "the call")) is known, "one of a module is found by its name"


def test_a_process_keeps_a_cache_from_task_to_task_until_the_function_or_what_it_reads_is_edited():
    source = "@functools.cache\ndef model(): return [name]\ndef task(): return model()"
    notebook = {"functools": functools, "__name__": "__main__", "name": "small"}
    exec(source, notebook)
    first, second = (unpack(pack(notebook["task"], "the call"))() for _ in range(2))
    assert first is second, "it was loaded once"
    notebook["name"] = "large"
    assert unpack(pack(notebook["task"], "the call"))() == ["large"]


def test_a_function_with_a_kept_cache_reads_what_its_own_task_has_set():
    source = """
@functools.cache
def model(size): return settings["path"], size
def task(path, size):
    settings["path"] = path
    return model(size)
"""
    notebook = {"functools": functools, "__name__": "__main__", "settings": {}}
    exec(source, notebook)
    first, second = (unpack(pack(notebook["task"], "the call")) for _ in range(2))
    assert first("a", 1) == ("a", 1)
    assert second("b", 1) == ("a", 1), "kept from the first task"
    assert second("b", 2) == ("b", 2)
    model = second.__globals__["model"]
    assert model.cache_info().currsize == 2
    assert unpack(pack(model, "the call")).__wrapped__.__name__ == "model"


def test_a_class_with_a_cached_property_travels():
    class Table:
        """A class that no other process can import."""

        @functools.cached_property
        def rows(self):
            return [1, 2]

    there = unpack(pack(Table(), "the result"))
    assert there.rows is there.rows
    assert there.rows == [1, 2]


def test_what_can_be_read_only_once_is_to_be_made_a_list():
    with pytest.raises(Unpicklable, match=r"item 'rows' .*make a list of its items"):
        pack({"rows": (each for each in [1])}, "the result")
    with pytest.raises(Unpicklable, match=r"argument 1 of sum.*make a list of its items"):
        pack(partial(sum, (each for each in [1])), "the call")


def test_a_value_that_contains_itself_is_searched_to_an_end():
    loop: list = [threading.Lock()]
    loop.insert(0, loop)
    assert find_culprit(loop)[0] == "item 1 (a lock)"


def test_a_class_of_a_module_that_is_loaded_on_first_use_is_pickled_by_name():
    program = (
        "import numpy; from agentflow.serialization.pickling import has_bytecode; "
        "assert not has_bytecode(numpy.recarray)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize(
    ("body", "is_sent"),
    [
        ("return 'y ~ scale(x)'", True),
        ("return f'y ~ {column} + scale(x)'", True),
        ("return FORMULA", True),
        ("return '~/scale'", False),
        ("'Takes ~5 s at this scale.'", False),
    ],
)
def test_the_names_in_a_formula_are_sent_but_do_not_count_as_read(body, is_sent):
    cell = {"__name__": "__main__", "scale": abs, "y": LOCK, "FORMULA": "y ~ scale(x)"}
    exec(f"def fit(column): {body}", cell)
    assert ("scale" in unpack(dumps(cell["fit"])).__globals__) == is_sent
    assert "y" not in global_names(cell["fit"].__code__)


def test_a_reducer_counts_although_it_is_registered_during_the_dump(monkeypatch):
    class Lazy:
        def __reduce__(self):
            monkeypatch.setitem(copyreg.dispatch_table, types.GeneratorType, lambda _: (list, ()))
            return tuple, ([(each for each in "ab")],)

    assert unpack(dumps(Lazy())) == ([],)
