"""Who is heard: nobody of another history, and no master whose disk has lost what it stored."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.control.identity import ClusterIdentity
from agentflow.core.nodes.standing import STARTS_KEPT, Standing, Standings, difference, lost_disk, next_starts

ETL = ClusterIdentity("etl", "etl", eras=((2, "a"),))
WEB = ClusterIdentity("web", "web", eras=((2, "b"),))
MIGRATED = ClusterIdentity("old", "", eras=((40, "c"),))
EMPTY = Standing()
RELEASED = Standing(None, 30, has_runs=True)
ROLLED_BACK = msgspec.structs.replace(ETL, eras=((2, "a"), (30, "z")))


def standings(own=None, **masters):
    found = Standings()
    if own is not None:
        found.stand(own)
    for name, standing in masters.items():
        found.hear(name, standing, is_master=True)
    return found


def causes(found):
    return {name: objection.cause for name, objection in found.refused.items()}


@pytest.mark.parametrize(
    ("one", "other", "said"),
    [
        (EMPTY, Standing(ETL, 9), ""),
        (Standing(ETL, 5), Standing(ETL, 9), ""),
        (RELEASED, Standing(MIGRATED, 41), ""),
        (Standing(ETL, 29), Standing(ROLLED_BACK, 31), ""),
        (Standing(ETL, 30), Standing(ROLLED_BACK, 31), "older copy"),
        (Standing(ETL, 9), Standing(WEB, 9), "history web"),
        (Standing(ETL, 9), Standing(ETL.next_incarnation("x"), 10), "incarnation 2"),
        (Standing(ETL.next_incarnation("x"), 10), Standing(ETL.next_incarnation("y"), 10), "2, y"),
        (RELEASED, Standing(ETL, 9), "older release"),
        (RELEASED, Standing(MIGRATED.next_incarnation("x"), 50), "older release"),
    ],
)
def test_histories_differ_by_id_incarnation_or_era(one, other, said):
    for text in (difference(one, other), difference(other, one)):
        assert said in text
        assert bool(text) == bool(said)


@given(st.lists(st.tuples(st.integers(0, 99), st.booleans()), max_size=25))
def test_two_logs_differ_exactly_if_neither_is_the_beginning_of_the_other(steps):
    # A log is the era of each of its entries. Only a copy that no one has extended may go on in its era.
    logs, extended = [("first",)], set()
    for number, (which, has_new_leader) in enumerate(steps):
        log = logs[which % len(logs)]
        logs.append((*log, f"era {number}" if has_new_leader or log in extended else log[-1]))
        extended.add(log)

    def standing_of(log):
        eras = tuple((log.index(era) + 1, era) for era in dict.fromkeys(log))
        return Standing(ClusterIdentity("etl", "etl", eras=eras), len(log))

    for log in logs:
        short, long = sorted([log, logs[-1]], key=len)
        assert bool(difference(standing_of(log), standing_of(logs[-1]))) == (long[: len(short)] != short)


def test_a_disk_must_remember_the_start_that_the_log_knows():
    copy = next_starts((), "one")
    starts = next_starts(copy, "two")
    newest = Standing(msgspec.structs.replace(ETL, disks={"m3": starts[-1]}), 50)

    def judged(starts, index=20):
        return lost_disk("m3", Standing(ETL, index, starts=starts), newest)

    assert judged(next_starts(starts, "three")) == ""
    assert "lost its disk" in judged(next_starts((), "new"), index=0)
    assert "older copy" in judged(next_starts(next_starts(copy, "again"), "and again"))
    assert judged(next_starts((), "joined again"), index=60) == ""
    assert lost_disk("m2", Standing(starts=copy), newest) == "", "a founder may start late"
    for number in range(STARTS_KEPT):
        starts = next_starts(starts, f"crash {number}")
    assert judged(starts) == ""


def test_empty_masters_remember_a_history_that_they_have_met():
    marks = {"m2": next_starts((), "two")[-1]}
    found = standings(EMPTY, m2=EMPTY, m3=Standing(msgspec.structs.replace(ETL, disks=marks), 50))
    found.lose("m3")
    found.stand(EMPTY)
    assert (found.newest.index, causes(found)) == (50, {"m2": "lost_disk"})


def test_founders_must_name_the_same_members():
    three = Standing(members=("m1", "m2", "m3"))
    assert causes(standings(three, m2=three, m3=Standing(members=("m1", "m3")))) == {"m3": "other_founders"}


def test_a_master_keeps_to_its_own_history_even_if_another_has_a_leader():
    assert causes(standings(Standing(ETL, 9), m2=Standing(WEB, 99, is_led=True))) == {"m2": "other_history"}


def test_a_starting_master_waits_for_all_members_until_they_are_overdue():
    def awaited(found, is_overdue, needs_all_founders=False):
        return found.awaited(["m2", "m3"], is_overdue=is_overdue, needs_all_founders=needs_all_founders)

    found = standings(EMPTY, m2=EMPTY)
    assert (awaited(found, False), awaited(found, True), awaited(found, True, True)) == (("m3",), (), ("m3",))
    found.hear("w1", Standing(ETL, 9), is_master=False)
    assert awaited(found, True) == ("m3",), "a worker knows that there is a history"
    assert awaited(standings(Standing(ETL, 9), m2=EMPTY), True, True) == ()
    assert awaited(standings(EMPTY, m2=Standing(ETL, 9, is_led=True)), False) == ()
    assert awaited(standings(EMPTY, m2=Standing(ETL, 9, was_led=True)), False) == ()


def test_a_new_worker_takes_the_history_that_has_a_leader():
    found = standings(m1=Standing(ETL, 99), m2=Standing(WEB, 9, is_led=True))
    assert (found.position.identity, causes(found), found.superseded(0.0)) == (
        WEB,
        {"m1": "other_history"},
        "",
    )


def test_a_worker_gives_its_history_up_only_if_that_stays_without_a_leader():
    found = standings(m1=Standing(ETL, 9, is_led=True), m2=Standing(WEB, 9, is_led=True))
    assert found.superseded(0.0) == found.superseded(100.0) == ""
    found.hear("m1", Standing(ETL, 9), is_master=True)
    assert found.superseded(101.0) == ""
    assert found.superseded(110.0) == "m2 belongs to history web, not to history etl"
