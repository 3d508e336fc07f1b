"""A home whose processes see another wall clock than their client does, and see it change."""

import os
import time

import pytest
from polling import until

import agentflow as af

HOUR = 3600.0

SHIFTED_CLOCK = """
import pathlib, time
real, shift = time.time, pathlib.Path(__file__).with_name("shift")
time.time = lambda: real() + float(shift.read_text())
"""


def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.02)
    return "done"


@pytest.mark.slow
def test_a_master_that_starts_after_a_sleep_keeps_timeouts_and_dates_events_by_its_clock(
    tmp_path, monkeypatch
):
    def shift(seconds):
        (tmp_path / "next").write_text(str(seconds))
        (tmp_path / "next").replace(tmp_path / "shift")

    def is_ahead(seconds):
        cluster.read(lambda: None)
        return cluster.began + cluster.now - time.time() == pytest.approx(seconds, abs=HOUR / 4)

    shift(0.0)
    (tmp_path / "sitecustomize.py").write_text(SHIFTED_CLOCK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    cluster = af.Cluster(home=tmp_path / "home", masters=1, workers=1)
    try:
        run = cluster.submit(wait_for, str(tmp_path / "go"), timeout=HOUR, commit_timeout=120)
        until(lambda: cluster.read(lambda: cluster.plane().live))
        shift(8 * HOUR)
        cluster.restart("master-1")
        until(lambda: is_ahead(8 * HOUR))
        (tmp_path / "go").touch()
        assert run.result(timeout=120) == "done"
        assert max(cluster.heartbeat_ages().values()) < HOUR

        shift(2 * HOUR)
        until(lambda: is_ahead(2 * HOUR))
        later = cluster.submit(int, commit_timeout=120)
        later.wait(120)
        tables = cluster.read(lambda: cluster.plane().runs[later.id])
        dates = (
            tables.submitted_at,
            tables.history[-1].started,
            max(cluster.records(), key=lambda each: each.seq).time,
        )
        assert dates == pytest.approx((cluster.now,) * 3, abs=HOUR / 4)
    finally:
        cluster.shutdown()
