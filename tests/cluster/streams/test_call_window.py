"""How many calls an executor has on its cluster, against a model of slots and round trips."""

import heapq

import pytest

from agentflow.cluster.streams.call_window import AHEAD_SECS, CallWindow


def play(calls, slots, round_trip=0.005, cores=None):
    """Run (function, seconds) calls; return the total time and the longest wait for a slot of any admitted call."""
    window, free, ends = CallWindow(slots), [0.0] * (cores or slots), []
    window.note_round_trip(0.001)  # even on a busy machine, some submissions are quick
    now, longest, left = 0.0, 0.0, list(enumerate(calls))[::-1]
    while left or ends:
        if is_low := window.is_low:
            window.note_round_trip(round_trip)
        while is_low and left and window.has_room:
            number, (function, secs) = left.pop()
            start = max(heapq.heappop(free), now + round_trip)
            longest = max(longest, start - now - round_trip)
            heapq.heappush(free, start + secs)
            heapq.heappush(ends, (start + secs + round_trip, number, window.enter(now, function=function)))
        assert not left or window.count >= slots, "every slot has a call"
        now, number, place = heapq.heappop(ends)
        window.leave(place, now)
    return now, longest


@pytest.mark.parametrize("slots", [1, 8])
@pytest.mark.parametrize("secs", [1e-4, 0.003, 0.05, 0.2, 5.0])
def test_slots_stay_busy_and_no_admitted_call_waits_long(slots, secs):
    total, longest = play([("f", secs)] * 2000, slots)
    assert total <= 1.05 * 2000 * secs / slots + 0.1
    assert longest <= 1.5 * AHEAD_SECS


def test_calls_do_not_pile_up_if_fewer_run_at_once_than_there_are_slots():
    total, longest = play([("f", 0.003)] * 2000, slots=16, cores=1)
    assert total <= 1.05 * 2000 * 0.003
    assert longest <= 3 * AHEAD_SECS


def test_brief_calls_of_one_function_do_not_admit_slow_calls_of_another():
    assert play([("brief", 1e-4)] * 1000 + [("slow", 5.0)] * 20, slots=2)[1] <= AHEAD_SECS


def test_one_brief_call_does_not_admit_slow_calls_of_its_function():
    assert play([("f", 1e-4)] + [("f", 5.0)] * 20, slots=1)[1] == pytest.approx(0)


def test_distant_masters_cost_a_few_round_trips_and_not_one_for_each_call():
    assert play([("f", 1e-4)] * 5000, slots=4, round_trip=0.5)[0] < 15
