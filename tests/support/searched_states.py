"""The states that the exhaustive search of `explore` visits, to compare with those of a simulation."""

import pytest

import agentflow as af
from agentflow.model_checker import explorer


def searched_states(nodes, tells, shown, **options):
    """Return `shown(state)` for every state of a complete search.

    The random walks beside the search and the simulations after it are off, because they would add states that it
    has missed.
    """
    seen = set()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(explorer, "RUNS", 0)
        patch.setattr(explorer.Explorer, "_take_turn", lambda *_: None)
        patch.setattr(explorer, "ROUNDS", [(0, *rest) for _, *rest in explorer.ROUNDS])
        found = af.explore(
            nodes, tells, always=lambda state: seen.add(shown(state)) or True, seconds=60, **options
        )
    if any("may be due at the same instant" in each for each in found.obstacles):
        pytest.skip(f"the search claims no proof: {found}")
    assert found.is_complete, found
    assert not found.walks
    return seen
