"""The same for code that blocks."""

import _thread
import asyncio
import copy
import logging
import os
import pickle
import threading
import time

import pytest

from agentflow.errors import InvalidConfig, LockHeld, LockLost
from agentflow.locks import BlockingLock, DistributedLock, LockTable, hold_all
from agentflow.locks.acquire import local_waiters
from agentflow.locks.database import Database, DatabaseCall


@pytest.fixture(autouse=True)
def quiet(caplog):
    caplog.set_level(logging.CRITICAL, logger="agentflow")


@pytest.mark.parametrize("engine", ["sqlite"])  # the thread and the scope are ours, whatever the engine
def test_it_is_held_inside_and_free_afterwards(make, run, key):
    lock, other = make("w1", ttl=9), make("w2")
    with BlockingLock(lock, key, {"n": 1}) as held:
        time.sleep(9.1)
        held.ensure_held()
        assert (held.key, held.owner, held.token, held.info.metadata) == (key, "w1", 1, {"n": 1})
        with pytest.raises(LockHeld, match="is held by w1"), BlockingLock(other, key):
            pass
        assert "1" in repr(held)
    assert run(lock.check_lock(key)) is None
    assert not held.lost.is_set()


def test_it_works_inside_a_running_loop(make, run, key):
    lock = make()

    async def cell():
        with BlockingLock(lock, key) as held:
            return held.token

    assert run(cell()) == 1


def test_it_waits_as_long_as_told(make, key, late_answers):
    lock, other = make("w1"), make("w2")
    with BlockingLock(lock, key):
        began = time.monotonic()
        with (
            pytest.raises(LockHeld, match=r"not become free within 0\.2 s"),
            BlockingLock(other, key, max_duration=0.2),
        ):
            pass
        assert 0.19 < time.monotonic() - began < 20
        entered = []

        def wait():
            with BlockingLock(other, key, max_duration=None) as held:
                entered.append(held.token)

        thread = threading.Thread(target=wait)
        thread.start()
        time.sleep(0.1)
        assert entered == []
    thread.join(60)
    assert entered == [2]


def test_waiting_can_be_given_up(make, key):
    lock, other, enough = make("w1"), make("w2"), threading.Event()
    with BlockingLock(lock, key):
        threading.Timer(0.1, enough.set).start()
        with (
            pytest.raises(LockHeld, match="was cancelled"),
            BlockingLock(other, key, max_duration=None, give_up=enough),
        ):
            pass


@pytest.mark.usefixtures("interruptible")
def test_an_interrupt_while_waiting_leaves_no_lock_behind(make, run, key):
    lock, other, heard = make("w1"), make("w2"), threading.Event()
    with BlockingLock(lock, key):
        thread = threading.Thread(target=interrupt_who_waits, args=(key, heard))
        thread.start()
        with pytest.raises(KeyboardInterrupt), BlockingLock(other, key, max_duration=None):
            pass
        heard.set()
        thread.join()
    other.shutdown()  # what it still asked for has come to its end
    assert run(lock.check_lock(key)) is None


@pytest.mark.parametrize("step", [(Database, "start"), (DatabaseCall, "wait")], ids=["sent", "answered"])
def test_an_interrupt_outside_the_wait_for_the_database_leaves_no_lock_behind(
    make, run, key, step, monkeypatch
):
    lock, real = make("w1"), getattr(*step)

    def interrupted(*args):
        monkeypatch.undo()
        real(*args)
        raise KeyboardInterrupt

    monkeypatch.setattr(*step, interrupted)
    with pytest.raises(KeyboardInterrupt), BlockingLock(lock, key):
        pass
    lock.shutdown()
    assert run(make("w2").check_lock(key)) is None


def interrupt_who_waits(key, heard):
    while not any(waited_for == key for _, waited_for in list(local_waiters._waiting)):
        time.sleep(0.01)
    _thread.interrupt_main()
    while not heard.wait(20):  # Python drops an interrupt that comes while an object is being destroyed
        _thread.interrupt_main()


def test_a_loss_is_raised_on_leaving_but_does_not_mask_the_bodys_error(make, run, key, eager):
    lock, operator, reasons = make("w1"), make("ops"), []

    def body(after, **settings):
        with BlockingLock(lock, key, **settings) as held:
            run(operator.force_release(key))
            assert held.lost.wait(60)
            with pytest.raises(LockLost):
                held.ensure_held()
            after()

    with pytest.raises(LockLost, match="taken away"):
        body(lambda: None, on_lost=reasons.append)
    assert len(reasons) == 1
    with pytest.raises(ZeroDivisionError) as caught:
        body(lambda: 1 // 0)
    assert "had been lost" in caught.value.__notes__[0]


def test_the_same_object_can_be_entered_again(make, key):
    again = BlockingLock(make(), key)
    assert "not held" in repr(again)
    tokens = []
    for _ in range(3):
        with again as held:
            tokens.append(held.token)
    assert tokens == [1, 2, 3]


def test_several_locks_are_taken_all_or_none(make, run, key):
    lock, other = make("w1"), make("w2")
    keys = [f"{key}-{n}" for n in range(3)]
    with hold_all(lock, keys) as held:
        assert sorted(held) == keys
        for one in held.values():
            one.ensure_held()
        with pytest.raises(LockHeld), hold_all(other, [f"{key}-", keys[2], keys[2]]):
            pass
        assert run(lock.check_lock(f"{key}-")) is None
    assert [info for info in run(lock.list_locks()) if info.key.startswith(key)] == []
    with pytest.raises(InvalidConfig), hold_all(lock, ["a", ""]):
        pass
    with hold_all(lock, []) as held:
        assert held == {}


@pytest.mark.ci_cases(1)
def test_holders_of_the_same_two_locks_never_wait_for_each_other(make, key):
    first, second = f"{key}-a", f"{key}-b"
    done = []

    def worker(lock, keys):
        for _ in range(5):
            with hold_all(lock, keys, max_duration=60):
                done.append(1)

    threads = [
        threading.Thread(target=worker, args=(make("w1"), [first, second])),
        threading.Thread(target=worker, args=(make("w2"), [second, first])),
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(done) == 10


def test_blocking_and_async_holders_exclude_each_other(make, run, key):
    lock, other = make("w1"), make("w2")

    async def main():
        with BlockingLock(lock, key):
            assert not await other.acquire(key)
        assert await other.acquire(key)
        with pytest.raises(LockHeld), BlockingLock(lock, key):
            pass
        await asyncio.sleep(0)
        assert await other.release(key)

    run(main())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_wakes_its_own_waiters_and_not_its_parents():
    theirs = local_waiters.join(place := ("db", "fork"))
    with local_waiters._guard:  # as another thread may have it during a fork
        child = os.fork()
        if not child:
            mine = local_waiters.join(place)
            local_waiters.wake(place)
            os._exit(0 if mine.is_set() and not theirs.is_set() else 1)
    local_waiters.leave(place, theirs)
    assert os.waitpid(child, 0)[1] == 0


def test_a_lock_that_a_coroutine_took_knows_its_token_and_can_be_passed_on_afterwards(tmp_path, run):
    lock = DistributedLock(f"sqlite:///{tmp_path}/locks.db", ttl_secs=60)
    LockTable(lock).init_schema()
    blocking = BlockingLock(lock, "k")

    async def hold():
        async with blocking as held:
            blocking.ensure_held()
            with pytest.raises(TypeError, match="belongs to this process"):
                pickle.dumps(blocking)
            return blocking.token, held.token

    assert run(hold()) == (1, 1)
    there = pickle.loads(pickle.dumps(blocking))
    with there as again:
        assert again.token == 2
    for each in (lock, there._lock):
        each.shutdown()


def test_a_lock_that_is_sent_to_another_process_connects_to_the_same_database(tmp_path, run):
    lock = DistributedLock(
        f"sqlite:///{tmp_path}/locks.db", owner="w1", ttl_secs=60, fair=True, poll_secs=0.5
    )
    run(lock.init_schema())
    assert copy.copy(lock) is copy.deepcopy(lock) is lock, "in one process it is shared"
    there = pickle.loads(pickle.dumps(BlockingLock(lock, "k")))
    with there as held:
        (seen,) = LockTable(lock).list_locks()
        assert (seen.owner, seen.token) == ("w1", held.token)
        with pytest.raises(TypeError, match="belongs to this process; pass its token"):
            pickle.dumps(there)
    with pickle.loads(pickle.dumps(there)) as again:
        assert again.token == held.token + 1
    sent = pickle.loads(pickle.dumps(lock))
    assert repr(sent) == repr(lock)
    assert (sent.poll_s, sent.timeout_s) == (lock.poll_s, lock.timeout_s)
    for each in (lock, there._lock, again._lock, sent):
        each.shutdown()
