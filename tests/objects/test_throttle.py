"""While results are spilled, only as many slots work as there is memory for."""

import threading

import pytest

from agentflow.objects.memory_limit import VALUES_PER_TASK, Throttle
from agentflow.objects.temporary_values import TemporaryValue


@pytest.fixture
def spilled(tmp_path):
    return [TemporaryValue(str(tmp_path / "value"), 100)]


def full(spilled, **settings):
    """A throttle with room for two slots, both of which are at work."""
    throttle = Throttle(**settings)
    throttle.note_spill(spilled[0], 2 * VALUES_PER_TASK * 100)
    throttle.enter(1)
    throttle.enter(2)
    return throttle


def test_a_slot_without_room_waits_until_another_leaves(spilled):
    throttle = full(spilled, patience_secs=60)
    (third := threading.Thread(target=throttle.enter, args=(3,))).start()
    third.join(0.1)
    assert third.is_alive()
    throttle.leave(1)
    third.join(30)
    assert not third.is_alive()


@pytest.mark.parametrize("why", ["the spilled value is gone", "no slot ends"])
def test_a_slot_starts_all_the_same(spilled, why):
    throttle = full(spilled, patience_secs=0.01 if why == "no slot ends" else 60)
    if why == "the spilled value is gone":
        spilled.clear()
    (third := threading.Thread(target=throttle.enter, args=(3,))).start()
    third.join(30)
    assert not third.is_alive()
