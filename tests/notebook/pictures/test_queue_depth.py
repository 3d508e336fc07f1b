"""The chart of the queue agrees with its caption."""

import re

import pytest

from agentflow.notebook.pictures.queue_depth import queue, recent
from agentflow.observe.status import QueuePoint


@pytest.mark.parametrize("samples", [1, 2000])
@pytest.mark.parametrize("now", [7.0, 7.1, 500.0])
def test_the_chart_of_a_cancelled_queue_shows_its_fall(samples, now):
    points = [*(QueuePoint(7 * i / samples, 9000 - i) for i in range(samples)), QueuePoint(7.0)]
    for shown, end in (points, now), recent(points, now):
        drawn, _ = queue(shown, end, QueuePoint(now), (), width=400)
        assert ">0 waiting" in drawn
        assert max(map(float, re.findall(r"H([\d.]+)V", drawn))) < 365
