"""The parser of task ids finds the parts that the builders were given, whatever names users choose."""

import random

import pytest

from agentflow.core import task_ids
from agentflow.core.task_ids import ParsedId

PIECES = ["f", "é", "[", "]", "[3]", "/", "/items", "/all", ".", "-", "#", " ", "\n", "0", "12", "٣", "²"]


def names(seed):
    rng = random.Random(seed)
    return ["".join(rng.choices(PIECES, k=rng.randrange(6))) for _ in range(300)]


def test_the_builders_write_the_stored_format():
    assert task_ids.item_id("clean", 7) == "clean[7]"
    assert task_ids.part_id("load", "'rows'") == "load['rows']"
    assert [task_ids.counted_id("load", count) for count in (1, 2)] == ["load", "load-2"]
    assert task_ids.expander_id("clean") == "clean/items"
    assert task_ids.joiner_id("clean") == "clean/all"
    assert task_ids.child_id("plan", "load") == "plan/load"
    assert task_ids.retried_id("plan", 2) == "plan#2"
    assert task_ids.source_id("run-1", "load") == "run-1/load"


@pytest.mark.parametrize("count", [0, 1, 99, 100, 101, 200, 10_001])
def test_items_are_numbered_from_zero(count):
    assert task_ids.numbered_ids("f", count) == tuple(f"f[{at}]" for at in range(count))


@pytest.mark.parametrize("seed", range(3))
def test_an_item_has_its_stem_and_index(seed):
    rng = random.Random(seed)
    for stem in names(seed):
        index = rng.randrange(10 ** rng.randrange(12))
        item = ParsedId(task_ids.item_id(stem, index))
        assert (item.stem, item.index, task_ids.item_position(item.id)) == (stem, index, index)
        assert (item.is_expander, item.is_joiner) == (False, False)
        assert item.without_expander == item.without_joiner == item.id
        assert item.ends_with_bracket
        assert (item.is_item_of(stem), item.is_item_of(stem + "f")) == (True, False)
        assert (item.is_item_at(index), item.is_item_at(index + 1)) == (True, False)


@pytest.mark.parametrize("seed", range(3))
def test_an_expander_and_a_joiner_have_their_map(seed):
    for stem in names(seed):
        expander, joiner = ParsedId(task_ids.expander_id(stem)), ParsedId(task_ids.joiner_id(stem))
        assert (expander.is_expander, expander.is_joiner, expander.index) == (True, False, None)
        assert (joiner.is_expander, joiner.is_joiner, joiner.index) == (False, True, None)
        assert (expander.without_expander, expander.without_joiner) == (stem, expander.id)
        assert (joiner.without_expander, joiner.without_joiner) == (joiner.id, stem)


@pytest.mark.parametrize("seed", range(3))
def test_a_child_of_an_item_has_its_own_name_and_the_stem_of_the_item(seed):
    for stem in names(seed):
        child = ParsedId(task_ids.child_id(task_ids.item_id(stem, 7), "load"))
        assert (child.name, child.stem, child.index) == ("load", stem, None)
        assert (child.is_in_map(stem), child.is_item_of(stem), child.ends_with_bracket) == (
            True,
            False,
            False,
        )


@pytest.mark.parametrize("seed", range(3))
def test_a_source_has_its_run_and_task(seed):
    for task in names(seed):
        assert ParsedId(task_ids.source_id("run-12", task)).source == ("run-12", task)


@pytest.mark.parametrize("seed", range(3))
def test_items_and_children_are_within_a_task_and_its_namesakes_are_not(seed):
    for task in names(seed):
        within = [task, task_ids.item_id(task, 0), task_ids.expander_id(task), task_ids.child_id(task, "f")]
        assert all(ParsedId(each).is_within(task) for each in within)
        namesake = ParsedId(task_ids.counted_id(task, 2))
        assert (namesake.is_within(task), namesake.is_in_map(task)) == (False, False)


def test_a_name_with_its_parent_leaves_out_earlier_ancestors():
    found = [ParsedId(task).name_with_parent for task in ("load", "plan/load", "year/plan/load")]
    assert found == ["load", "plan/load", "plan/load"]


@pytest.mark.parametrize("task", ["f[00]", "f[٠]", "f[10]"])
def test_an_index_that_only_resembles_zero_is_not_that_of_a_first_item(task):
    assert not ParsedId(task).is_item_at(0)


@pytest.mark.parametrize(
    ("task", "stem", "index"),
    [
        ("load", None, None),
        ("12]", None, None),
        ("[3]", "", 3),
        ("f[", "f", None),
        ("f[]", "f", None),
        ("f[12", "f", None),
        ("f[-1]", "f", None),
        ("f[1]-2", "f", None),
        ("f[1]\n", "f", None),
        ("f['a']", "f", None),
        ("f[²]", "f", None),
        ("f[٣]", "f", 3),
        ("f[07]", "f", 7),
        ("f[1][2]", "f[1]", 2),
        pytest.param(f"f[{'9' * 5000}]", "f", None, id="too long for int"),
    ],
)
def test_only_a_number_in_final_brackets_is_an_index(task, stem, index):
    assert (ParsedId(task).stem, ParsedId(task).index) == (stem, index)


@pytest.mark.parametrize(("task", "stem"), [("12", "12"), ("12]", ""), ("f[12", "f"), ("f[a]", "f")])
def test_a_number_outside_brackets_or_a_key_inside_them_makes_no_item(task, stem):
    assert not ParsedId(task).is_item_of(stem)
