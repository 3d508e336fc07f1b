"""Feeds: one for all views of a cluster, nothing for what nobody sees, and errors that stay in the view."""

import json
import threading
import time
import weakref

import pytest
from polling import until, until_collected

import agentflow as af
from agentflow._util.views import at_end
from agentflow.notebook.live import feed as feeds
from agentflow.notebook.live.cluster import ClusterScene
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.live.widget import widget_of


def threads(name):
    return [each for each in threading.enumerate() if each.name == name]


@pytest.fixture
def cluster():
    with af.Cluster(masters=3, workers=2) as cluster:
        yield cluster


def shown(view):
    return json.loads(view.snapshot or b"{}")


def test_ten_views_of_one_cluster_cost_one_feed(cluster):
    views = [cluster.watch() for _ in range(10)]
    assert len(set(map(id, views))) == 1, "one model serves all displays"
    until(lambda: views[0].snapshot)
    assert len(threads("agentflow-views")) == 1


def test_what_nobody_sees_costs_no_thread_and_comes_back_when_it_is_seen(cluster):
    view, feed = cluster.watch(), feeds.feed_of(cluster)
    until(lambda: view.snapshot)
    for shown_view in feed._views.values():
        shown_view.seen_at = -float("inf")
    until(lambda: not threads("agentflow-views"))
    before = feed.ticks
    view._heard(view, {"what": "seen"}, [])
    until(lambda: feed.ticks > before)


def test_a_simulation_at_rest_answers_each_call_with_a_snapshot_though_nothing_moves():
    sim = af.Simulation(masters=3, seed=1)
    view = sim.watch()
    until(lambda: shown(view).get("verdicts"))
    sent = []
    view.observe(lambda change: sent.append(shown(view)), "snapshot")
    for _ in range(3):
        before = len(sent)
        view._heard(view, {"what": "seen"}, [])
        until(lambda before=before: len(sent) > before)
    assert len({each["called"] for each in sent}) >= 3
    assert {each["now"] for each in sent} == {0}


def test_at_most_ten_updates_a_second(cluster):
    view, feed = cluster.watch(), feeds.feed_of(cluster)
    until(lambda: view.snapshot)
    began, before = time.monotonic(), feed.ticks
    time.sleep(1.0)
    assert feed.ticks - before <= 10 * (time.monotonic() - began) + 1


def test_a_snapshot_tells_what_the_cluster_is(cluster):
    view = cluster.watch()
    until(lambda: shown(view).get("leader"))
    data = shown(view)
    assert data["leader"] == cluster.leader
    assert [each["id"] for each in data["masters"]] == ["master-1", "master-2", "master-3"]


def said_by(view):
    said = []
    view.send = lambda content, buffers=None: said.append(content)
    return said


def test_a_control_does_what_its_line_of_python_says(cluster):
    view = cluster.watch()
    said = said_by(view)
    view._heard(view, {"what": "do", "do": "kill", "node": "master-2"}, [])
    until(lambda: said)
    assert said[0]["line"] == "cluster.kill('master-2')"
    assert not said[0]["error"]
    assert cluster.masters["master-2"].state == "down"


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    "content",
    [
        {"what": "do", "do": "kill", "node": "nobody"},
        {"what": "do", "do": "kill"},
        {"what": "do", "do": "__class__", "node": "master-1"},
        {"what": "do", "do": ["kill"]},
        {"what": "do", "do": "loss", "value": "much"},
        {"what": "do", "do": "loss", "value": 2},
        {"what": "do", "do": "partition", "side": ["master-1", "master-2", "master-3"]},
    ],
    ids=lambda content: f"{content.get('do')} {content.get('value', content.get('node'))}",
)
def test_what_makes_no_sense_is_refused_in_the_view(cluster, content):
    view = cluster.watch()
    said = said_by(view)
    view._heard(view, content, [])
    until(lambda: said)
    assert "view failed" not in said[0]["error"]
    assert said[0]["error"]
    assert cluster.masters["master-1"].state == "up"


def test_a_run_that_has_ended_can_be_asked_about_until_it_is_gone():
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(abs, -1)
        view = run.watch()
        run.wait()
        until(lambda: shown(view).get("frozen"))
    said = said_by(view)
    view._heard(view, {"what": "ask", "do": "explain", "task": 0}, [])
    until(lambda: said)
    assert said[0]["what"] == "answer", "nobody did anything"
    assert said[0]["text"].startswith("'abs' completed on worker-1")
    gone = weakref.ref(run)
    del run, cluster
    # The thread that has answered holds the run for another moment.
    until_collected(gone)
    view._heard(view, {"what": "ask", "do": "explain", "task": 0}, [])
    until(lambda: len(said) == 2)
    assert said[1]["error"] == "Closed: the run that this view shows is gone: no variable refers to it"


@pytest.mark.parametrize("content", [None, 7, [], "do", {}, {"what": None}])
def test_noise_from_a_browser_is_no_error(cluster, content):
    cluster.watch()._heard(None, content, [])


def test_closing_ends_the_feed_and_shows_the_last_of_it():
    cluster = af.Cluster(masters=3, workers=1)
    view = cluster.watch()
    until(lambda: view.snapshot)
    cluster.close()
    assert shown(view)["frozen"]
    assert shown(view)["closed"]
    until(lambda: not threads("agentflow-views"))


def test_closing_waits_for_the_last_picture_if_the_feed_is_drawing_it():
    is_drawing, may_finish = threading.Event(), threading.Event()

    class Slow(ClusterScene):
        def still(self):
            is_drawing.set()
            may_finish.wait(30)
            return super().still()

    cluster = af.Cluster(masters=1, workers=1)
    at_end(cluster, lambda: is_drawing.wait(30))  # so that the feed's thread notices the end first
    view = widget_of(Slow, cluster)
    closing = threading.Thread(target=cluster.close)
    closing.start()
    assert is_drawing.wait(30)
    closing.join(0.2)
    has_waited = closing.is_alive()
    may_finish.set()
    closing.join()
    assert has_waited
    assert "closed" in view.picture


def test_each_record_of_the_trace_is_looked_at_once():
    sim = af.Simulation(masters=3, seed=7)
    tail, whole = Tail(), Tail()
    for _ in range(20):
        sim.run_for(1)
        tail.look(sim.trace)
    whole.look(sim.trace)
    assert tail.reigns == whole.reigns
    assert [stand.outcome for stand in tail.candidacies] == [stand.outcome for stand in whole.candidacies]


def test_a_trace_that_went_back_is_read_anew():
    sim = af.Simulation(masters=3, seed=7)
    tail = Tail()
    sim.run_until(lambda s: s.leader)
    tail.look(sim.trace)
    assert tail.reigns
    sim.rewind(to=0.1)
    tail.look(sim.trace)
    assert not tail.reigns


def test_a_cut_is_shown_with_how_long_it_lasts_also_by_a_view_opened_later():
    sim = af.Simulation(masters=3, seed=7).run_for(5)
    scene, tail = ClusterScene(sim), Tail()
    sim.partition({"master-1"}, {"master-2", "master-3"})
    sim.run_for(2)
    tail.look(sim.trace)
    cuts = scene.snapshot(ClusterReading(sim, tail))["cuts"]
    assert [cut[:2] for cut in cuts] == [["master-1", "master-2"], ["master-1", "master-3"]]
    assert all(cut[2] == 2.0 for cut in cuts)


def test_a_cut_that_the_trace_has_not_told_yet_is_not_older_than_the_last_snapshot():
    sim = af.Simulation(masters=3, seed=7).run_for(5)
    scene, tail = ClusterScene(sim), Tail()
    tail.look(sim.trace)
    scene.snapshot(ClusterReading(sim, tail))
    sim.partition({"master-1"}, {"master-2", "master-3"})
    sim.run_for(2)
    assert [cut[2] for cut in scene.snapshot(ClusterReading(sim, tail))["cuts"]] == [2.0, 2.0]


def test_a_worker_that_was_removed_is_not_offered_to_be_restarted():
    sim = af.Simulation(masters=1, workers=2, seed=7).run_for(10)
    sim.remove_worker("worker-1")
    assert "worker-1" in sim.plane().workers
    assert [row[0] for row in ClusterScene(sim).snapshot(ClusterReading(sim, Tail()))["workers"]] == [
        "worker-2"
    ]


class Fragile(ClusterScene):
    """A view of a cluster that can be broken and mended."""

    wrong = None

    def snapshot(self, reading):
        if self.wrong is not None:
            raise self.wrong
        return super().snapshot(reading)


def tried_again(view):
    """Look once more: the browser's sign of life has the feed look soon."""
    feed = view._feed
    before = feed.ticks
    view._heard(view, {"what": "seen"}, [])
    until(lambda: feed.ticks >= before + 2)


@pytest.mark.logs_exception("cannot be drawn")
def test_a_view_that_cannot_be_drawn_says_so_and_follows_again_when_it_can(cluster, caplog):
    view = widget_of(Fragile, cluster)
    until(lambda: shown(view).get("leader"))
    view.scene.wrong = ValueError("no such state")
    until(lambda: view.failed)
    assert view.failed == "ValueError: no such state"
    before = view.snapshot
    tried_again(view)
    assert view.snapshot == before, "what is shown is the last that was known"
    view.scene.wrong = None
    until(lambda: not view.failed)
    until(lambda: view.snapshot != before)
    view.scene.wrong = ValueError("no such state")
    until(lambda: view.failed)
    told = [each for each in caplog.records if each.name == "agentflow"]
    assert [each.getMessage() for each in told] == ["a view of the cluster cannot be drawn"], "told once"
    assert told[0].exc_info[1].args == ("no such state",)


@pytest.mark.logs_exception("cannot be drawn")
def test_a_view_that_cannot_be_drawn_leaves_the_others_alone(cluster, caplog):
    broken, whole = widget_of(Fragile, cluster), cluster.watch()
    broken.scene.wrong = ValueError("no such state")
    until(lambda: broken.failed)
    cluster.kill("master-2")
    until(lambda: [each["state"] for each in shown(whole).get("masters", [])].count("up") == 2)
    assert not whole.failed
    assert broken.failed


@pytest.mark.logs_exception("cannot be drawn")
def test_a_trace_that_cannot_be_read_is_told_in_every_view(cluster, caplog):
    feed = feeds.feed_of(cluster)
    views = [cluster.watch(), cluster.watch("queue")]
    until(lambda: all(each.snapshot for each in views))
    tail, feed.tail = feed.tail, None
    until(lambda: all(each.failed.startswith("AttributeError: ") for each in views))
    feed.tail = tail
    until(lambda: not any(each.failed for each in views))
    assert len([each for each in caplog.records if each.name == "agentflow"]) == 1


@pytest.mark.logs_exception("cannot be drawn")
def test_a_view_that_cannot_be_drawn_does_not_keep_its_cluster_from_closing(caplog):
    cluster = af.Cluster(masters=1, workers=0)
    view = widget_of(Fragile, cluster)
    view.scene.wrong = ValueError("no such state")
    until(lambda: view.failed)
    cluster.close()
    until(lambda: not threads("agentflow-views"))


def test_a_dashboard_can_be_shown_again_when_a_part_of_it_is_gone():
    kept, gone = (af.Simulation(masters=3, seed=seed) for seed in (1, 2))
    board = af.dashboard(kept, gone)
    gone = weakref.ref(gone)
    until_collected(gone)
    shown, _ = board._repr_mimebundle_()
    assert shown["text/plain"].endswith("gone")
    assert "text/html" in shown


def test_the_retry_button_brings_a_finished_view_back_and_it_stays_live(cluster):
    answers = ["1", "one"]
    run = cluster.submit(lambda: int(answers.pop())).wait(60)
    view, feed = run.watch(), feeds.feed_of(cluster)
    until(lambda: shown(view).get("frozen") and not feed._views)
    assert shown(view)["failed"] == 1
    view._heard(view, {"what": "do", "do": "retry"}, [])
    until(lambda: shown(view).get("frozen") and shown(view)["counts"][3] == 1)
    assert shown(view)["causes"] == []


@pytest.mark.logs_exception("cannot be drawn")
def test_a_final_snapshot_that_failed_is_sent_at_the_next_heartbeat(cluster, monkeypatch, caplog):
    run = cluster.submit(abs, -1).wait(60)
    with monkeypatch.context() as patch:
        patch.setattr(RunScene, "snapshot", lambda scene, reading: 1 / 0)
        view = run.watch()
        until(lambda: view.failed and not view._feed._views)
    view._heard(view, {"what": "seen"}, [])
    until(lambda: shown(view).get("frozen") and not view.failed)


def test_a_finished_view_learns_that_its_run_is_gone_or_its_cluster_closed(cluster):
    kept, dropped = (cluster.submit(int, text).wait(60) for text in ("one", "two"))
    of_kept, of_dropped = kept.watch(), dropped.watch()
    until(
        lambda: shown(of_kept).get("frozen") and shown(of_dropped).get("frozen") and not of_kept._feed._views
    )
    dropped = weakref.ref(dropped)
    until_collected(dropped)
    of_dropped.catch_up()
    assert (of_kept.failed, of_dropped.failed) == ("", "no variable refers to the run")
    cluster.close()
    assert of_kept.failed == "the cluster is closed"
