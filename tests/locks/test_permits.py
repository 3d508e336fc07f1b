"""Locks with several holders, and locks that stay taken for a while."""

import threading
import time
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.errors import InvalidConfig, LockHeld, LockLost
from agentflow.locks import AutoRenewLock, BlockingLock, LockInfo, LockTable, request
from agentflow.locks.checks import permit_key
from agentflow.locks.lock import acquiring
from agentflow.locks.request import free_permits, permit_range

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def lease(key, holder="w", remaining_s=1.0):
    return LockInfo(
        key=key, owner="w", token=1, acquired_at=NOON, expires_at=NOON, holder=holder, remaining_s=remaining_s
    )


@given(st.sets(st.integers(1, 8)), st.integers(2, 6), st.text("abc", max_size=3))
def test_only_free_places_are_tried_and_none_once_there_are_enough_holders(taken, holders, holder):
    found = free_permits("k", holders, f"{holder}!", [lease(permit_key("k", number)) for number in taken])
    if len(taken) >= holders:
        assert isinstance(found, LockInfo)
    else:
        assert sorted(found) == sorted(permit_key("k", n) for n in range(1, holders + 1) if n not in taken)


def test_a_holder_whose_answer_was_lost_gets_the_place_that_it_has():
    held = [lease("k#1", "me"), lease("k#2", "another")]
    assert free_permits("k", 2, "me", held) == ["k#1"]


def test_other_locks_with_similar_names_take_no_place():
    names = ["k#1#1", "k#x", "k#"]
    low, high = permit_range("k")
    assert all(low <= name < high for name in names)
    assert len(free_permits("k", 2, "me", [lease(name) for name in names])) == 2


@pytest.mark.ci_cases(1)
def test_as_many_may_hold_it_as_it_has_holders(make, run, key):
    lock, other = make("w1"), make("w2")
    with BlockingLock(lock, key, holders=2) as one, BlockingLock(other, key, holders=2) as two:
        assert {one.key, two.key} == {f"{key}#1", f"{key}#2"}
        with pytest.raises(LockHeld, match="all permits of") as caught, BlockingLock(other, key, holders=2):
            pass
        assert caught.value.key == key
        with BlockingLock(other, key, holders=3), BlockingLock(other, key):
            pass  # a third place, and the lock of the plain name
    with BlockingLock(other, key, holders=2):
        pass

    async def awaited():
        async with await AutoRenewLock.acquire(lock, key, holders=2) as held:
            return held.key

    assert run(awaited()) in (one.key, two.key)


@pytest.mark.ci_cases(1)
def test_who_stands_behind_others_hears_who_has_a_place_and_not_who_has_the_plain_lock(
    make, key, monkeypatch
):
    monkeypatch.setattr(request, "QUEUE_TTL_S", 600.0)
    plain, lock, other = make("plain"), make("w1", fair=True), make("w2", fair=True)
    with BlockingLock(plain, key), BlockingLock(lock, key, holders=2), BlockingLock(lock, key, holders=2):
        with acquiring(lock, key, None, limit_s=60.0, holders=2) as first:
            first.send_attempt().wait()
        with pytest.raises(LockHeld, match="all permits of") as caught, BlockingLock(other, key, holders=2):
            pass
        assert caught.value.owner == "w1"
        first.finish(granted=False)


@pytest.mark.ci_cases(1)
def test_there_are_never_more_holders_than_places_and_all_get_their_turn(make, key):
    lock, at_work, most, done = make(), set(), [], []
    guard = threading.Lock()

    def work(number):
        with BlockingLock(lock, key, holders=3, max_duration=None):
            with guard:
                at_work.add(number)
                most.append(len(at_work))
            time.sleep(0.005)
            with guard:
                at_work.discard(number)
                done.append(number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(done) == list(range(12))
    assert max(most) <= 3


@pytest.mark.ci_cases(1)
def test_threads_may_share_one_object_as_they_share_a_semaphore(make, key):
    lock, tokens, together = make(), [], threading.Barrier(3)
    shared = BlockingLock(lock, key, holders=3, max_duration=60)

    def work():
        for _ in range(3):
            with shared as held:
                together.wait(60)  # all three are inside
                tokens.append((held.key, held.token))
                held.ensure_held()
                together.wait(60)

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(set(tokens)) == 9, "each lease has a token of its own"
    assert [info for info in LockTable(lock).list_locks() if info.key.startswith(key)] == []


@pytest.mark.ci_cases(1)
def test_a_lock_that_is_kept_stays_taken_after_its_holder_has_left(make, run, key, expire):
    lock, other = make("w1"), make("w2", ttl=60)
    with BlockingLock(lock, key, keep_secs=600) as held:
        pass
    kept = run(other.check_lock(key))
    assert (kept.owner, kept.token) == ("w1", held.token)
    assert kept.expires_at - kept.acquired_at == timedelta(minutes=10)
    with pytest.raises(LockHeld), BlockingLock(other, key):
        pass
    expire(key)
    with BlockingLock(other, key) as after:
        assert after.token == held.token + 1


def test_a_lock_is_free_at_once_if_its_time_was_over_before_it_was_released(make, run, key):
    lock = make()
    with BlockingLock(lock, key, keep_secs=0.01):
        time.sleep(0.02)
    assert run(lock.check_lock(key)) is None


def test_a_lock_that_was_taken_away_is_not_kept(make, run, key):
    lock, operator = make("w1"), make("ops")
    with pytest.raises(LockLost), BlockingLock(lock, key, keep_secs=600):
        run(operator.force_release(key))
    assert run(lock.check_lock(key)) is None


def test_places_and_time_together_limit_a_rate(make, key):
    lock, began = make(), []
    for _ in range(5):
        with BlockingLock(lock, key, holders=2, keep_secs=0.3, max_duration=None) as held:
            began.append(held.info.acquired_at)
    gaps = [later - earlier for earlier, later in zip(began, began[2:], strict=False)]
    assert min(gaps) >= timedelta(seconds=0.3) - timedelta(milliseconds=1)


@pytest.mark.parametrize("wrong", [{"holders": 0}, {"holders": 1.5}, {"holders": "5"}, {"keep_secs": -1}])
def test_numbers_that_mean_nothing_are_refused(wrong, tmp_path):
    from agentflow.locks import DistributedLock

    lock = DistributedLock(f"sqlite:///{tmp_path}/locks.db")
    LockTable(lock).init_schema()
    with pytest.raises(InvalidConfig):
        BlockingLock(lock, "k", **wrong)
    with pytest.raises(InvalidConfig, match="254 bytes"):
        BlockingLock(lock, "k" * 254, holders=20)
    lock.shutdown()
