"""A cell becomes a workflow by the names of its functions and their parameters."""

import pytest

from agentflow.errors import InvalidConfig
from agentflow.notebook.magics import workflow_of


def test_a_parameter_without_a_name_of_its_own_is_given_by_its_place():
    flow = workflow_of(
        "etl",
        "def load(n, /): return n\ndef plot(load, /, title): return title, load",
        {"n": 2, "title": "x"},
    )
    assert flow.calls["load"].args == (2,)
    assert flow.calls["plot"].args == (flow["load"],)
    assert flow.calls["plot"].kwargs == {"title": "x"}


def test_an_unknown_parameter_is_refused_with_the_name_that_was_probably_meant():
    with pytest.raises(InvalidConfig, match=r"parameter 'laod'.*did you mean 'load'"):
        workflow_of("etl", "def load(): return 2\ndef plot(laod): return 3", {})
