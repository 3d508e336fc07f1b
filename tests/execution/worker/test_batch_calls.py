"""The clocks from which a batch derives the times of its calls."""

import pytest

from agentflow.execution.worker import batch_calls


@pytest.mark.parametrize(("pauses", "lag"), [([], 0), ([1], 0), ([1, 1], 0), ([1] * 100, 1)])
def test_a_pause_between_two_clocks_shifts_no_time_unless_every_reading_has_one(monkeypatch, pauses, lag):
    now, pauses = [0], iter(pauses)

    def cpu_clock():
        now[0] += next(pauses, 0)
        return 0

    monkeypatch.setattr(batch_calls, "monotonic", lambda: now[0])
    cluster_secs, _, monotonic_secs = batch_calls.read_together(lambda: now[0], cpu_clock)
    assert monotonic_secs - cluster_secs == lag
