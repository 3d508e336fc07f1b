"""A log as its writes made it, also where the first of them were not seen."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.check.masters.raft_view import LogView, NodeView
from agentflow.core.raft.events import Started
from agentflow.core.raft.messages import Entry, HardState, Snapshot, Write

STEPS = st.lists(
    st.tuples(
        st.sampled_from(["append", "overwrite", "install", "compact"]), st.floats(0, 1), st.integers(1, 3)
    ),
    min_size=1,
    max_size=25,
)


def writes_of(steps):
    """Writes as a follower may make them: what it overwrites gets a new term, and snapshots are of its future."""
    log, term = LogView(), 1
    for what, share, count in steps:
        if what == "overwrite" and log.entries:
            term += 1
            first = log.base + 1 + int(share * (len(log.entries) - 1))
        else:
            first = log.last + 1
        if what in ("append", "overwrite"):
            write = Write(None, tuple(Entry(first + n, term) for n in range(count)), None)
        elif what == "install":
            # Sometimes of an entry that the log holds, sometimes far ahead, sometimes of one that it holds otherwise.
            index = log.base + 1 + int(share * (len(log.entries) + 3))
            known = log.term(index)
            write = Write(None, (), Snapshot(index, known if known is not None and count > 1 else term + 1))
            term += known is None or count == 1
        elif log.entries:
            write = Write(None, (), None, log.base + 1 + int(share * (len(log.entries) - 1)))
        else:
            continue
        log.write(write)
        yield write


@pytest.mark.slow
@given(STEPS, st.floats(0, 1), st.booleans())
@settings(max_examples=500)
def test_a_log_of_which_the_beginning_was_not_seen_holds_nothing_else_and_reaches_no_less_far(
    steps, place, told
):
    whole, seen = LogView(), LogView(vague=True, open=True)
    writes = list(writes_of(steps))
    cut = int(place * len(writes))
    for write in writes[:cut]:
        whole.write(write)
    if told:
        # What a master says that begins: where its log ends, and not what it holds.
        seen = LogView(whole.last, whole.term(whole.last), vague=whole.last > 0)
    for write in writes[cut:]:
        gone = whole.write(write)
        found = seen.write(write)
        assert [entry for entry in found if entry not in gone] == [], "what it lost, the disk lost"
        for index in range(max(whole.base, seen.base) + 1, seen.last + 1):
            assert seen.term(index) == whole.term(index)
        if seen.base_term is not None and seen.base >= whole.base:
            assert seen.base_term == whole.term(seen.base) or seen.base == 0
        assert seen.open or seen.last >= whole.last
        assert seen.vague or (seen.base, seen.entries) == (whole.base, whole.entries)
        assert seen.vague or not seen.open


@given(STEPS)
def test_a_log_that_is_seen_from_its_first_entry_is_not_vague(steps):
    whole, seen = LogView(), LogView(vague=True, open=True)
    first = Write(None, (Entry(1, 1),), None)
    for write in [first, *(each for each in writes_of([("append", 0, 1), *steps]))][1:]:
        whole.write(write)
        seen.write(write)
        assert (seen.base, seen.base_term, seen.entries) == (whole.base, whole.base_term, whole.entries)
        assert not seen.vague


@pytest.mark.parametrize(("last_index", "has_lost"), [(2, False), (1, True)])
def test_a_write_of_the_first_turn_after_a_restart_is_not_taken_for_lost_data(last_index, has_lost):
    node = NodeView("master-1")
    node.has_run = True
    node.confirm(Write(HardState(3, None, 1), (Entry(1, 3), Entry(2, 3)), None))
    node.restart()
    node.confirm(Write(HardState(4, None, 1), (Entry(3, 4),), None))
    node.match_disk(Started(voters=(), term=3, commit=1, applied=0, last_index=last_index, last_term=3))
    assert bool(node.lost) == has_lost
    assert (node.durable_hard.term, node.durable.last, node.log.last) == (4, 3, 3)


def test_a_write_of_the_first_turn_says_nothing_about_a_term_from_before_the_trace():
    node = NodeView("master-1", partial=True)
    node.has_run = True
    node.confirm(Write(None, (Entry(5, 3),), None))
    node.restart()
    node.confirm(Write(HardState(4, None, 1), (), None))
    node.match_disk(Started(voters=(), term=3, commit=1, applied=0, last_index=5, last_term=3))
    assert not node.lost
    assert (node.durable_hard.term, node.durable.last) == (4, 5)
