"""Code whose result depends on the hash seed gets no proof, and other uses of sets keep theirs."""

import collections
import dataclasses
import itertools

import pytest

import agentflow as af

NAMES = frozenset("xy")


@dataclasses.dataclass(frozen=True)
class Ballot:
    name: str


def explored(choose):
    class Base:
        def on_start(self, ctx):
            self.all, self.stable = set("xyz"), {"all": set("xyz")}

    class Voter(Base):
        def on_start(self, ctx):
            super().on_start(ctx)

        def on_local(self, votes, ctx):
            self.__choice = choose(self, votes)

    return af.explore({"a": Voter}, [("a", ["x", "y", "z"])])


def unpacked(node, votes):
    first, *_ = set(votes)
    return first


RULES = {"first": unpacked}


def grouped(node, votes):
    groups = collections.defaultdict(set)
    for vote in set(votes):
        groups[len(vote)].add(vote)
    return groups, lambda: votes


@pytest.mark.parametrize(
    "choose",
    [
        lambda node, votes: max(set(votes), key=votes.count),
        lambda node, votes: (node.all - {"x"}).pop(),
        lambda node, votes: {each.upper() for each in votes}.pop(),
        lambda node, votes: list({*votes})[1],
        lambda node, votes: [*(dict.fromkeys(votes).keys() - {"x"})],
        lambda node, votes: "".join(NAMES),
        lambda node, votes: next(each for each in node.stable["all"]),
        lambda node, votes: list(itertools.islice(set(votes), 1)),
        lambda node, votes: f"{set(votes)}",
        unpacked,
        lambda node, votes: RULES["first"](node, votes),
    ],
)
def test_a_result_that_depends_on_the_order_of_a_set_is_not_proved(choose):
    found = explored(choose)
    assert not found.is_complete
    assert "depends on the order of a set" in found.explanation


@pytest.mark.parametrize(
    "choose", [lambda node, votes: hash(votes[0]) % 2, lambda node, votes: min(votes, key=hash)]
)
def test_the_hash_of_a_string_prevents_a_proof(choose):
    assert "calls hash" in explored(choose).explanation


@pytest.mark.parametrize(
    "choose",
    [
        lambda node, votes: max(sorted(set(votes)), key=votes.count),
        lambda node, votes: sum(len(each) for each in set(votes)),
        lambda node, votes: {Ballot(each) for each in NAMES},
        lambda node, votes: hash((1, len(votes))) % 2,
        lambda node, votes: {votes[0]}.pop(),
        lambda node, votes: node.stable.update(all=node.all - {min(node.all)}),
        grouped,
    ],
)
def test_sets_and_hashes_that_are_alike_in_every_process_leave_a_proof(choose):
    code = choose.__code__
    found = explored(choose)
    assert found.is_complete, str(found)
    assert choose.__code__ is code


@pytest.mark.parametrize(("choose", "is_proved"), [(sorted, True), (list, False)])
def test_a_set_that_a_callback_keeps_across_an_await_is_reordered(choose, is_proved):
    class Sleeper:
        async def on_local(self, votes, ctx):
            seen = set(votes)
            await ctx.sleep(1)
            self.choice = choose(seen)

    found = af.explore({"a": Sleeper}, [("a", "xy")])
    assert (found.is_complete, found.never_ran) == (is_proved, ())


def test_code_without_source_is_proved_only_if_no_order_can_matter():
    assert "no source" in explored(eval("lambda node, v: max(set(v), key=v.count)")).explanation
    assert (
        "order of a set"
        in explored(eval("lambda node, v: (node.all - node.all | node.all).pop()")).explanation
    )
    assert explored(eval("lambda node, v: len(set(v))")).is_complete
