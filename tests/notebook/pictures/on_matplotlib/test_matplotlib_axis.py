"""Plots on an axis of matplotlib suit a light page and a dark one, and leave alone what somebody else drew."""

import pytest
from matplotlib.figure import Figure

import agentflow as af
from agentflow.notebook.pictures.theme import NEUTRAL_INK


@pytest.fixture(scope="module")
def sim():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    sim.kill(sim.leader)
    sim.run_until(lambda s: s.leader)
    return sim


def test_a_figure_of_ours_lets_the_page_shine_through(sim):
    figure = Figure()
    for ax in figure.subplots(2):
        sim.plot.elections(ax=ax)
    assert figure.patch.get_alpha() == 0
    assert {ax.title.get_color() for ax in figure.axes} == {NEUTRAL_INK}


@pytest.mark.parametrize("figure", [Figure(), Figure(facecolor="#222222")])
def test_a_figure_with_other_plots_or_a_chosen_background_stays_as_it_is(sim, figure):
    ax, *_ = figure.subplots(1 if figure.get_facecolor()[0] < 1 else 2, squeeze=False).flat
    sim.plot.elections(ax=ax)
    assert figure.patch.get_alpha() != 0
    assert ax.title.get_color() != NEUTRAL_INK


def test_a_killed_leader_and_the_time_without_one_are_marked(sim):
    ax = Figure().add_subplot()
    sim.plot.elections(ax=ax)
    assert [line.get_marker() for line in ax.lines] == ["x"]
    bars, vacancies = 2, 1
    assert len(ax.patches) == bars + vacancies
