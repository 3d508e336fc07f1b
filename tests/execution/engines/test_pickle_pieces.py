"""Values that are pickled in pieces come back as they would from one pickle."""

import pickle
import random

import numpy as np
import pytest

from agentflow.execution.engines.pickle_pieces import Pieces, read_pieces
from agentflow.serialization.pickling import dumps


class Box:
    def __init__(self):
        self.items = []


def graph(rng):
    """Return objects that refer to each other at random, cycles included."""
    kinds = (list, dict, Box, object, bytearray, set, lambda: np.arange(3), lambda: np.zeros(10_000))
    objects = [rng.choice(kinds)() for _ in range(rng.randrange(1, 25))]
    for _ in range(rng.randrange(40)):
        holder, item = rng.choice(objects), rng.choice(objects)
        is_hashable = type(item) in (Box, object)
        if type(holder) is dict:
            holder[item if is_hashable else len(holder)] = rng.choice(objects)
        elif type(holder) in (list, Box):
            (holder if type(holder) is list else holder.items).append(rng.choice([item, (item, "text")]))
    return objects


def shape(value, numbers):
    """Describe a value. An object that was met before is described by its number."""
    if type(value) in (str, int):
        return value
    if type(value) is tuple:
        return [shape(each, numbers) for each in value]
    if id(value) in numbers:
        return "again", numbers[id(value)]
    numbers[id(value)] = len(numbers)
    match value:
        case dict():
            return "dict", shape(tuple(value.items()), numbers)
        case list() | Box():
            return type(value), shape(tuple(getattr(value, "items", value)), numbers)
    return type(value), getattr(value, "shape", None)


def round_trip(separate, last, made=None, dropped=()):
    """Send some values as pieces of their own, using those in `made` again if possible."""
    pieces, pickles, made = Pieces(), [], [] if made is None else made
    for value in [*separate, *dropped]:
        if not pieces.has(value):
            known = (each for each in made if each[0].objects[0] is value and pieces.admits(each[0]))
            piece, parcel = next(known, None) or pieces.make(value, "a value")
            made.append((piece, parcel))
            places = pieces.add(piece)
            if any(value is each for each in separate):
                pickles.append((parcel, places))
    pieces.truncate(len(pickles))
    return read_pieces([*pickles, pieces.finish(last, "the rest")])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("first_seed", range(0, 400, 100))
def test_pieces_share_the_objects_that_one_pickle_would(first_seed):
    for seed in range(first_seed, first_seed + 100):
        rng, made = random.Random(seed), []
        objects = graph(rng)
        for _ in range(6):
            separate, others, dropped = (rng.choices(objects, k=rng.randrange(4)) for _ in range(3))
            value = (*others, *separate)
            expected = shape(pickle.loads(dumps(value)), {})
            assert shape(round_trip(separate, value, made, dropped), {}) == expected, seed


def test_functions_in_different_pieces_share_their_globals():
    notebook = {"__name__": "__main__"}
    exec("rate = 1\ndef read(): return rate\ndef write(new):\n    global rate\n    rate = new", notebook)
    readers, writers, made = {notebook["read"]: "known"}, [notebook["write"]], []
    for each in (readers, writers):
        round_trip([each], each, made)
    readers, (write,), read = round_trip([readers, writers], (readers, writers, notebook["read"]), made)
    write(2)
    assert (readers[read], read()) == ("known", 2)


@pytest.mark.parametrize("value", [np.arange(4), np.eye(4)[::2, ::2], [Box(), len, dumps]])
def test_a_piece_borrows_no_types_and_no_functions_of_modules(value):
    pieces = Pieces()
    pieces.add(pieces.make(value, "one")[0])
    assert pieces.make(pickle.loads(pickle.dumps(value)), "another")[0].borrowed == []
