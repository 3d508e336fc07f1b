"""The log's line is true of the whole logs, although it sees only their ends."""

import random
import re

import pytest

from agentflow.observe.status import MasterStatus
from agentflow.observe.status.log_agreement import describe_logs


def status(name, terms, commit=0, shown=3, state="up"):
    tail = tuple(enumerate(terms, 1))[max(0, len(terms) - shown) :]
    return MasterStatus(name, state, term=9, commit=commit, last=len(terms), tail=tail)


def generated_logs(rng):
    """Return two logs that leaders could have written, and how many entries both know to be committed at most."""
    leaders = [[]]
    for term in range(1, rng.randint(2, 4)):
        inherited = rng.choice(leaders)[: rng.randint(0, 12)]
        leaders.append(inherited + [term] * rng.randint(1, 6))
    one, other = (rng.choice(leaders[1:])[: rng.randint(0, 20)] for _ in range(2))
    return {"a": one, "b": other}, sum(map(int.__eq__, one, other))


def test_the_line_agrees_with_a_comparison_of_whole_logs():
    rng = random.Random(1)
    seen = set()
    for _ in range(3000):
        logs, common = generated_logs(rng)
        masters = []
        for name, log in logs.items():
            commit = rng.choice([common, rng.randint(0, common)])
            # A snapshot replaces only committed entries.
            masters.append(status(name, log, commit, shown=rng.randint(commit < len(log), 4)))
        line = describe_logs(masters)
        claim = re.search("agree|lacks at least|lacks|differs|may differ", line)[0]
        seen.add(claim)
        mine, other = (logs["b"], logs["a"]) if line.startswith("b") else (logs["a"], logs["b"])
        if claim == "agree":
            assert mine == other
        elif claim == "differs":
            assert mine != other
        elif claim.startswith("lacks"):
            assert int(line.split()[-2]) == len(other) - len(mine) > 0
            assert claim == "lacks at least" or other[: len(mine)] == mine
    assert len(seen) == 5


@pytest.mark.parametrize(
    ("others", "line"),
    [
        ([], "a has 3 entries"),
        ([status("b", [1, 1, 2])], "all 2 masters agree on 3 entries"),
        ([status("b", [1, 1, 2]), MasterStatus("c", "down")], "2 masters agree; c is down"),
        ([MasterStatus(name, "down") for name in "bc"], "a has 3 entries; 2 masters are not up"),
        ([status("b", [1, 1], state="paused")], "b lacks 1 entry"),
        ([status("b", [1, 1, 1, 1])], "b differs from a"),
        ([status(name, []) for name in "bcde"], "b lacks 3 entries; c lacks 3 entries, and 2 more"),
    ],
)
def test_the_line_says_who_lacks_how_much(others, line):
    assert describe_logs([status("a", [1, 1, 2]), *others]) == line


def test_nothing_is_claimed_of_masters_that_are_down():
    assert describe_logs([MasterStatus("a", "down")]) == "unknown while no master is up"
