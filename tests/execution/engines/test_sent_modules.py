"""In a worker of Dask or Ray, a call sees the modules of its own program and no others."""

import gc
import importlib
import random
import sys
import threading
import weakref
import zlib
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.execution.engines import sent_modules
from agentflow.execution.processes.run_code import CodeRecorder, RunCode, unpack_code
from agentflow.execution.reach.local_code import Source


def code(program, *, is_nested=False, **texts):
    names = {name: name.replace("__", ".") for name in texts}
    sources = {names[name]: Source(f"/absent/{name}.py", text.encode()) for name, text in texts.items()}
    return zlib.compress(msgspec.msgpack.encode(RunCode("", (), (), sources, program, is_nested)))


ANN = code("ann", sent_utils="OWNER = 'ann'", sent_folder__extra="")
BOB = code("bob", sent_utils="OWNER = 'bob'")


class Worker:
    """Runs each call on a thread of its own."""

    def __init__(self, pool):
        self.turns, self.pool, self.gate = sent_modules._Turns(), pool, threading.Event()

    def start(self, packed, function):
        """Return a call's future, once it runs or waits."""

        def run():
            with self.turns.importing_from(packed):
                has_begun.set()
                return function()

        has_begun, waiting = threading.Event(), len(self.turns._waiting)
        future = self.pool.submit(run)
        until(lambda: has_begun.is_set() or future.done() or len(self.turns._waiting) > waiting)
        return future

    def call(self, packed, function):
        return self.start(packed, function).result(SOON)

    def owner_at_gate(self):
        assert self.gate.wait(SOON)
        return owner()


@pytest.fixture
def worker():
    with ThreadPoolExecutor(8) as pool:
        yield (made := Worker(pool))
        made.gate.set()
    with made.turns.importing_from(code("nobody")):
        assert not [name for name in sys.modules if name.startswith("sent_")]


def utils():
    return importlib.import_module("sent_utils")


def owner():
    return utils().OWNER


def test_programs_with_conflicting_modules_take_turns(worker):
    calls = [worker.start(each, worker.owner_at_gate) for each in (ANN, BOB, ANN, BOB)]
    worker.gate.set()
    assert [each.result(SOON) for each in calls] == ["ann", "bob", "ann", "bob"]


@pytest.mark.parametrize("other", [BOB, code("bob")], ids=["conflicting", "no modules"])
@pytest.mark.parametrize("name", ["sent_folder", "sent_folder.extra"])
def test_a_module_that_only_another_program_sent_cannot_be_imported(worker, other, name):
    worker.start(ANN, lambda: (importlib.import_module("sent_folder.extra"), worker.owner_at_gate()))
    call = worker.start(other, lambda: importlib.import_module(name))
    worker.gate.set()
    assert isinstance(call.exception(SOON), ModuleNotFoundError)


def test_a_program_gets_back_the_modules_of_its_last_turn(worker):
    anns, bobs = worker.call(ANN, utils), worker.call(BOB, utils)
    assert (worker.call(ANN, utils), worker.call(BOB, utils)) == (anns, bobs)


def test_a_later_run_with_more_modules_runs_beside_the_first(worker):
    worker.start(BOB, worker.owner_at_gate)
    later = code("bob", sent_utils="OWNER = 'bob'", sent_more="from sent_utils import OWNER")
    assert worker.call(later, lambda: importlib.import_module("sent_more").OWNER) == "bob"


def test_the_calls_of_a_busy_program_let_a_waiting_one_go_first(worker, monkeypatch):
    worker.start(ANN, worker.owner_at_gate)
    monkeypatch.setattr(worker.turns, "_patience_secs", SOON)
    order = []
    calls = [worker.start(each, lambda: order.append(owner())) for each in (BOB, ANN)]
    worker.gate.set()
    assert [each.result(SOON) for each in calls] == [None, None]
    assert order == ["bob", "ann"]


def test_calls_that_wait_for_each_other_finish_although_another_program_is_waiting(worker, monkeypatch):
    monkeypatch.setattr(sent_modules, "PATIENCE_SECS", 0.01)
    first, second = worker.start(ANN, worker.owner_at_gate), worker.start(BOB, owner)
    worker.call(ANN, worker.gate.set)
    assert (first.result(SOON), second.result(SOON)) == ("ann", "bob")


def test_a_nested_call_has_the_sources_of_its_task_and_passes_a_waiting_program(worker, monkeypatch):
    nested = worker.call(ANN, CodeRecorder(limit_bytes=0).pack)
    assert unpack_code(nested).sources["sent_utils"].text == b"OWNER = 'ann'"
    worker.start(ANN, worker.owner_at_gate)
    monkeypatch.setattr(worker.turns, "_patience_secs", 10 * SOON)
    worker.start(BOB, owner)
    assert worker.call(nested, owner) == "ann"


def test_of_two_programs_whose_nested_calls_could_wait_for_each_other_one_is_refused(worker):
    worker.start(BOB, lambda: (CodeRecorder().pack(), worker.owner_at_gate()))
    lower, higher = (code(name, is_nested=True, sent_utils=f"OWNER = {name!r}") for name in ("ann", "cy"))
    waiting = worker.start(lower, owner)
    with pytest.raises(af.Refused, match="could wait for each other"):
        worker.call(higher, owner)
    worker.gate.set()
    assert waiting.result(SOON) == "ann"


@pytest.fixture
def own_utils(worker, tmp_path, monkeypatch):
    """Give the engine a `sent_utils` of its own."""
    (tmp_path / "sent_utils.py").write_text("OWNER = 'engine'")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    worker.call(code("nobody"), int)  # this may bring back modules that the engine had imported
    for name in ("sent_utils", "sent_more"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize("is_imported", [False, True])
def test_the_engines_own_tasks_get_its_module_again_after_a_call(worker, own_utils, is_imported):
    before = utils() if is_imported else None
    anns = worker.call(ANN, utils)
    assert (anns.OWNER, owner()) == ("ann", "engine")
    own = utils()
    assert before in (None, own)
    assert worker.call(BOB, owner) == "bob"
    assert worker.call(ANN, utils) is anns
    assert utils() is own


def test_a_program_with_the_engines_sources_shares_one_module_with_it(worker, own_utils):
    same = code("cy", sent_utils="OWNER = 'engine'")
    shared = worker.call(same, utils)
    assert worker.call(BOB, owner) == "bob"
    assert utils() is shared
    assert worker.call(same, utils) is shared


def test_a_module_that_a_later_run_adds_does_not_hide_the_engines_either(worker, own_utils):
    shared = worker.call(code("ann", sent_more=""), lambda: importlib.import_module("sent_more"))
    assert worker.call(code("ann", sent_more="", sent_utils="OWNER = 'ann'"), owner) == "ann"
    assert (owner(), sys.modules["sent_more"]) == ("engine", shared)


def test_a_submodule_does_not_hide_the_engines(worker, tmp_path, monkeypatch):
    (tmp_path / "sent_folder").mkdir()
    (tmp_path / "sent_folder/extra.py").write_text("OWNER = 'engine'")
    monkeypatch.syspath_prepend(tmp_path)
    assert not hasattr(worker.call(ANN, lambda: importlib.import_module("sent_folder.extra")), "OWNER")
    assert importlib.import_module("sent_folder.extra").OWNER == "engine"
    del sys.modules["sent_folder.extra"], sys.modules["sent_folder"]


def test_modules_that_the_engine_lacks_stay_for_the_values_that_a_call_has_left(worker):
    assert worker.call(BOB, utils) is utils()


def test_the_engine_keeps_a_module_that_a_program_sent_unchanged_beside_a_changed_one(
    worker, own_utils, tmp_path
):
    (tmp_path / "sent_more.py").write_text("")
    own = utils()
    worker.call(code("ann", sent_utils="OWNER = 'engine'", sent_more="EDITED = True"), utils)
    assert utils() is own


def test_the_engine_gets_its_module_back_after_a_program_that_lacks_it(worker, own_utils):
    shared = worker.call(code("cy", sent_utils="OWNER = 'engine'"), utils)
    assert not worker.call(code("bob", sent_more=""), lambda: "sent_utils" in sys.modules)
    assert utils() is shared


@pytest.mark.parametrize("is_imported", [False, True])
def test_after_an_edit_the_engine_has_the_version_that_it_would_have_without_us(
    worker, own_utils, tmp_path, is_imported
):
    before = utils() if is_imported else None
    worker.call(code("cy", sent_utils="OWNER = 'engine'"), utils)
    (tmp_path / "sent_utils.py").write_text("OWNER = 'edited!'")
    assert worker.call(code("cy", sent_utils="OWNER = 'edited!'"), owner) == "edited!"
    assert utils() is before if is_imported else owner() == "edited!"


def test_the_modules_from_before_an_edit_are_freed(worker, own_utils):
    before = weakref.ref(worker.call(ANN, utils))
    assert worker.call(code("ann", sent_utils="OWNER = 'edited'"), owner) == "edited"
    gc.collect()
    assert before() is None


@pytest.mark.parametrize("seed", range(5))
def test_in_any_order_calls_get_their_sources_and_the_engine_its_files(worker, own_utils, tmp_path, seed):
    own, rng, reader = None, random.Random(seed), "import sent_utils\nOWNER = {!r}"
    (tmp_path / "sent_more.py").write_text(reader.format("engine"))

    def owners():
        more = importlib.import_module("sent_more")
        return owner(), more.OWNER, more.sent_utils.OWNER

    for _ in range(40):
        first, second = rng.choices(["engine", "one", "two"], k=2)
        program, texts = rng.choice("abcdef"), {"sent_utils": f"OWNER = {first!r}"}
        match rng.choice(["both", "both", "one", "native"]):
            case "both":
                packed = code(program, **texts, sent_more=reader.format(second))
                assert worker.call(packed, owners) == (first, second, first)
            case "one":
                assert worker.call(code(program, **texts), owner) == first
            case "native":
                assert owners() == ("engine",) * 3
                assert (own := own or utils()) is utils()
