"""A history has an id and an incarnation, and never numbers two attempts alike."""

import random

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.control.commands import Batch, ClientOp, KeySet, encode
from agentflow.core.control.identity import DiskMark, DiskSeen, draw_era
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load, new_incarnation, replayed, save
from agentflow.core.raft.messages import Entry, HardState, Stored
from agentflow.storage import MemoryDisk


def era(index=2, age_secs=1.0, seed=0, is_store_empty=True):
    drawn = draw_era(age_secs, random.Random(seed), is_store_empty=is_store_empty)
    return msgspec.structs.replace(drawn, index=index)


def plane_after(*ops):
    plane = Plane()
    plane.apply(Batch(0.0, ops))
    return plane


def test_the_first_era_founds_the_history_and_later_ones_keep_its_id():
    first, second = era(), era(9, seed=1)
    identity = load(save(plane_after(first, second))).identity
    assert (identity.id, identity.folder) == (first.token, first.token)
    assert [identity.era_at(index) for index in (1, 2, 8, 9)] == [
        None,
        first.token,
        first.token,
        second.token,
    ]


def test_a_new_history_counts_from_one_only_if_no_values_are_stored():
    assert plane_after(era()).made[1] == 0
    assert plane_after(era(is_store_empty=False)).made[1] > 1_000_000


def test_a_history_of_an_older_release_keeps_its_values_where_they_are():
    plane = Plane()
    plane.tables.made = (3, 7, 0)
    plane.apply(Batch(0.0, (era(),)))
    assert plane.identity.folder == ""
    assert plane.made[1] > 7


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(1, 100_000), st.booleans()), max_size=10))
def test_attempt_numbers_do_not_repeat_whichever_copy_a_leader_starts_from(leaders):
    copies, used, age_secs = [save(plane_after(era()))], [], 1.0
    for seed, (copy, attempts, is_clock_set_back) in enumerate(leaders):
        plane = load(copies[copy % len(copies)])
        age_secs += 1.0
        plane.apply(Batch(0.0, (era(age_secs=-5.0 if is_clock_set_back else age_secs, seed=seed),)))
        first = plane.made[1]
        assert all(first + attempts <= low or high <= first for low, high in used)
        used.append((first, first + attempts))
        for done in (attempts // 2, attempts):
            plane.tables.made = (1, first + done, 0)
            copies.append(save(plane))


def test_a_new_incarnation_keeps_the_tables_and_the_id_and_forgets_the_disks():
    ops = (era(), DiskSeen("m2", DiskMark("d", 1, "t")), ClientOp("me", 1, 1, KeySet("k", 5)))
    stored = Stored(HardState(term=3, commit=1), entries=(Entry(1, 1), Entry(2, 1, encode(Batch(0.0, ops)))))
    disk = MemoryDisk()
    disk.save(new_incarnation(stored, ["m9", "m1"], "abc"))
    plane = replayed(disk.load())
    assert disk.load().snapshot.conf.voters == ("m1", "m9")
    assert (plane.keys, plane.identity.id, plane.identity.disks) == ({"k": 5}, era().token, {})
    assert str(plane.identity) == f"history {era().token} (incarnation 2, abc)"
