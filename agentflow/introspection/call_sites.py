"""Finds the code that only computes the length of a pause or a log record, and what a call is given."""

from __future__ import annotations

import dis
import functools
import itertools
import random
import types
from collections.abc import Container, Iterable
from typing import Any, Final

from agentflow.introspection.bytecode import Span, span_of
from agentflow.introspection.global_generators import global_generator

_LOG_METHODS: Final = {"debug", "info", "warning", "error", "exception", "critical"}


def only_pauses(functions: Iterable[types.FunctionType], variables: Container[str] = ()) -> bool:
    """Return whether some functions draw from `random` or through other `variables`, and do so only for the length of a pause.

    Examples
    --------
    >>> polite, noisy = lambda: time.sleep(random.uniform(1, 2)), lambda: time.sleep(1) or random.random()
    >>> only_pauses([polite]), only_pauses([polite, noisy])
    (True, False)
    """
    uses = [(fn, *use) for fn in functions for use in _variable_uses(fn.__code__)]
    helpers = {name for _, name, _ in uses} - {name for _, name, is_pause in uses if not is_pause}
    draws = [(fn, is_pause) for fn, name, is_pause in uses if name in variables or _is_random(name, fn)]
    return {is_pause or fn.__name__ in helpers for fn, is_pause in draws} == {True}


@functools.lru_cache(1024)
def _variable_uses(code: types.CodeType) -> frozenset[tuple[str, bool]]:
    """Return each variable that some code loads, and whether that is for a pause."""
    pauses = pause_offsets(code)
    return frozenset(
        (name, each.offset in pauses)
        for each, _ in _located(code)
        if _is_variable(each) and each.opname not in ("LOAD_ATTR", "LOAD_METHOD")
        for name in _names(each)
    ).union(*(_variable_uses(each) for each in code.co_consts if type(each) is types.CodeType))


def _is_random(name: str, fn: types.FunctionType) -> bool:
    """Return whether a variable of a function may be the module `random` or one of its functions."""
    if name in fn.__globals__:
        value = fn.__globals__[name]
        is_method = type(value) in (types.MethodType, types.BuiltinMethodType, type(random.random))
        return value is random or (
            is_method and type(value.__self__) in (random.Random, type(global_generator(random.__name__)))
        )
    # What a function imports itself is among its constants.
    is_imported = any(type(constant) is tuple and name in constant for constant in fn.__code__.co_consts)
    return name == random.__name__ or (
        name in random.__all__ and (is_imported or name in fn.__code__.co_freevars)
    )


def only_pauses_or_logs(code: types.CodeType, name: str) -> bool:
    """Return whether code loads a variable only for a pause or a log record, also in its inner functions."""
    located, pauses = _located(code), pause_offsets(code)
    # A call whose value is used, such as that of a metric named `error`, is no log record.
    statements = {span for (_, span), (after, _) in itertools.pairwise(located) if after.opname == "POP_TOP"}
    records = [span for span in _calls_of(located, _LOG_METHODS) if span in statements]
    loads = [(each, span) for each, span in located if _is_variable(each) and name in _names(each)]
    inner = [each for each in code.co_consts if type(each) is types.CodeType]
    return all(each.offset in pauses or _is_in(span, records) for each, span in loads) and all(
        only_pauses_or_logs(each, name) for each in inner
    )


@functools.lru_cache(1024)
def pause_offsets(code: types.CodeType) -> frozenset[int]:
    """Return the offsets of the code within a call of `sleep`, or that computes a variable used only for that."""
    located = _located(code)
    pauses = _calls_of(located, {"sleep"})
    if not pauses:
        return frozenset()
    messages = _calls_of(located, {"print", "debug", "info", "warning"})
    loads = [(name, span) for each, span in located if _is_variable(each) for name in _names(each)]
    # Backwards, since one such variable may be computed from another.
    for (_, value), (each, _) in reversed(list(itertools.pairwise(located))):
        if "STORE_FAST" not in each.opname:
            continue
        uses = [span for name, span in loads if name == _names(each)[0]]
        is_for_pause = any(_is_in(use, pauses) for use in uses)
        if is_for_pause and all(_is_in(use, [*pauses, *messages, value]) for use in uses):
            pauses.append(value)
    # A running frame may point into the cache entries that follow its instruction.
    ends = [each.offset for each, _ in located[1:]] + [len(code.co_code)]
    return frozenset(
        offset
        for (each, span), end in zip(located, ends, strict=True)
        if _is_in(span, pauses)
        for offset in range(each.offset, end)
    )


@functools.lru_cache(1024)
def loads_of_call(code: types.CodeType, offset: int) -> list[Any]:
    """Return the names and constants in the call at an offset, without the names of its keywords."""
    located = [each for each in _located(code) if each[0].offset <= offset]
    return [
        each.argval
        for each, span in located
        if "LOAD" in each.opname and type(each.argval) is not tuple and _is_in(span, [located[-1][1]])
    ]


def _located(code: types.CodeType) -> list[tuple[dis.Instruction, Span]]:
    return [(each, span) for each in dis.get_instructions(code) if (span := span_of(each))]


def _calls_of(located: list[tuple[dis.Instruction, Span]], names: set[str]) -> list[Span]:
    starts = {span[0] for each, span in located if _is_variable(each) and not names.isdisjoint(_names(each))}
    return [span for each, span in located if each.opname.startswith("CALL") and span[0] in starts]


def _is_variable(instruction: dis.Instruction) -> bool:
    return "LOAD" in instruction.opname and "CONST" not in instruction.opname


def _names(instruction: dis.Instruction) -> tuple[Any, ...]:
    return instruction.argval if type(instruction.argval) is tuple else (instruction.argval,)


def _is_in(span: Span, others: list[Span]) -> bool:
    return any(start <= span[0] and span[1] <= end for start, end in others)
