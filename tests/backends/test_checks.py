"""The size of a cluster is validated before anything starts."""

import pytest

from agentflow.backends.checks import EvenMasters, checked_masters, worker_specs
from agentflow.errors import InvalidConfig


@pytest.mark.parametrize("masters", [0, -1, 2.5, "3", True])
def test_a_number_of_masters_that_cannot_work_is_refused(masters):
    with pytest.raises(InvalidConfig) as caught:
        checked_masters(masters)
    assert caught.value.field == "masters"


def test_an_even_number_of_masters_is_accepted_with_a_warning():
    with pytest.warns(EvenMasters, match="masters=4"):
        assert checked_masters(4) == 4


def test_each_worker_of_a_group_gets_a_specification():
    specs = worker_specs({"default": 1, "gpu": 2}, max_tasks=3)
    assert [(spec.group, spec.max_tasks) for spec in specs] == [("default", 3), ("gpu", 3), ("gpu", 3)]
