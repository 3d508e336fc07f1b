"""What a backup keeps of errors."""

import dataclasses
import io
import json
import pickle
import subprocess
import traceback
from pathlib import Path

import numpy as np
import pytest

from agentflow.backup import stripping
from agentflow.errors import TaskFailed
from agentflow.execution.submission.batches import EveryItem, failed_item, outcomes_in
from agentflow.execution.submission.shared_values import shared_values
from agentflow.execution.worker.failures import Raised
from agentflow.objects.lending import StoredValue
from agentflow.objects.value_files import Damaged, pack_value, pickle_value, unpack_value
from agentflow.serialization.own_type import with_own_type
from agentflow.serialization.pickling import dumps

KEY = "made-up-key"
OLD = Path(__file__).parent / "testdata"


class Rejected(Exception):
    def __init__(self, *, status=429):
        self.status, self.key, self.request = status, KEY, {"url": "/chat", "key": KEY}

    def __str__(self):
        return f"{self.status} for {self.request['url']}"


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    key: str


def file_of(value):
    return b"".join(pack_value(*pickle_value(value, dumps)))


def strip(data, on_kept=pytest.fail):
    return stripping.strip_errors(io.BytesIO(data), on_kept).read()


def restored(data):
    """Return the value after a backup of a restored backup."""
    assert KEY.encode() in data
    once = strip(data)
    assert KEY.encode() not in once
    return unpack_value(strip(once))


def restored_error(error):
    return restored(file_of(Raised(error, None))).error


@pytest.mark.parametrize(
    "error",
    [
        Rejected(),
        Frozen(key=KEY),
        KeyError(("a", 1)),
        FileNotFoundError(2, "no such file", "a.csv"),
        ConnectionError(Rejected()),
        SyntaxError("bad", ("folder/a.py", 1, 2, "a b")),
        UnicodeDecodeError("ascii", KEY.encode(), 0, 1, "bad"),
        json.JSONDecodeError("bad", KEY, 0),
        subprocess.CalledProcessError(1, ["curl"], KEY),
        SystemExit(3),
        ExceptionGroup("all", [Rejected(), ExceptionGroup("some", [Rejected(status=500)])]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_keeps_its_class_and_all_that_a_traceback_shows(error):
    vars(error).update(headers={"key": KEY}, __notes__=["a note"])
    object.__setattr__(error, "__cause__", Rejected())
    found = restored_error(error)
    assert isinstance(found, type(error))
    assert isinstance(with_own_type(TaskFailed("failed"), found.__cause__), Rejected)
    assert traceback.format_exception(found) == traceback.format_exception(error)


def test_a_class_that_is_sent_by_value_keeps_its_identity_and_its_numbers():
    class Local(Exception):
        pass

    error = Local("no")
    vars(error).update(vars(Rejected()))
    found = restored_error(error)
    assert (type(found), found.args, found.status) == (Local, ("no",), 429)
    with pytest.raises(AttributeError, match="the dict stayed in the cluster that was backed up"):
        found.request.get("url")


def test_a_class_with_its_own_allocator_is_kept():
    pydantic = pytest.importorskip("pydantic")
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(int).validate_python("x" * 99 + KEY + "x" * 99)
    found = restored_error(caught.value)
    assert isinstance(found, pydantic.ValidationError)
    assert str(found) == str(caught.value)


def test_a_context_that_the_task_has_hidden_is_left_out():
    error = RuntimeError(429)
    error.__context__, error.__cause__ = OSError(f"/chat?key={KEY}"), None
    assert restored_error(error).__context__ is None


def test_the_error_of_a_nested_task_keeps_the_class_that_was_raised():
    assert isinstance(restored_error(with_own_type(TaskFailed("failed"), Rejected())), Rejected)


def test_errors_among_other_values_are_stripped_and_the_rest_is_unchanged(monkeypatch):
    monkeypatch.setattr(stripping, "_CHUNK_BYTES", 101)
    error, array = with_own_type(TaskFailed("failed"), Rejected()), np.arange(300_000)
    for padding in (0, 33, 66, 100_000):
        found = restored(file_of(["x" * padding, error, array, error]))
        assert (found[0], found[1].status, found[3]) == ("x" * padding, 429, found[1])
        assert np.array_equal(found[2], array)


def test_a_returned_exception_is_whole_in_the_store_and_stripped_in_a_backup(tmp_path):
    store, error, key = shared_values(tmp_path), Rejected(), ("value", 1)
    error.batch = [error, with_own_type(TaskFailed("failed", task="ask"), Rejected())]
    assert store.put_small([1], [OSError(KEY)], [100]) is None
    store.put(key, StoredValue(error.batch))
    assert store.kept(key).value[0].key == KEY
    with store.open_packed(key) as file:
        plain, failed = restored(file.read())
    assert (plain.status, failed.status, failed.task) == (429, 429, "ask")


def test_a_failed_chunk_keeps_the_results_of_its_other_items():
    def ask(item):
        if item:
            raise Rejected
        return {"answer": "yes"}

    with pytest.raises(Rejected) as caught:
        EveryItem(ask)([0, 1])
    found = restored_error(caught.value)
    assert (outcomes_in(found), failed_item(found)) == (outcomes_in(caught.value), 1)


def test_a_damaged_error_stays_damaged_without_its_contents():
    with pytest.raises(Damaged):
        restored(file_of(Raised(Rejected(), None))[:-1])


def test_an_error_of_release_0_5_opens_whole_and_is_stripped_without_running_its_code(monkeypatch):
    data = (OLD / "group-0.5.value").read_bytes()
    whole, found = unpack_value(data).error, restored(data).error
    assert whole.exceptions[0].output == KEY
    (part,) = found.exceptions
    assert isinstance(part, subprocess.CalledProcessError)
    assert isinstance(part.__cause__, LookupError)
    assert traceback.format_exception(found) == traceback.format_exception(whole)
    monkeypatch.delattr(pickle, "loads")
    monkeypatch.setattr(subprocess, "CalledProcessError", lambda *_: pytest.fail("it was called"))
    strip(data)


def test_results_that_release_0_5_stored_in_an_error_are_kept_and_reported():
    reports = []
    data = strip((OLD / "chunk-0.5.value").read_bytes(), lambda: reports.append("kept"))
    assert (outcomes_in(unpack_value(data).error)[0], reports) == (("yes", None), ["kept"])


def test_a_key_in_the_url_of_a_message_or_a_note_is_masked():
    error = OSError(f"404 for url: /chat?key={KEY}")
    error.add_note(f"after a redirect from /?key={KEY}")
    made = restored_error(error)
    assert (type(made), made.args) == (OSError, ("404 for url: /chat?key=***",))
    assert made.__notes__ == ["after a redirect from /?key=***"]
