"""A watch notices an assignment without hashing the code again."""

import types

import pytest

from agentflow.execution.fingerprints.bindings import Bindings

WATCHED = """
import os
rate = 1
def outer(factor):
    def f(x=1, *, y=1):
        return len(x) * rate * factor * settings.inner.size, os.environ.get("AF_TEST_UNIT")
    return f
f = outer(1)
"""


@pytest.mark.parametrize(
    "change",
    [
        "rate = 2",
        "del rate",
        "len = max",
        "__builtins__['len'] = max",
        "settings.inner.size = 2",
        "settings.inner = os",
        "os.environ['AF_TEST_UNIT'] = 'km'",
        "f.__closure__[0].cell_contents = 2",
        "f.__code__ = f.__code__.replace(co_name='g')",
        "f.__defaults__ = (2,)",
        "f.__kwdefaults__['y'] = 2",
        "f.note = 2",
    ],
)
def test_any_assignment_that_a_function_would_see_is_noticed_between_two_calls(monkeypatch, change):
    monkeypatch.setenv("AF_TEST_UNIT", "miles")
    settings = types.ModuleType("settings")
    settings.inner = types.ModuleType("inner")
    exec(WATCHED, names := {"settings": settings, "__builtins__": dict(__builtins__)})
    bindings = Bindings([names["f"]])
    exec("unrelated = settings.other = 2", names)
    assert bindings.are_same([names["f"]])
    exec(change, names)
    assert not bindings.are_same([names["f"]])
