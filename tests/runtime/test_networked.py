import random
from collections import deque

import pytest

from agentflow.runtime.networked import QUICK_WRITES, SLOW_SECS, SLOW_WRITES, OrderedWrites


class Places:
    """A loop and a thread that run when the test says so, and a disk that takes as long as it says."""

    def __init__(self):
        self.now = 0.0
        self.loop, self.thread = deque(), deque()
        self.written = []
        self.writes = OrderedWrites(self.loop.append, self.thread.append, clock=lambda: self.now)

    def add(self, number, secs):
        def write():
            self.written.append((number, self.place))
            self.now += secs

        self.writes.add(write)

    def run(self, place):
        self.place = place
        jobs = self.loop if place == "loop" else self.thread
        while jobs:
            jobs.popleft()()


def test_after_two_slow_writes_in_a_row_the_loop_leaves_the_disk_to_a_thread():
    places = Places()
    for number in range(4):
        places.add(number, 2 * SLOW_SECS)
    places.run("loop")
    assert places.written == [(0, "loop"), (1, "loop")]
    places.run("thread")
    assert places.written[2:] == [(2, "thread"), (3, "thread")]


def test_one_slow_write_now_and_then_is_not_the_disks_doing():
    places = Places()
    for number in range(50):
        places.add(number, 2 * SLOW_SECS if number % 5 == 0 else 0.0)
        places.run("loop")
    assert {place for _, place in places.written} == {"loop"}


def test_the_loop_writes_again_once_the_disk_has_been_quick_for_long():
    places = Places()
    for _ in range(SLOW_WRITES):
        places.add(-1, 2 * SLOW_SECS)
    for number in range(QUICK_WRITES + 1):
        places.add(number, 0.0)
        places.run("loop")
        places.run("thread")
    assert {place for _, place in places.written[SLOW_WRITES:-1]} == {"thread"}
    assert places.written[-1] == (QUICK_WRITES, "loop")


@pytest.mark.parametrize("seed", range(20))
def test_writes_keep_their_order_whatever_the_disk_does(seed):
    rng, places = random.Random(seed), Places()
    for number in range(500):
        places.add(
            number, SLOW_SECS * rng.choice([0, 0, 0, 0, 0, 0, 0, 0, 0, 3 if rng.random() < 0.1 else 0])
        )
        places.run(rng.choice(["loop", "thread"]))
        assert len(places.loop) + len(places.thread) <= 1, "one place writes at a time"
    while places.loop or places.thread:
        places.run("loop")
        places.run("thread")
    assert [number for number, _ in places.written] == list(range(500))
