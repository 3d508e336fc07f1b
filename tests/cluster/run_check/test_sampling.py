"""The sample of a check is as large as asked, and covers every group that it can."""

from hypothesis import given
from hypothesis import strategies as st

from agentflow.cluster.run_check.sampling import choose_sample

SIZES = st.lists(st.integers(1, 60), max_size=12)


@given(SIZES, st.integers(1, 200))
def test_the_shares_are_those_of_dealing_one_call_to_each_group_in_turn(sizes, limit):
    turns = [at for turn in range(60) for at, size in enumerate(sizes) if turn < size]
    chosen = choose_sample(sizes, limit)
    assert [len(set(each)) for each in chosen] == [turns[:limit].count(at) for at in range(len(sizes))]
    assert all(0 <= at < size for each, size in zip(chosen, sizes, strict=True) for at in each)
    assert chosen == choose_sample(sizes, limit)


@given(SIZES)
def test_without_a_limit_every_call_is_chosen(sizes):
    assert choose_sample(sizes, None) == [list(range(size)) for size in sizes]


def test_the_sample_is_spread_over_a_group_and_follows_no_period():
    (chosen,) = choose_sample([1000], 20)
    assert {at // 250 for at in chosen} == {0, 1, 2, 3}
    assert {at % 5 for at in chosen} == set(range(5))
