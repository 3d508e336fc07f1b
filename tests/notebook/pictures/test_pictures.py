"""Every picture of every kind of status can be read, and nothing sticks out of it."""

import itertools
import re
import time

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.notebook.pictures import panel, queue_chart, svg, theme
from agentflow.notebook.pictures.runs import run
from agentflow.observe.status import ClusterStatus, MasterStatus, QueuePoint, WorkerStatus
from agentflow.observe.status.milestones import Milestone
from agentflow.observe.tables.elections import Reign

CLUSTER_PICTURES = {
    "panel": panel.cluster_svg,
    "narrow": lambda status: panel.cluster_svg(status, 480),
    "elections": panel.elections_svg,
    "queue": panel.queue_svg,
    "workers": panel.workers_svg,
}
RUN_PICTURES = {
    "view": run.run_svg,
    "narrow": lambda status: run.run_svg(status, 480),
    "graph": run.graph_svg,
    "gantt": run.gantt_svg,
    "utilisation": run.utilisation_svg,
}
BYTES_AT_MOST = 1_500_000


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("picture", CLUSTER_PICTURES)
def test_every_picture_of_every_cluster_is_whole_and_nothing_sticks_out(
    clusters, cluster_kind, picture, read
):
    drawn = CLUSTER_PICTURES[picture](clusters[cluster_kind]())
    seen = read(drawn)
    assert seen.outside() == []
    assert "script" not in seen.tags
    assert len(drawn) < BYTES_AT_MOST


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("picture", RUN_PICTURES)
def test_every_picture_of_every_run_is_whole_and_nothing_sticks_out(runs, run_kind, picture, read):
    drawn = RUN_PICTURES[picture](runs[run_kind]())
    seen = read(drawn)
    assert seen.outside() == []
    assert "script" not in seen.tags
    assert len(drawn) < BYTES_AT_MOST


@pytest.mark.parametrize("width", [480, 960])
@pytest.mark.parametrize("count", range(1, 10))
def test_no_name_in_the_ring_of_masters_touches_a_disc(count, width):
    several = [
        MasterStatus(f"master-{i + 1}", "up", "follower", 1, commit=1, applied=1, last=1)
        for i in range(count)
    ]
    drawn = panel.cluster_svg(ClusterStatus("c", 1.0, masters=tuple(several)), width)
    discs = [
        tuple(map(float, at)) for at in re.findall(r"<circle cx='([\d.]+)' cy='([\d.]+)' r='([\d.]+)'", drawn)
    ]
    names = re.findall(
        r"<text x='([\d.]+)' y='([\d.]+)' [^>]*font-size='([\d.]+)'(?: text-anchor='(\w+)')?>(master-\d)<",
        drawn,
    )
    assert len(names) == count
    for at, base, size, anchor, name in names:
        wide = svg.measure(name, float(size))
        left = float(at) - {"middle": wide / 2, "end": wide}.get(anchor, 0.0)
        top, bottom = float(base) - 0.75 * float(size), float(base)
        for x, y, r in discs:
            dx = max(left - x, 0.0, x - left - wide)
            dy = max(top - y, 0.0, y - bottom)
            assert dx * dx + dy * dy >= r * r, f"{name} lies on the disc at {x}, {y}"


def test_equal_statuses_give_equal_pictures(new_cluster, new_run):
    assert panel.cluster_svg(new_cluster()) == panel.cluster_svg(new_cluster())
    assert run.run_svg(new_run()) == run.run_svg(new_run())


def test_ten_thousand_tasks_are_drawn_in_under_three_seconds(new_run):
    status = new_run(10_000)
    began = time.thread_time()
    drawn = run.run_svg(status)
    assert time.thread_time() - began < 3.0
    assert "10,000 of 10,000" in drawn


def test_thousands_of_failures_do_not_get_a_mark_each(new_run):
    assert run.gantt_svg(new_run(10_000, failed=range(1, 10_000, 2))).count("badline none") < 2000


def test_the_leader_is_filled_and_has_a_second_ring_and_the_crashed_is_crossed(new_cluster, read):
    status = new_cluster(terms=3)
    drawn = panel.cluster_svg(status)
    leader = drawn[drawn.index("<title>master-1: leader") : drawn.index("<title>master-2")]
    assert leader.count("class='t2'") == 1
    assert leader.count("class='a2'") == 1
    crashed = drawn[drawn.index("<title>master-2: crashed") : drawn.index("<title>master-3")]
    assert "class='down none'" in crashed
    assert "crashed" in read(drawn).words


def test_the_quorum_counts_masters_that_reach_one_another_and_names_the_others(read):
    three = tuple(MasterStatus(f"master-{i}", "up", "follower", 1) for i in (1, 2, 3))
    cuts = (("master-1", "master-3"), ("master-2", "master-3"))
    words = read(
        panel.cluster_svg(ClusterStatus("demo", 1.0, masters=three, cuts=cuts, leader="master-1"))
    ).words
    assert "quorum 2 of 3 masters , master-3 cut off" in words


@pytest.mark.parametrize("title", ["demo", "etl of the nightly prices"])
def test_the_head_of_a_panel_on_a_phone_does_not_run_into_itself(new_cluster, read, overlapping, title):
    seen = read(panel.cluster_svg(new_cluster(title=title, now=5.0), 360))
    assert overlapping([each for each in seen.texts if each[3] < 32]) == []


def test_one_worker_that_is_down_is_named_among_sixty(read):
    many = tuple(WorkerStatus(f"worker-{i}", status="DOWN" if i == 17 else "ACTIVE") for i in range(60))
    words = read(panel.workers_svg(ClusterStatus("demo", 1.0, workers=many))).words
    assert "59 of 60 up" in words
    assert "worker-17 down" in words


def test_workers_show_their_cpu_and_memory_and_shared_memory_is_counted_once(read):
    def words(count, **usage):
        found = tuple(
            WorkerStatus(f"w{i}", cpu_percent=50, memory_bytes=10**8, **usage) for i in range(count)
        )
        return read(panel.workers_svg(ClusterStatus("demo", 1.0, workers=found))).words

    assert "w0 idle CPU 50 %, 100 MB" in words(2)
    assert "CPU 1,500 %, 3.0 GB" in words(30)
    assert "CPU 1,500 % memory of this process: 100 MB" in words(30, shares_memory=True)


def test_the_saved_panel_has_the_work_on_the_left_and_raft_on_the_right_with_the_log_folded(
    new_cluster, read
):
    drawn = panel.cluster_svg(new_cluster())
    work, raft = drawn.split("translate(480 0)")
    titles = re.compile(">([A-Z]+)<")
    assert titles.findall(work) == ["RUNS", "QUEUE", "WORKERS"]
    assert titles.findall(raft) == ["MASTERS", "ELECTIONS", "LOG"]
    assert re.search(r"term \d master-1 leader", read(drawn).words)
    assert "<title>entry " not in drawn
    assert "<title>entry " in panel.cluster_svg(new_cluster(), opens_log=True)


def test_the_eight_terms_of_figure_7_have_a_colour_each():
    assert len({theme.TERMS[theme.term_class(term)] for term in range(1, 9)}) == 8


def test_a_candidate_is_dashed_and_wears_its_votes(new_cluster):
    drawn = panel.cluster_svg(new_cluster(terms=3))
    candidate = drawn[drawn.index("<title>master-3: candidate") :]
    candidate = candidate[: candidate.index("</g>")]
    assert "a3 dash" in candidate
    assert candidate.count("r='3'") == 1


def test_the_number_of_a_term_is_always_written(new_cluster, read):
    words = read(panel.cluster_svg(new_cluster(terms=4), opens_log=True)).words.split()
    for term in ("1", "2", "3", "4"):
        assert term in words


def test_the_time_without_a_leader_is_written_with_its_unit(new_cluster, read):
    status = new_cluster(reigns=(Reign(1, "master-1", 0.1, 1.0), Reign(2, "master-2", 1.214)), now=5.0)
    assert "214 ms" in read(panel.cluster_svg(status)).words


def test_a_cluster_that_has_no_leader_now_says_for_how_long(new_cluster, read):
    status = new_cluster(reigns=(Reign(1, "master-1", 0.1, 1.0),), now=3.5, leader=None)
    assert "2.5 s" in read(panel.cluster_svg(status)).words


@given(
    st.lists(st.tuples(st.integers(0, 50), st.integers(0, 9)), min_size=1, max_size=60), st.integers(1, 40)
)
def test_a_thinned_queue_shows_the_deepest_moment_of_each_stretch(samples, most):
    points = [QueuePoint(float(time), depth) for time, depth in sorted(samples)]
    begin, now = points[0].time, 51.0
    kept = queue_chart.thinned(points, now, most)
    if len(points) <= most:
        assert kept == points
        return
    stretch = (now - begin) / most
    for number in range(most):
        start = begin + number * stretch
        shown = [point.depth for point in kept if point.time <= start + stretch / 2][-1]
        held = [point.depth for point in points if point.time <= start][-1]
        inside = [point.depth for point in points if start < point.time < start + stretch]
        assert shown == max([held, *inside]) or abs(start - round(start)) < 1e-9


def test_state_is_never_told_by_colour_alone(new_run, read):
    seen = read(run.run_svg(new_run(20, failed=(3, 5))))
    for mark in ("✓", "✗", "⊘"):
        assert mark in seen.words
    assert "strike" in run.run_svg(new_run(20, failed=(3, 5)))


def test_a_failed_run_says_what_failed(new_run, read):
    words = read(run.run_svg(new_run(20, failed=(3, 5, 7, 8, 9, 10, 11)))).words
    assert "clean[2]" in words
    assert "ValueError: no clean[2]" in words
    assert "7 tasks: ValueError" in words
    assert "and 4 more" in words


def test_a_run_that_ended_with_its_cluster_is_not_called_done(new_run, read):
    whole = new_run(20)
    assert "done in" in read(run.run_svg(whole)).words
    for left in (bytes(len(whole.ids)), whole.states[:-1] + bytes([1])):
        words = read(run.run_svg(msgspec.structs.replace(whole, states=left))).words
        assert "ended after" in words
        assert "done in" not in words


def test_retries_are_marked_in_the_gantt_and_counted_at_the_box(new_run, read):
    status = new_run(6, failed=(3,))
    assert "1 retry" in read(run.gantt_svg(status)).words
    assert "2 attempts" in run.graph_svg(status)


def test_the_attempts_show_the_time_without_a_leader_and_who_was_killed(new_run, read):
    happened = (
        Milestone(0.6, "crash", "was killed", "master-1"),
        Milestone(0.6, "leaderless", "no leader", ended=0.7),
        Milestone(0.7, "crash", "was killed", "worker-2"),
    )
    drawn = run.gantt_svg(msgspec.structs.replace(new_run(300), milestones=happened))
    seen = read(drawn)
    assert seen.outside() == []
    assert "no leader for 100 ms" in seen.words
    assert "master-1 was killed" in seen.words
    assert drawn.count("class='zone'") == 1
    assert "<title>worker-2 was killed" in drawn
    assert "worker-2 was killed" not in seen.words, "its mark stands in its row"


def test_every_curve_over_time_marks_the_time_without_a_leader(new_run, new_cluster):
    gap = (Milestone(0.6, "leaderless", "no leader", ended=0.7),)
    assert "<title>no leader</title>" in run.utilisation_svg(
        msgspec.structs.replace(new_run(30), milestones=gap)
    )
    reigns = (Reign(1, "master-1", 0.1, 1.0), Reign(2, "master-2", 1.5))
    status = new_cluster(reigns=reigns, now=9.9, waiting=QueuePoint(9.9))
    assert "no leader for 500 ms" in panel.queue_svg(status)


def test_hostile_names_are_shown_as_text(clusters, runs, hostile):
    for drawn in (panel.cluster_svg(clusters["hostile"]()), run.run_svg(runs["hostile"]())):
        assert "<script" not in drawn
        assert "&lt;script&gt;" in drawn
        assert "\x00" not in drawn
        assert "\u202e" not in drawn


def test_one_master_one_worker_and_one_task_have_cards(new_cluster, new_run, read):
    status = new_cluster()
    for master in (*status.masters, MasterStatus("x" * 200, "paused", term=10**9)):
        assert read(panel.master_svg(master)).outside() == []
    for worker in (*status.workers, WorkerStatus("y" * 200, "g" * 200, "OFFLINE", reason="silent " * 50)):
        assert read(panel.worker_svg(worker)).outside() == []
    failing = new_run(10, failed=(3,))
    seen = read(run.task_svg(failing, 3))
    assert seen.outside() == []
    assert "attempt 2 on worker-3: lost" in seen.words


# --- colours and text ----------------------------------------------------------------------------------------


def _linear(colour):
    channels = [int(colour[i : i + 2], 16) / 255 for i in (1, 3, 5)]
    return [c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in channels]


def _luminance(rgb):
    return 0.2126 * rgb[0] + 0.7152 * rgb[1] + 0.0722 * rgb[2]


def _lab(rgb):
    x, y, z = (
        0.4124 * rgb[0] + 0.3576 * rgb[1] + 0.1805 * rgb[2],
        _luminance(rgb),
        0.0193 * rgb[0] + 0.1192 * rgb[1] + 0.9505 * rgb[2],
    )
    fx, fy, fz = (max(t, 0) ** (1 / 3) for t in (x / 0.9505, y, z / 1.089))
    return 116 * fy - 16, 500 * (fx - fy), 200 * (fy - fz)


# Machado, Oliveira, Fernandes 2009, severity 1.0.
SIGHT = {
    "usual": ((1, 0, 0), (0, 1, 0), (0, 0, 1)),
    "protanopia": ((0.152, 1.053, -0.205), (0.115, 0.786, 0.099), (-0.004, -0.048, 1.052)),
    "deuteranopia": ((0.367, 0.861, -0.228), (0.280, 0.673, 0.047), (-0.012, 0.043, 0.969)),
    "tritanopia": ((1.256, -0.077, -0.179), (-0.078, 0.931, 0.148), (0.005, 0.691, 0.304)),
}


PALETTES = {
    "terms": [fill for fill, _ in theme.TERMS],
    "functions": [*theme.FUNCTIONS, theme.colour("s-failed")],
}


@pytest.mark.parametrize("palette", PALETTES)
@pytest.mark.parametrize("sight", SIGHT)
def test_the_colours_of_terms_and_of_functions_stay_apart_for_every_kind_of_sight(sight, palette):
    seen = [
        _lab([sum(k * c for k, c in zip(row, _linear(fill), strict=True)) for row in SIGHT[sight]])
        for fill in PALETTES[palette]
    ]
    for a, b in itertools.combinations(seen, 2):
        assert sum((p - q) ** 2 for p, q in zip(a, b, strict=True)) ** 0.5 > 12


def _contrast(a, b):
    high, low = sorted((_luminance(_linear(a)), _luminance(_linear(b))), reverse=True)
    return (high + 0.05) / (low + 0.05)


def test_text_on_the_colours_of_terms_and_functions_can_be_read():
    for fill, ink in (*theme.TERMS, *((fill, theme.FUNCTION_INK) for fill in theme.FUNCTIONS)):
        assert _contrast(fill, ink) >= 4.5


@pytest.mark.parametrize("dark", [False, True])
def test_the_outlines_of_terms_can_be_seen_on_their_card(new_cluster, dark):
    drawn = panel.cluster_svg(new_cluster(masters=5, terms=5), theme="dark" if dark else "light")
    strokes = dict(re.findall(r"\.(\w\d)\{stroke:(#\w{6})", drawn))
    outlines = {name for name in re.findall(r"<circle[^>]* class='(\w+)", drawn) if name in strokes}
    assert outlines
    for name in outlines:
        assert _contrast(strokes[name], theme.colour("bg", dark=dark)) >= 3


@pytest.mark.parametrize("at", [1, 2])
def test_text_can_be_read_on_its_card_in_both_themes(at):
    back = theme._COLOURS["bg"][at]
    for name in ("t", "m", "good", "bad", "warn"):
        assert _contrast(theme._COLOURS[name][at], back) >= 4.5
    for state in theme.STATES:
        assert _contrast(theme._COLOURS["t"][at], theme._COLOURS[f"n-{state.lower()}"][at]) >= 4.5


def test_a_theme_can_be_chosen_and_auto_follows_the_viewer():
    assert "prefers-color-scheme:dark" in theme.style()
    assert "prefers-color-scheme" not in theme.style("light")
    assert theme._COLOURS["bg"][2] in theme.style("dark")


def test_text_is_cut_to_its_room():
    for said in ("", "a", "W" * 1000, "一" * 50, "a b " * 99):
        assert svg.measure(svg.fit(said, 60, 12), 12) <= 60


def test_ticks_are_round_and_within():
    for start, end in ((0, 1e-5), (0, 0.3), (3.2, 4.7), (0, 1e6)):
        found = svg.ticks(start, end)
        assert 1 <= len(found) <= 12
        assert all(start - 1e-9 <= at <= end + 1e-9 for at, _ in found)
