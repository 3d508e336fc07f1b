"""Finds mistakes in a node class that raise no exception: methods that are never called, and blocking calls.

The check is conservative: a method is not reported if any code might call it.
"""

from __future__ import annotations

import difflib
import inspect
import re
from collections.abc import Collection, Iterator
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow._util.suggestions import suggestion_table
from agentflow.core.custom_nodes.callbacks import SIGNATURES, signature
from agentflow.errors.user_code import is_ours, is_users
from agentflow.introspection.bytecode import nested_code
from agentflow.runtime.node_code import Reachable, methods_of, variables_of, waits_in

_ALIASES: Final = suggestion_table(
    {
        "on_start": "start init initialize initialise begin boot setup startup started create",
        "on_recover": "recover recovery recovered restart restarted reboot restore resume",
        "on_message": "message msg receive recv receivemessage",
        "on_timer": "timer timeout tick alarm timerfired timerexpired",
        "on_local": "local localmessage request user client command input",
        "on_crash": "crash crashed stop shutdown kill",
        "on_peer_crash": "peercrash peercrashed nodecrash peerdown failure suspect",
    }
)
"""Maps the names that users try to the real callbacks."""

NO_INPUT: Final = "a node cannot ask for input; it receives requests in on_local"

_BY_ARGUMENTS: Final = {0: "on_crash", 1: "on_start", 2: "on_local", 3: "on_message"}
_LOOKS_LIKE_A_CALLBACK: Final = re.compile(r"[oO]n[_A-Z]")


class ClassWarning(NamedTuple):
    """The text of a warning, and its location in the user's source."""

    text: str
    file: str
    line: int
    module: dict[str, Any]
    """The global variables of that file."""


def never_called(kind: type, others: Collection[type] = ()) -> list[ClassWarning]:
    """Return a warning for each method that looks like a callback but is never called.

    `others` are the classes that may send this one messages.

    Examples
    --------
    >>> class Node:
    ...     def on_init(self, ctx): pass
    >>> never_called(Node)[0].text
    'Node.on_init is never called: it is not a callback. Did you mean on_start(self, ctx)?'
    """
    methods: dict[str, FunctionType] = {}
    for name, method in methods_of(kind):
        methods.setdefault(name, method)
    suspects = {
        name: meant
        for name, method in methods.items()
        if not is_ours(method.__code__.co_filename) and (meant := _meant_by(name, method, methods))
    }
    if not suspects:
        return []
    reached = Reachable(kind, methods.keys() - suspects.keys())
    strings = reached.strings.union(
        *(Reachable(other, dict(methods_of(other))).strings for other in others if other is not kind),
        _constants_of(kind, reached),
    )
    found = []
    for name, meant in suspects.items():
        method = inspect.unwrap(methods[name])
        is_handler = _may_handle_a_type(name, method) and name.removeprefix("on_") in strings
        if (
            not is_handler
            and name not in reached.names
            and not _is_named(name, strings)
            and not _is_listed(methods[name], kind)
        ):
            text = f"{kind.__name__}.{name} is never called: it is not a callback. Did you mean {signature(meant)}?"
            code = method.__code__
            found.append(ClassWarning(text, code.co_filename, code.co_firstlineno, method.__globals__))
    return found


def _meant_by(name: str, method: FunctionType, methods: Collection[str]) -> str:
    """Return the callback that a method was probably meant to be, or an empty string."""
    code = getattr(inspect.unwrap(method), "__code__", None)
    if name in SIGNATURES or name[:2].lower() != "on" or code is None:
        return ""
    parameters = code.co_varnames[1 : code.co_argcount]
    takes_ctx = bool({"ctx", "context"} & set(parameters))
    word = name[2:].lstrip("_")
    near = difflib.get_close_matches(word.lower().replace("_", ""), _ALIASES, 1, 0.8)
    meant = _ALIASES[near[0]] if near else "on_timer" if word.endswith(("_timeout", "_timer")) else ""
    if not _LOOKS_LIKE_A_CALLBACK.match(name):
        return meant if takes_ctx else ""  # `onstart`, but not `once`
    if _may_handle_a_type(name, method):
        is_general = meant == "on_message" and meant not in methods and word.islower()
        return meant if is_general else ""
    if name.startswith("on_") and not word.islower() and not meant:
        return ""  # a message handler with too few parameters; its first message reports that
    return meant or (_BY_ARGUMENTS.get(len(parameters), "") if takes_ctx else "")


def _may_handle_a_type(name: str, method: FunctionType) -> bool:
    """Return whether a method could be the handler of a message type, which may have any name."""
    code = inspect.unwrap(method).__code__
    return name.startswith("on_") and bool(code.co_argcount > 3 or code.co_flags & inspect.CO_VARARGS)


def _is_named(name: str, strings: Collection[str]) -> bool:
    """Return whether a string is a method's name or its prefix, as in `getattr(self, "on_" + state)`."""
    beginnings = (re.split("[{%]", each)[0] for each in strings)
    return name in strings or any(each.endswith("_") and name.startswith(each) for each in beginnings)


def _constants_of(kind: type, reached: Reachable) -> Iterator[str]:
    """Yield the named string constants that a class's code uses, such as `MSG = "msg"`."""
    spaces = [*map(vars, kind.__mro__), *(function.__globals__ for function in reached.functions)]
    for space in spaces:
        yield from (value for name in reached.names if type(value := space.get(name)) is str)


def _is_listed(method: FunctionType, kind: type) -> bool:
    """Return whether the class also refers to a method by an alias or in a table of handlers."""
    count = 0
    for base in kind.__mro__:
        for value in vars(base).values():
            items = (
                value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
            )
            count += sum(item is method for item in items)
    return count > 1


def waits_of(kind: type) -> list[ClassWarning]:
    """Return a warning for each blocking call that the callbacks of a class can reach."""
    found = []
    for function in Reachable(
        kind, [name for name, _ in methods_of(kind) if name.startswith("on_")]
    ).functions:
        file = function.__code__.co_filename
        if is_users(file):
            variables = variables_of(function)
            for code in nested_code(function.__code__):
                for line, call in waits_in(code, function.__globals__, variables).items():
                    found.append(wait_warning(function.__qualname__, call, file, line, function.__globals__))
    return found


def wait_warning(function: str, call: str, file: str, line: int, module: dict[str, Any]) -> ClassWarning:
    """Return the warning for a line that blocks in real time."""
    where = f"{function.rpartition('<locals>.')[2]}, line {line}"
    if call == "input":
        return ClassWarning(f"{where}: {NO_INPUT}. Use tell() or ask()", file, line, module)
    text = (
        f"{where}: {no_waiting(call)}. While a callback runs, no virtual time passes and no message arrives"
    )
    return ClassWarning(text, file, line, module)


def no_waiting(call: str) -> str:
    """Return advice on what to use instead of a blocking call."""
    return f"a callback may not wait ({call}); await ctx.sleep in an async def callback, or set a timer with ctx.set_timer and continue in on_timer"
