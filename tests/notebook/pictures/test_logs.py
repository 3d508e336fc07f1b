"""The picture of the logs shows what each master holds, also one that is down."""

import pytest

import agentflow as af
from agentflow.notebook.pictures.logs import Cell, Log, logs_svg


def test_logs_show_terms_and_what_is_committed_also_of_a_master_that_is_down(read):
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.client("c").set("x", 1)
    sim.kill(first)
    sim.run_until(lambda s: s.leader)
    drawn = sim.plot.logs().svg()
    assert f"{first} is down; this log was read from its disk" in drawn
    assert "entry 2, term 1, committed: set x = 1" in drawn
    assert "entry 3, term 2, not known to be committed: a term begins" in drawn
    assert [word for word, *_ in read(drawn).texts if word.startswith("master-")] == list(sim.masters)


@pytest.mark.parametrize("width", [260, 960])
@pytest.mark.parametrize("entries", [0, 3, 3_000])
def test_logs_of_every_length_stay_inside(entries, width, read, hostile):
    cells = tuple(Cell(i, 1 + i // 4, i % 2 == 0, hostile) for i in range(1, entries + 1))
    seen = read(logs_svg([Log("master-1", cells), Log(hostile, cells[:2], False)], width))
    assert seen.outside() == []
    assert seen.width <= width


def test_the_heading_of_short_logs_is_whole(read):
    seen = read(logs_svg([Log("master-1", (Cell(1, 1, True),))], 960))
    assert "solid: committed · dashed: uncommitted" in [word for word, *_ in seen.texts]


def test_no_masters_have_no_logs(read):
    assert read(logs_svg([], 300)).outside() == []


def test_a_width_that_no_picture_has_is_refused_at_once():
    with pytest.raises(af.InvalidConfig, match="width must be 200 to 10000 pixels, not 0"):
        af.Simulation(masters=1, seed=1).plot.logs(0)
