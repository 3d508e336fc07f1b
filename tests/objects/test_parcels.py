"""Readers of a parcel are isolated from each other."""

import itertools
import pickle

import numpy as np
import pandas as pd

from agentflow.objects.copying import LARGE_ARRAY_BYTES
from agentflow.objects.parcels import Parcel
from agentflow.objects.shared_memory import MANY_READERS
from agentflow.serialization.numpy_nan import plain_dumps


def sent(parcel):
    """Return what an engine holds while it sends a parcel: views of the same memory."""
    buffers = []
    return pickle.loads(pickle.dumps(parcel, 5, buffer_callback=buffers.append), buffers=buffers)


def test_no_reader_sees_the_writes_of_another_whatever_their_order():
    readers = {
        "copy": lambda parcel: parcel.open()[0],
        "item": lambda parcel: parcel.item(0),
        "send": lambda parcel: sent(parcel).open()[0],
    }
    for order in itertools.product(readers, repeat=3):
        parcel, arrays = Parcel.of([np.zeros(10_000)], plain_dumps), []
        for name in order:
            arrays.append(array := readers[name](parcel))
            array += 1
        assert [each[0] for each in arrays] == [1, 1, 1], order


def test_each_of_many_readers_may_write_to_its_large_arrays():
    parcel = Parcel.of([np.zeros(LARGE_ARRAY_BYTES + 1, "u1"), np.ones(10_000)], plain_dumps)
    for _ in range(MANY_READERS + 3):
        zeros, ones = parcel.open()
        assert (zeros.sum(), ones.sum()) == (0, 10_000)
        zeros += 1
        ones += 1


def test_the_reader_of_an_item_may_write_to_an_array_in_a_cell():
    parcel = Parcel.of([pd.Series([np.full(10_000, n), None]) for n in range(3)], plain_dumps)
    for n in (0, 1, 1, 2):
        array = parcel.item(n)[0]
        array += 1
        assert array[0] == n + 1
