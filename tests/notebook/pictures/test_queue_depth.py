"""The chart of the queue shows the latest work, and the same in the panel, the picture and Matplotlib."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from matplotlib.figure import Figure

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.notebook.live.queue import queue_part
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import SAMPLES, Tail
from agentflow.notebook.pictures import panel
from agentflow.notebook.pictures.queue_chart import QueueChart, chart_of, layers_of
from agentflow.notebook.pictures.queue_depth import queue
from agentflow.observe.status import ClusterStatus, QueuePoint, RunSummary, published


def status_of(points, now, runs=()):
    return ClusterStatus("demo", now, queue=tuple(points), waiting=QueuePoint(now), runs=tuple(runs))


def burst(begin, end):
    return [QueuePoint(begin, medium=9), QueuePoint(end)]


def job(name, submitted, finished=None, tasks=2):
    return RunSummary(f"run-{submitted}", name, (0, 0, 0, tasks, 0, 0, 0, 0), submitted, finished)


def live_chart(sim, tail=None):
    tail = tail or Tail()
    tail.look(sim.trace)
    return queue_part(ClusterReading(sim, tail))


def texts(drawn):
    return re.findall(r"<text[^>]*>([^<]*)", drawn)


@pytest.fixture(scope="module")
def lesson():
    """A large job, a reader's pause, and a backlog that urgent work overtakes."""
    sim = af.Simulation(masters=1, workers=1, max_tasks=4, seed=1)
    runs = [sim.map(abs, range(90), duration=0.5).wait()]
    sim.run_for(43)
    runs.append(sim.map(str, range(40), duration=0.5, priority="low"))
    sim.run_for(2)
    runs.append(sim.map(hex, range(20), duration=0.5, priority="urgent"))
    runs[1].wait()
    return sim.run_for(20), runs


def test_the_latest_work_sets_the_width_the_height_and_the_legend(lesson):
    sim, _ = lesson
    chart = chart_of(published(backend_of(sim)))
    submitted = list(sim.frames.runs().submitted_s[1:])
    assert chart.submissions == pytest.approx(submitted)
    assert [label.text for label in chart.labels] == ["map str", "map hex"]
    assert chart.begin == pytest.approx(submitted[0])
    assert chart.end - chart.begin < 9
    assert 36 <= chart.peak <= 44
    assert [layer.text for layer in chart.layers] == ["low", "urgent"]


def test_the_panel_the_picture_and_matplotlib_have_one_window_scale_ticks_and_legend(lesson):
    sim, _ = lesson
    chart = chart_of(published(backend_of(sim)))
    ticks = [text for _, text in [*chart.depth_ticks, *chart.time_ticks]]
    words = [*ticks, "map str", "map hex", "low", "urgent"]
    assert min(len(chart.depth_ticks), len(chart.time_ticks)) >= 2

    live = live_chart(sim)
    assert [each[-1] for key in ("depths", "times", "labels", "layers") for each in live[key]] == words
    assert live["peak"] == chart.peak
    for picture in (sim.plot.queue(), sim.plot.panel()):
        assert "|".join(words) in "|".join(texts(picture.svg()))

    ax = sim.plot.queue(ax=Figure().add_subplot())
    ax.figure.draw_without_rendering()
    assert (ax.get_xlim(), ax.get_ylim()) == ((chart.begin, chart.end), (0, chart.peak))
    assert [*ax.get_yticks(), *ax.get_xticks()] == [at for at, _ in [*chart.depth_ticks, *chart.time_ticks]]
    assert [each.get_text() for each in [*ax.texts, *ax.get_legend().get_texts()]] == words[-4:]
    assert "earlier work" in chart.note
    assert chart.note in ax.get_xlabel()
    assert chart.note in texts(sim.plot.queue().svg())


def test_limits_that_are_set_afterwards_show_the_whole_depth_of_the_earlier_work(lesson):
    sim, _ = lesson
    ax = sim.plot.queue(ax=Figure().add_subplot())
    ax.set_xlim(0, sim.now)
    assert ax.get_ylim()[1] > 80


def test_an_axis_with_limits_of_its_own_shows_the_earlier_work(lesson):
    sim, _ = lesson
    limited = Figure().add_subplot(xlim=(0, sim.now))
    shared, _ = Figure().subplots(2, sharex=True)
    for ax in (limited, shared):
        sim.plot.queue(ax=ax)
        assert ax.get_xlim()[0] < 5
        assert ax.get_ylim()[1] > 80
        assert [each.get_text() for each in ax.get_legend().get_texts()] == ["low", "medium", "urgent"]


@pytest.mark.parametrize(
    ("gap", "runs", "begin"),
    [
        pytest.param(1, [], 0, id="a moment"),
        pytest.param(3, [], 13, id="a pause"),
        pytest.param(20, [job("stages", 0)], 0, id="within a run"),
        pytest.param(20, [job("a", 0, 21), job("b", 22)], 0, id="between runs that follow each other"),
        pytest.param(20, [job("a", 0, 11), job("b", 22)], 22, id="between runs"),
        pytest.param(60, [job("service", 0)], 70, id="long, within a run"),
    ],
)
def test_a_stretch_goes_on_while_the_cluster_works(gap, runs, begin):
    points = [*burst(0, 10), *burst(10 + gap, 20 + gap)]
    assert chart_of(status_of(points, 100, runs)).begin == begin


def test_runs_that_never_pause_are_shown_for_two_minutes():
    points = [point for second in range(1000) for point in burst(second, second + 0.5)]
    assert chart_of(status_of(points, 1000)).begin == 879


def test_a_panel_that_has_been_open_all_along_keeps_the_detail_of_the_latest_work():
    sim, tail = af.Simulation(masters=1, workers=1, seed=1), Tail()
    earlier = [QueuePoint(at / 10 - 500, medium=at % 7 + 1) for at in range(2 * SAMPLES)]
    live_chart(sim.run_for(5), tail)
    tail.queue(backend_of(sim), QueuePoint(sim.now), ())[:] = [*earlier, QueuePoint(-300)]
    run = sim.map(abs, range(20), duration=1)
    while not run.done:
        live_chart(sim.run_for(0.5), tail)
    tasks, kept = run.frames.tasks(), tail.queue(backend_of(sim), QueuePoint(sim.now), ())
    assert {16, 12, 8, 4, 0} <= {point.depth for point in kept}
    assert kept[0].time == tasks.ready_s.min()
    assert kept[-1].time == pytest.approx(tasks.started_s.max(), abs=0.1)


@pytest.mark.parametrize("samples", [1, 2000])
@pytest.mark.parametrize("now", [7.0, 7.1, 500.0])
def test_the_chart_of_a_cancelled_queue_shows_its_fall(samples, now):
    points = [*(QueuePoint(7 * i / samples, 9000 - i) for i in range(samples)), QueuePoint(7.0)]
    drawn, _ = queue(chart_of(status_of(points, now)), width=438, height=80)
    assert ">0 waiting" in drawn
    assert max(map(float, re.findall(r"H([\d.]+)V", drawn))) == pytest.approx(400 / 1.125, abs=3)


def test_the_queue_is_flat_while_it_is_empty():
    status = status_of([*burst(1, 2), *burst(8, 9)], 71, [job("stages", 1)])
    (path,) = re.findall(r"<path d='([^']+)' class='p2'", panel.queue_svg(status, 970))
    assert [float(x) for x in re.findall(r"[MH]([\d.]+)", path)] == [0, 100, 700, 800]


def test_nothing_waits_in_the_future():
    waiting = QueuePoint(5.25, medium=9)
    chart = chart_of(ClusterStatus("demo", 5.25, queue=(QueuePoint(5, medium=9),), waiting=waiting))
    assert (chart.end, chart.points[-1]) == (6, QueuePoint(5.25))


@given(st.lists(st.floats(0, 10), min_size=1, max_size=12))
def test_the_labels_of_submissions_cover_each_job_once_and_do_not_overlap(times):
    runs = [job(f"job{number}", time) for number, time in enumerate(sorted(times))]
    chart = chart_of(status_of(burst(0, 10), 10, runs))
    edges = [chart.begin, *(edge for label in chart.labels for edge in (label.begin, label.end)), chart.end]
    assert edges == sorted(edges)
    assert ", ".join(label.text for label in chart.labels) == ", ".join(run.name for run in runs)


def test_the_calls_of_a_loop_have_one_mark():
    calls = [job("fetch", at / 10, tasks=1) for at in range(90)]
    chart = chart_of(status_of(burst(0, 10), 10, calls))
    assert (chart.submissions, [label.text for label in chart.labels]) == ([0], ["fetch"])


def test_a_full_queue_does_not_hide_the_time_without_a_leader():
    sim = af.Simulation(masters=1, workers=1, seed=1)
    sim.map(abs, range(40), duration=1)
    sim.run_for(5).kill("master-1")
    sim.run_for(10).restart("master-1")
    live = live_chart(sim.run_for(5))
    ((left, right, text),) = live["vacancies"]
    assert re.fullmatch(r"no leader for 1\d(\.\d)? s", text)
    assert right - left > 40
    assert "no leader" in texts(sim.plot.queue().svg())


def test_without_a_quorum_the_depth_is_the_last_one_seen():
    sim = af.Simulation(masters=3, workers=1, seed=1)
    sim.map(abs, range(40), duration=9)
    sim.run_for(8).kill("master-1")
    sim.kill("master-2")
    assert live_chart(sim.run_for(5))["caption"] == "36 waiting when last seen"
    assert "36 waiting when last seen" in texts(sim.plot.queue().svg())
    assert "last seen" in sim.plot.queue(ax=Figure().add_subplot()).get_title()


def test_a_few_urgent_tasks_show_on_top_of_a_backlog():
    sim = af.Simulation(masters=1, workers=0, seed=1)
    sim.map(abs, range(2000), priority="low")
    sim.map(str, range(40), priority="urgent")
    chart = live_chart(sim.run_for(1))
    _, low, urgent = chart["steps"][-1]
    assert urgent / chart["peak"] > 0.05
    assert low + urgent == 2040
    assert [text for _, text in chart["layers"]] == ["low 2,000", "urgent 40"]


@given(st.tuples(*[st.integers(0, 3000)] * 4), st.integers(0, 10_000))
def test_thickened_layers_keep_their_total_and_none_appears_or_vanishes(depths, more):
    point, full = QueuePoint(0, *depths), QueuePoint(0, 1, 1, 1, 1)
    drawn = QueueChart("", peak=point.depth + more, layers=layers_of([full], full)).thicknesses(point)
    assert sum(drawn) == point.depth
    assert list(map(bool, drawn)) == list(map(bool, depths))
    assert drawn[depths.index(max(depths))] >= max(depths) / 2
