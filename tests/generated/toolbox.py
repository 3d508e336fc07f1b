"""What the tasks of generated programs call. To agentflow, this is a module of the user's.

Every result is made from a digest of all that its call received, so one wrong input changes everything after it.
NumPy and pandas are imported on demand, since each worker process would pay for them.
"""

import contextlib
import copy
import importlib.util
import os
import threading
import time
import zlib

_thread = threading.local()


class Record:
    def __init__(self, rows):
        self.rows = rows


class Drawn:
    """A value with the random draws that it was derived from, as pairs of a call and what that call drew."""

    def __init__(self, value, draws):
        self.value, self.draws = value, draws


@contextlib.contextmanager
def called(folder, function, *arguments):
    """Record the start and the end of a call in the journal, and yield a digest of the call."""
    number, started = digest(function, arguments), time.monotonic()
    append(folder, f"{function} {number} {started} -")
    try:
        yield number
    finally:
        append(folder, f"{function} {number} {started} {time.monotonic()}")


def append(folder, line):
    # The cache takes a file that is opened for appending for a log, and ignores it.
    with open(f"{folder}/journal", "a") as journal:
        journal.write(line + "\n")


def digest(*values):
    return zlib.crc32(describe(values).encode()) % 1_000_003


def describe(value):
    """Return a text that is equal for values of equal type and content. Random draws are left out."""
    kind = type(value).__name__
    match kind:
        case "list" | "tuple":
            content = ", ".join(map(describe, value))
        case "dict":
            content = ", ".join(f"{key!r}: {describe(each)}" for key, each in value.items())
        case "ndarray":
            content = f"{value.dtype} {value.shape} {zlib.crc32(value.tobytes())}"
        case "Series":
            content = (
                f"{value.name} {zlib.crc32(repr(value.index.tolist()).encode())} {describe(value.to_numpy())}"
            )
        case "DataFrame":
            content = ", ".join(describe(value[column]) for column in value)
        case "Record":
            content = describe(value.rows)
        case "Drawn":
            content = describe(value.value)
        case "Missing":
            content = ""
        case _:
            # The oracle has a class of its own for an exception that a run returns.
            return "an exception" if isinstance(value, Exception) else repr(value)
    return f"{kind}({content})"


def make(kind, size, number):
    """Return a value of about `size` elements whose content depends on `number`."""
    numbers = range(number, number + size)
    match kind:
        case "int":
            return number
        case "text":
            return f"{number}é" * size
        case "bytes":
            return bytearray(b"%d" % number * size)
        case "list":
            return list(numbers)
        case "dict":
            return {key: [each] for key, each in enumerate(numbers)}
        case "record":
            return Record(list(numbers))
        case "array":
            import numpy as np

            return np.arange(number, number + size)
        case "matrix":
            return (make("array", 2 * size, number) / 2).reshape(2, size).T
        case "split":
            whole = make("array", 2 * size, number)
            return {
                "train": whole[:size],
                "test": whole[size:][::-1],
                "weights": make("matrix", size, number),
            }
        case "frame":
            import pandas as pd

            column = make("array", size, number)
            return pd.DataFrame({"x": column, "y": column % 3}, index=column[::-1] - number)
    raise ValueError(f"no value is of the kind {kind!r}")


def scribble(value):
    """Change every mutable part of a value in place."""
    match type(value).__name__:
        case "list":
            scribble(tuple(value))
            value.append(-1)
        case "tuple":
            for each in value:
                scribble(each)
        case "dict":
            scribble(tuple(value.values()))
            value[-len(value)] = -1
        case "bytearray":
            value += b"!"
        case "ndarray":
            value += 1
        case "Series" | "DataFrame":
            value.iloc[:1] += 1
        case "Record":
            scribble(value.rows)
        case "Point":
            scribble(value.tags)
        case "set":
            value.add(-1)
        case "Drawn":
            scribble(value.value)


def separate(rows):
    """Return a copy of the arguments of each row, as a call of its own would get them."""
    return [copy.deepcopy(row) for row in rows]


def draws_in(*values):
    """Return the distinct random draws that some values were derived from."""
    found = set()
    for value in values:
        match type(value).__name__:
            case "Drawn":
                found.update(value.draws)
            case "list" | "tuple":
                found.update(draws_in(*value))
            case "dict":
                found.update(draws_in(*value.values()))
    return sorted(found)


def connect(number):
    _thread.connection = number


def connection():
    """Return the number that this thread has passed to `connect`."""
    return _thread.connection


def wait_for(path):
    """Block until a file exists, or until its folder is gone because the program has ended."""
    while not os.path.exists(path) and os.path.exists(os.path.dirname(path)):
        time.sleep(0.005)


def whereabouts(_):
    """Return the last part of the working folder, and a variable."""
    return os.path.basename(os.getcwd()), os.environ.get("GENERATED_STAGE")


def has_module(name):
    return importlib.util.find_spec(name) is not None
