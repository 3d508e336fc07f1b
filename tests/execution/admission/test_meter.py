import time

import pytest

from agentflow.execution.admission.admission_queue import Profile, Ticket, Trial
from agentflow.execution.admission.meter import TRIAL_SECS, Meter, Usage
from agentflow.execution.telemetry.core_waits import CoreTimes


@pytest.mark.parametrize(
    ("usage", "granted_share", "is_gil_bound"),
    [
        pytest.param(Usage(1, 1.02, switches=800), 1, True, id="pure Python"),
        pytest.param(Usage(1, 1.2, switches=13_000), 1, True, id="pure Python on 64 cores"),
        pytest.param(Usage(1, 0.5, switches=400), 0.5, True, id="pure Python on a busy machine"),
        pytest.param(Usage(1, 1.25, switches=5000), 1, True, id="short pandas calls"),
        pytest.param(Usage(1, 1.3, switches=1500), 1, False, id="CSV files"),
        pytest.param(Usage(1, 7.5, switches=2000), 1, False, id="NumPy on 8 cores"),
        pytest.param(Usage(1, 1.0, switches=100), 0.5, False, id="NumPy on a busy machine"),
        pytest.param(Usage(1, 0.27, switches=150), 0.12, False, id="NumPy on an overloaded machine"),
        pytest.param(Usage(1, 0.4, helper_secs=0.15), 0.3, False, id="Arrow on a busy machine"),
    ],
)
def test_the_gil_is_told_from_busy_cores_and_from_helpers(usage, granted_share, is_gil_bound):
    assert usage.is_gil_bound(granted_share) == is_gil_bound


@pytest.mark.parametrize(
    ("usage", "own_secs", "batches", "is_light"),
    [
        pytest.param(Usage(1, 2), 0.01, 16, True, id="a download beside NumPy"),
        pytest.param(Usage(1, 1), 1 / 64, 64, False, id="one of 64 at the GIL"),
        pytest.param(Usage(1, 0.1), 0.05, 2, False, id="on an overloaded machine"),
        pytest.param(Usage(1, 2, helper_secs=1.9), 0.01, 2, False, id="waiting for Arrow"),
    ],
)
def test_little_cpu_time_alone_does_not_make_a_batch_light(usage, own_secs, batches, is_light):
    assert usage.is_light(own_secs, batches) == is_light


def batches(count, call_secs=0.001):
    profile = Profile(call_secs=call_secs)
    return [Ticket(None, profile, 0.0) for _ in range(count)]


@pytest.mark.parametrize(
    ("usage", "is_thrashing"),
    [
        pytest.param(Usage(0.01, 0.012, switches=340), True, id="tiny files"),
        pytest.param(Usage(0.01, 0.011, switches=88), True, id="small tables"),
        pytest.param(Usage(0.1, 0.101, switches=70), False, id="pure Python"),
        pytest.param(Usage(0.1, 0.195, switches=150), False, id="NumPy"),
        pytest.param(Usage(0.01, 0.003, switches=160), False, id="waits of 1 ms"),
        pytest.param(Usage(0.003, 0.003, switches=20), False, id="a commit"),
    ],
)
def test_only_many_switches_in_a_busy_process_are_thrashing(usage, is_thrashing):
    assert usage.is_thrashing == is_thrashing


@pytest.mark.parametrize(
    ("call_secs", "are_same", "trial"),
    [(0.001, True, Trial(True, is_conclusive=True)), (0.001, False, None), (None, True, None)],
)
def test_thrashing_ends_a_trial_only_within_two_batches_of_short_calls(call_secs, are_same, trial):
    meter, awake = Meter(), batches(2, call_secs)
    meter.usage = Usage(0.01, 0.012, switches=340)
    assert meter.try_gil(awake) is None
    assert meter.try_gil(awake if are_same else batches(2, call_secs)) == trial


def test_a_trial_leaves_out_the_interval_in_which_a_batch_ran_alone(monkeypatch):
    monkeypatch.setattr("agentflow.execution.admission.meter.BUSY_SHARE", -1)  # never idle
    meter, has_verdict = Meter(), []
    for count in (1, 2, 2):
        end = time.process_time() + TRIAL_SECS
        while time.process_time() <= end:
            pass
        meter.count_sleepers({})
        has_verdict.append(meter.try_gil(batches(count)) is not None)
    assert has_verdict == [False, False, True]


def test_many_switches_on_a_busy_machine_are_not_blamed_on_the_gil(monkeypatch):
    times = [CoreTimes(0.0, 0.0)]
    monkeypatch.setattr("agentflow.execution.admission.meter.core_times", lambda _: times[-1])
    totals = iter([Usage(0.0, 0.0), Usage(0.1, 0.1, switches=300), Usage(0.2, 0.2, switches=600)])
    monkeypatch.setattr(Usage, "read", lambda: next(totals))
    meter, awake = Meter(), batches(2)
    awake[0].thread = 1
    trials = []
    for secs in (0.05, 0.1):
        times.append(CoreTimes(secs, secs))  # the thread has a core for half of the time that it asks for one
        meter.count_sleepers({})
        trials.append(meter.try_gil(awake))
    assert meter.usage.is_thrashing
    assert trials == [None, Trial(is_gil_bound=False)]
