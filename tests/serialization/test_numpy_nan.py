"""`np.nan` is itself after unpickling, and no other NaN becomes it."""

import io
import pickle
import pickletools
import random

import numpy as np
import pandas as pd
import pytest

from agentflow.execution.engines.pickle_pieces import Pieces, read_pieces
from agentflow.serialization.numpy_nan import plain_dumps
from agentflow.serialization.pickling import dumps


def are_numpy_nan(values):
    return [each is np.nan for each in values]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("dump", [dumps, plain_dumps])
@pytest.mark.parametrize("seed", range(3))
def test_only_numpy_nan_comes_back_as_itself_from_a_pickle_of_many_frames(dump, seed):
    rng = random.Random(seed)
    values = [rng.choice([np.nan, float("nan"), 1.5, "x" * rng.randrange(30)]) for _ in range(30_000)]
    data = dump(values)
    assert sum(op.name == "FRAME" for op, _, _ in pickletools.genops(data)) > 2
    # Unlike the unpickler in C, that in Python checks the lengths of the frames.
    for loads in (pickle.loads, pickle._loads):
        assert are_numpy_nan(loads(data)) == are_numpy_nan(values)


def test_a_dict_and_a_column_of_objects_keep_it():
    labels, column = pickle.loads(dumps([{np.nan: "none"}, pd.Series(["a", np.nan], dtype=object)]))
    assert labels[column[1]] == "none"


@pytest.mark.parametrize("dump", [dumps, plain_dumps])
def test_each_buffer_is_offered_once(dump):
    buffers = []

    def is_small(buffer):
        return buffer.raw().nbytes < 100 or buffers.append(buffer)

    data = dump([np.arange(3), np.nan, np.arange(50)], buffer_callback=is_small)
    small, nan, large = pickle.Unpickler(io.BytesIO(data), buffers=buffers).load()
    assert (len(small), nan is np.nan, len(large), len(buffers)) == (3, True, 50, 1)


def test_the_pieces_for_an_engine_keep_it():
    pieces = Pieces()
    piece, parcel = pieces.make(table := [np.nan], "the table")
    first = parcel, pieces.add(piece)
    table, nan = read_pieces([first, pieces.finish([table, np.nan], "the call")])
    assert are_numpy_nan([*table, nan]) == [True, True]


def test_a_table_with_text_is_pickled_once_and_keeps_its_types():
    class Counted:
        def __reduce__(self):
            passes.append(1)
            return tuple, ()

    passes = []
    table = pd.DataFrame({"name": ["a", "b"], "nullable": pd.array(["a", None], "string")})
    _, loaded = pickle.loads(dumps([Counted(), table]))
    assert len(passes) == 1
    pd.testing.assert_frame_equal(loaded, table)
    for column in table:
        assert getattr(loaded[column].dtype, "na_value", None) is getattr(
            table[column].dtype, "na_value", None
        )
