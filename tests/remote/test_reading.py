"""What a client reads of nodes that are processes."""

import pytest
from polling import SOON

from agentflow.notebook.live.cluster import ClusterScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


def test_the_trace_goes_on_while_a_node_stands_still(at_home):
    at_home.pause("worker-1")
    try:
        before = at_home.now
        at_home.client("reader").set("a", 1)
        commits = [each for each in at_home.records() if each.kind == "persist" and each.time > before]
        assert commits, "the masters wrote the key's entry"
    finally:
        at_home.resume("worker-1")


def test_many_keys_share_messages(at_home):
    before = at_home.now
    at_home.client("writer").set_many(dict.fromkeys(map(str, range(2000)), 1), timeout=SOON)
    sent = {each.type for each in at_home.records() if each.kind == "send" and each.time > before}
    assert "Asks" in sent


def test_a_view_offers_no_time_to_stop_where_time_is_the_machines(at_home, live):
    offered = [ClusterScene(each).snapshot(ClusterReading(each, Tail()))["paced"] for each in (at_home, live)]
    assert offered == [False, True]


@pytest.mark.slow
def test_a_worker_whose_process_has_ended_is_lost_long_before_one_that_is_silent(at_home):
    def is_alive():
        worker = at_home.plane().workers.get("worker-1")
        return worker is not None and worker.alive

    assert at_home.wait(None, is_alive, SOON)
    at_home.kill("worker-1")
    try:
        assert at_home.wait(None, lambda: not is_alive(), 8.0), "silence may last 10 s"
        assert "its connection ended" in at_home.plane().workers["worker-1"].reason
    finally:
        at_home.restart("worker-1")
        at_home.wait(None, is_alive, SOON)
