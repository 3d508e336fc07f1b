"""When a loop stays awake, and when it sleeps again."""

import os

import pytest

from agentflow.runtime.busy_polling import GAP_SECS, IN_A_ROW, BusyPolling, is_requested

ROUND_S = GAP_SECS / 10


class Loop:
    """Takes a round in virtual time whenever a callback is ready."""

    def __init__(self):
        self.now, self.ready, self.is_wanted = 1.0, [], True
        self.polling = BusyPolling(self.ready.append, lambda: self.is_wanted, lambda: self.now)

    def hear(self, count, gap_s):
        for _ in range(count):
            self.now += gap_s
            self.polling.on_message()

    def seconds_awake(self):
        began = self.now
        while self.ready:
            assert len(self.ready) == 1
            self.now += ROUND_S
            self.ready.pop()()
        return self.now - began


def test_after_messages_in_quick_succession_it_stays_awake_for_one_gap():
    loop = Loop()
    loop.hear(50, GAP_SECS / 2)
    assert GAP_SECS - ROUND_S < loop.seconds_awake() < GAP_SECS + 2 * ROUND_S


def test_a_few_quick_messages_and_many_slow_ones_let_it_sleep():
    loop = Loop()
    for _ in range(10):
        loop.hear(1, 2 * GAP_SECS)
        loop.hear(IN_A_ROW - 1, 0.0)
    assert not loop.ready


def test_it_sleeps_as_soon_as_the_processor_is_needed():
    loop = Loop()
    loop.hear(50, 0.0)
    loop.is_wanted = False
    assert loop.seconds_awake() < 2 * ROUND_S
    loop.hear(50, 0.0)
    assert not loop.ready


@pytest.mark.parametrize(
    ("setting", "cores", "expected"), [(None, 2, False), ("0", 2, False), ("1", 1, False), ("1", 2, True)]
)
def test_polling_needs_the_setting_and_a_second_core(setting, cores, expected, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(cores)), raising=False)
    monkeypatch.setattr("agentflow._util.system.cgroups.core_limits", list)
    monkeypatch.delenv("AGENTFLOW_BUSY_POLLING", raising=False)
    if setting is not None:
        monkeypatch.setenv("AGENTFLOW_BUSY_POLLING", setting)
    assert is_requested() is expected
