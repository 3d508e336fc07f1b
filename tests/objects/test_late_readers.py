"""Readers that were not known when a result was stored."""

import numpy as np

from agentflow.objects.copying import LARGE_ARRAY_BYTES
from agentflow.objects.lending import Result
from agentflow.objects.shared_memory import MANY_READERS


def test_every_reader_gets_all_arrays_of_a_large_result():
    arrays = (np.full(LARGE_ARRAY_BYTES // 8, number, np.uint8) for number in range(16))
    kept = Result(list(arrays)).keep(2 * LARGE_ARRAY_BYTES)
    for _ in range(MANY_READERS + 2):
        assert [each[-1] for each in kept.lend()] == list(range(16))
