"""An argument that another library's lock has is answered with the one that exists here."""

import inspect
import re
from unittest import mock

import pytest

import agentflow as af
from agentflow.locks import AutoRenewLock, BlockingLock, DistributedLock, hold_all, suggestions

ENTRY_POINTS = [
    (af.Cluster.lock, suggestions.ARGUMENTS_OF_CLUSTER_LOCK),
    (af.Simulation.lock, suggestions.ARGUMENTS_OF_CLUSTER_LOCK),
    (BlockingLock, suggestions.ARGUMENTS_OF_HOLDING),
    (AutoRenewLock.acquire, suggestions.ARGUMENTS_OF_HOLDING),
    (hold_all, suggestions.ARGUMENTS_OF_HOLD_ALL),
    (DistributedLock, suggestions.ARGUMENTS_OF_DISTRIBUTED_LOCK),
    (DistributedLock.acquire, suggestions.ARGUMENTS_OF_ACQUIRE),
    (DistributedLock.acquire_blocking, suggestions.ARGUMENTS_OF_WAITING),
]


@pytest.mark.parametrize("entry", [entry for entry, _ in ENTRY_POINTS])
@pytest.mark.parametrize(("guess", "advice"), [("timeout", "max_duration="), ("ttl", "ttl_secs=")])
def test_a_guessed_argument_is_told_the_one_that_exists(entry, guess, advice):
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{guess}'; use .*{advice}"):
        entry(None, "etl", **{guess: 5})


@pytest.mark.parametrize(("entry", "table"), ENTRY_POINTS)
def test_what_is_advised_is_an_argument_and_what_it_replaces_is_not(entry, table):
    own = inspect.signature(entry).parameters.keys()
    assert not table.keys() & own
    for advice in table.values():
        others = (af.Cluster, BlockingLock, DistributedLock, DistributedLock.acquire_blocking)
        named = [inspect.signature(other).parameters for other in others if other.__name__ in advice]
        assert set(re.findall(r"(\w+)=", advice)) <= set(own).union(*named)


def test_a_mock_of_an_async_method_with_suggestions_can_be_awaited():
    assert isinstance(mock.create_autospec(DistributedLock, instance=True).acquire_blocking, mock.AsyncMock)
