"""Masters that do not lead may leave what is committed unapplied, as long as nobody can tell."""

import pytest

from agentflow.core.control.snapshot import save
from agentflow.core.nodes.backlog import IDLE_SECS, Backlog
from agentflow.core.raft import Entry, EntryKind


@pytest.fixture
def masters(council):
    """A leader with a run, and two followers that know of the commit and have not applied it."""
    masters = council("m1", "m2", "m3", patience=1.0)
    masters.elect()
    masters.pass_time(2 * IDLE_SECS)
    masters.submit({"a": []})
    masters.pass_time(IDLE_SECS / 2)
    return masters


def followers(masters):
    return [each for each in masters.masters.values() if each.lead is None]


def behind(master):
    return master.raft.commit - master.raft.applied


def test_followers_apply_commands_when_no_more_come(masters):
    assert all(map(behind, followers(masters)))
    assert not behind(masters.masters[masters.leader])
    masters.pass_time(2 * IDLE_SECS)
    assert not any(map(behind, masters.masters.values()))
    assert len({save(each.plane) for each in masters.masters.values()}) == 1


def test_a_follower_catches_up_when_its_plane_is_to_be_read(masters):
    for each in followers(masters):
        assert not each.plane.runs
        each.catch_up()
        assert list(each.plane.runs) == ["run-1"]


def test_a_follower_that_leads_next_has_applied_everything(masters):
    old = masters.leader
    masters.cut.add(old)
    masters.pass_time(1.0)
    assert masters.leader not in (None, old)
    assert "run-1" in masters.masters[masters.leader].plane.runs


def test_entries_wait_no_longer_than_the_patience_though_more_come():
    backlog = Backlog(patience=1.0)
    for step in range(100):
        backlog.put((Entry(step + 1, 1),), now=step * IDLE_SECS / 2)
    assert backlog.due == 1.0
    assert [entry.index for entry in backlog.take(2)[0]] == [1, 2]


def test_a_change_of_the_members_does_not_wait():
    assert Backlog(1.0).may_wait((Entry(1, 1),))
    assert not Backlog(1.0).may_wait((Entry(1, 1), Entry(2, 1, kind=EntryKind.CONF_CHANGE)))
    assert not Backlog(0.0).may_wait((Entry(1, 1),))
