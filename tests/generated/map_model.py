"""What each item of a long map does when it is called alone, with its own context and copies of its arguments."""

import asyncio
import contextlib
import contextvars
import copy
import hashlib
import inspect
import io
import logging
import os
import random
import warnings
from typing import NamedTuple

import numpy as np
import pandas as pd
import sequential


class Call(NamedTuple):
    value: object
    error: Exception | None
    output: str


class Item(NamedTuple):
    """The call of an item in its task's first attempt, and in any later one."""

    position: int
    first: Call
    later: Call


def model_of(method, function, inputs, options, *, stem):
    """Return the items of each task, by its id."""
    constants = {name: options[name] for name in options.keys() & inspect.signature(function).parameters}
    converts = method == "apply" and "batch_size" not in options
    tasks, attempt = {}, sequential.current_task()
    for position, args in enumerate(arguments_of(method, function, inputs)):
        attempt.task, calls = f"{stem}[{position // options.get('chunksize', 1)}]", []
        for attempt.number in (1, 2):
            if "task_seed" in options:
                seed_generators(options["task_seed"], position)
            calls.append(
                contextvars.Context().run(call, function, *copy.deepcopy((args, constants)), converts)
            )
            if calls[-1].error is None:
                break
        tasks.setdefault(attempt.task, []).append(Item(position, calls[0], calls[-1]))
    return tasks


def arguments_of(method, function, inputs):
    if method == "map" or isinstance(inputs[0], pd.Series):
        return zip(*inputs, strict=True)
    (frame,), parameters = inputs, inspect.signature(function).parameters
    if "row" in parameters:
        return [(row,) for _, row in frame.iterrows()]
    return zip(*(frame[name] for name in parameters if name in frame), strict=True)


def seed_generators(seed, position):
    """Start the streams of `task_seed=`, which must be the same in every release."""
    digest = hashlib.sha256(f"{seed:x} {position}".encode()).digest()
    random.seed(int.from_bytes(digest[:16]))
    np.random.seed(np.frombuffer(digest[16:], "<u4"))


def call(function, args, constants, converts):
    process = os.getpid()
    with all_output() as output:
        try:
            value = function(*args, **constants)
        except ArithmeticError as error:  # any other is the generator's mistake
            return Call(None, error, output.getvalue())
        if os.getpid() != process:
            os._exit(0)
        if inspect.iscoroutine(value):
            value = asyncio.run(value)
        elif isinstance(value, sequential.Workflow):
            value = sequential.Cluster().submit(value).result()
        elif converts and isinstance(args[0], pd.Series) and type(value) in (np.float64, np.int64, np.bool_):
            value = value.item()  # `apply` converts these for a function of a row
    return Call(copy.deepcopy(value), None, output.getvalue())


@contextlib.contextmanager
def all_output():
    output, logger = io.StringIO(), logging.getLogger("items")
    logger.addHandler(handler := logging.StreamHandler(output))
    try:
        with (
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(output),
            warnings.catch_warnings(action="always"),
        ):
            yield output
    finally:
        logger.removeHandler(handler)
