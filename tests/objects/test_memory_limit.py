"""The memory limit of a cluster, and what the store does at it."""

import shutil
import threading
import weakref
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from PIL import Image

from agentflow import Cluster
from agentflow.errors import InvalidConfig, ObjectLost
from agentflow.objects import MemoryStore
from agentflow.objects.lending import Result
from agentflow.objects.memory_limit import VALUES_PER_TASK, Headroom, MemoryLimit
from agentflow.objects.temporary_values import TemporaryValue

KEY = ("value", 1)


@pytest.mark.parametrize(
    "limit", [0, 0.5, -1, True, "lots", "4 parsecs", "", float("inf"), float("nan"), [1]]
)
def test_what_is_no_size_is_refused(limit):
    with pytest.raises(InvalidConfig, match="memory_limit must be"):
        MemoryLimit(limit)


@pytest.fixture
def store():
    """A store that is always above its limit."""
    store = MemoryStore(MemoryLimit(1000))
    yield store
    store.close()


def test_a_spilled_value_comes_back_whole_and_as_each_readers_own(store):
    class Local:
        pass

    lock, frame = threading.Lock(), pd.DataFrame({"x": np.arange(1 << 20), "name": "a"})
    store.put(KEY, Result({"frame": frame, "array": np.ones(1 << 20), "lock": lock, "local": Local()}))
    assert type(store.stored(KEY)) is TemporaryValue
    store.get(KEY)["array"][:] = 0
    found = store.get(KEY)
    pd.testing.assert_frame_equal(found["frame"], frame)
    assert (found["array"].min(), found["lock"], type(found["local"])) == (1, lock, Local)


def test_a_spilled_value_whose_file_is_gone_counts_as_lost(store):
    store.put(KEY, Result(np.ones(1 << 20)))
    Path(store.stored(KEY).path).unlink()
    with pytest.raises(ObjectLost):
        store.get(KEY)
    assert KEY not in store


def test_deleting_a_spilled_value_deletes_its_file(store):
    store.put(KEY, Result(np.ones(1 << 20)))
    path = Path(store.stored(KEY).path)
    store.delete(KEY)
    assert not path.exists()


def test_a_result_with_memory_of_an_extension_is_spilled_however_small_it_seems(store):
    image = Image.new("L", (4, 4), 7)
    store.put(KEY, Result(image))
    assert type(store.stored(KEY)) is TemporaryValue
    assert store.get(KEY) == image


def test_spilling_continues_after_a_cleaner_removed_the_folder(store):
    shutil.rmtree(Path(store.scratch.new_path()).parent)
    store.put(KEY, Result(np.ones(1 << 20)))
    folder = Path(store.stored(KEY).path).parent
    assert store.get(KEY).all()
    store.close()
    assert not folder.exists()


@pytest.mark.parametrize(
    "head",
    [
        lambda base: pd.DataFrame(base, copy=False).iloc[:5],
        lambda base: pd.Series(pd.arrays.ArrowExtensionArray(pa.array(base))).head(),
        lambda base: pa.table({"x": base}).slice(0, 5),
    ],
)
def test_a_small_view_as_a_result_does_not_keep_its_base_alive(head):
    store, base = MemoryStore(), np.arange(100_000)
    store.put(KEY, Result(head(base)))
    base = weakref.ref(base)
    assert base() is None
    assert store.get(KEY).equals(head(np.arange(5)))


@pytest.mark.parametrize("limit", ["4 GB", 1000])
def test_a_limit_beside_a_url_for_values_is_refused_before_a_folder_is_made(tmp_path, limit):
    with pytest.raises(InvalidConfig, match="memory_limit= cannot be combined with objects=") as refused:
        Cluster(objects=tmp_path, memory_limit=limit)
    assert refused.value.field == "memory_limit"
    assert not list(tmp_path.iterdir())


def test_tasks_are_limited_by_the_largest_spilled_value_until_all_are_gone(tmp_path):
    headroom = Headroom()
    spilled = [TemporaryValue(str(tmp_path / f"{size}"), size) for size in (50, 100, 10)]
    for at in range(3):
        headroom.note_spill(spilled[at], 2 * VALUES_PER_TASK * 100)
    assert headroom.most_tasks() == 2
    spilled.clear()
    assert headroom.most_tasks() == float("inf")
