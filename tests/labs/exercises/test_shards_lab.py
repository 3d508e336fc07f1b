"""Each schedule of the shards lab reaches the state that it is made for. `lab_mutation.py` grades all other mutants."""

import pytest
from lab_styles import POLL, SOURCES, source_of
from mutated.shards import SOLUTIONS
from source_mutants import class_of, edited

from agentflow.labs import exercises
from agentflow.labs.exercises.schedules import Counterexample

TESTS = {test.name: test for test in exercises.get("shards").tests}
WRONG = "not linearizable"
QUICK = {
    ("a call whose result is lost runs once", WRONG): [
        "the new owner's entry wins",
        "the old owner's entry wins",
        "a table is merged when it is received",
        "only the length of a result is kept",
    ],
    ("the old owner does not reply", WRONG): [
        "a leader answers a get without its log",
        "the old owner answers a get from its parcel",
        "a returning shard is taken from the parcel that it left in",
    ],
    ("groups join and leave", "no reply"): ["an empty shard is not sent"],
    ("the new owner may fail", "no reply"): [
        "a transfer is acknowledged once a later configuration is known"
    ],
    ("a group may miss configurations", WRONG): ["merged entries are not passed on"],
    ("the old owner deletes a shard", "still stores"): [
        "the next configuration ends the requests to delete",
        "a deletion is confirmed when it is proposed",
        "a server that has not packed a parcel yet confirms its deletion",
    ],
}
SLOW = {
    ("a call whose result is lost runs once", WRONG): ["the table of a returning shard is not merged"],
    ("the old owner does not reply", WRONG): [
        "the table is packed when the configuration is proposed",
        "a parcel of any configuration answers a fetch",
    ],
    ("messages may arrive late", WRONG): [
        "a table keeps the calls of the last hundred",
        "a table moves without its gets",
        "a shard whose values are empty moves without its table",
        "a put of the present value is not recorded",
        "an empty text is not put",
        "transfers are numbered modulo 16",
        "the new owner gives up after 500 ticks",
    ],
    ("groups may restart during a move", WRONG): ["the table of a parcel is not in the snapshot"],
    ("the old owner deletes a shard", "still stores"): ["the old owner is asked only once to delete"],
    ("a move does not stop other shards", WRONG): [
        "tables are merged when the last shard arrives",
        "a group that has left clears its table with its last parcel, also if it is back",
    ],
    ("a move does not stop other shards", "no reply"): [
        "shards are fetched one at a time, by rising number",
        "shards are fetched one at a time, by falling number",
    ],
}


def cases(caught, *marks):
    return [pytest.param(*key, title, marks=marks) for key, titles in caught.items() for title in titles]


def run(test, source):
    for seed in test.seeds:
        test.scenario(class_of(source, "Shards"), seed)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("test", "claim", "title"), cases(QUICK) + cases(SLOW, pytest.mark.slow))
def test_a_mistake_fails_with_the_harm_that_it_does(test, claim, title):
    solution = next(each for each in SOLUTIONS if title in each.mistakes)
    with pytest.raises(Counterexample, match=claim):
        run(TESTS[test], edited(solution.source, "Shards", *solution.mistakes[title]))


def test_one_duplicate_table_for_each_group_is_enough():
    run(TESTS["a call whose result is lost runs once"], source_of("shards_table"))


@pytest.mark.long
@pytest.mark.parametrize("period", [min(POLL), max(POLL)])
def test_a_solution_with_a_table_for_each_group_passes_every_scenario(period):
    for test in TESTS.values():
        run(test, source_of(SOURCES["shards_table"].replace("0.25", str(period))))


def test_a_controller_that_gives_a_group_no_shard_is_told_so():
    source = edited(source_of("shards_table"), "Shards", "< 2:", "< 7:")
    with pytest.raises(Counterexample, match="gives g2 no shard"):
        run(TESTS["messages may arrive late"], source)
