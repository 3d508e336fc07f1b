"""Random walks take turns with a long exhaustive search."""

import math
import sys

import pytest

import agentflow as af
from agentflow.model_checker import explorer
from agentflow.model_checker.path import follow


class Rally:
    """Has too many states to search up to a long rally, which every walk reaches."""

    heard = ()

    def on_start(self, ctx):
        ctx.broadcast("ball")

    def on_message(self, msg, source, ctx):
        self.heard += (source,)
        ctx.reply(msg)


def is_long(state):
    return any(len(node.heard) > 20 for node in state.values())


def is_long_by_the_clock(state):
    return is_long(state) and state.now >= 0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("fifo", "never"), [(False, is_long), (True, is_long), (True, is_long_by_the_clock)])
def test_a_walk_finds_a_violation_before_the_exhaustive_search_ends(monkeypatch, fifo, never):
    monkeypatch.setattr(explorer, "ROUNDS", ((0, 0, 0.1, 1, 0.3), (0, 0, 0.5, sys.maxsize, 0.9)))
    monkeypatch.setattr(explorer, "WALKS_TO_COMPARE", 1)
    monkeypatch.setattr(explorer, "SHORTENING_STATES", 1)
    monkeypatch.setattr(explorer, "shortened", follow)
    found = af.explore(dict.fromkeys("abc", Rally), never=never, fifo=fifo, seconds=math.inf, states=10_000)
    assert not found
    assert found.states < 100
