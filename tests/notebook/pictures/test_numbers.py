"""Pictures do not cut numbers in two."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

import agentflow as af
from agentflow.notebook.pictures import masters, svg
from agentflow.observe.status import MasterStatus
from agentflow.observe.status.message_labels import brief

NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


@given(
    st.lists(st.integers(0, 10**9).map("{:,}".format) | st.sampled_from(["ms", "1.25", "n"])),
    st.integers(2, 60),
)
def test_a_text_that_is_cut_keeps_only_whole_numbers(words, room):
    text = " ".join(words)
    for cut in (svg.fit(text, room * 6, 10), brief(text, room)):
        kept = NUMBER.findall(cut)
        assert kept == NUMBER.findall(text)[: len(kept)]


@pytest.mark.parametrize("width", [360, 960])
def test_a_short_time_without_a_leader_is_written_in_full(read, width):
    sim = af.Simulation(masters=3, seed=1, config=af.RaftConfig.fast()).run_for(15)
    sim.kill(sim.leader)
    words = read(sim.run_for(15).plot.elections(width=width).svg()).words
    assert re.search(r"no leader for \d+ ms", words)


@pytest.mark.parametrize(("last", "earlier"), [(1_495, "+1,494"), (123_457, "+123k"), (999_999, "+1M")])
def test_the_count_of_earlier_entries_is_written_in_full(last, earlier):
    master = MasterStatus("master-1", "up", "leader", term=1, commit=last, last=last, tail=((last, 1),))
    drawn, _ = masters.logs([master], 580)
    assert f">{earlier}<" in drawn
    assert ">master-1<" in drawn
