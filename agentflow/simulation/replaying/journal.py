"""The journal of the actions that were applied to a simulation from outside.

Together with the seed, it determines the run.

Every change to a world that does not follow from the world's own state goes through a `noted` method. So
a new world that gets the same actions produces the same events.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Concatenate, ParamSpec, TypeVar

import msgspec

from agentflow.errors import Refused
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.replaying.script import call_of, network_change_lines
from agentflow.transport.network import Network

P = ParamSpec("P")
R = TypeVar("R")


class Act(msgspec.Struct):
    """One outside action, applied after `step` events at time `now`.

    A `step` of -1 means that only the time counts: the action follows all events at `now`.
    """

    step: int
    now: float
    target: str
    name: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    def __repr__(self) -> str:
        if self.name == "restore":
            return f"<t={self.now:.4f} s: network like {self.args[0]}>"
        call = call_of(self.name, *self.args, **self.kwargs).removeprefix("sim.")
        return f"<t={self.now:.4f} s: {call}>"


class Journal:
    """The actions of one simulation.

    Attributes
    ----------
    acts : list of Act
        The actions in order.
    quiet : int
        Positive while the world is running. Its own actions follow from its state, and are not recorded.
    """

    def __init__(self) -> None:
        self.acts: list[Act] = []
        self.quiet = 1
        self.on_network_change: Callable[[list[str]], None] | None = None
        self._driver: VirtualDriver | None = None
        self._version = -1
        self._network: Network | None = None

    def begin(self, driver: VirtualDriver) -> None:
        """Start recording the actions on the world of this driver."""
        self._driver = driver
        self._version = -1
        self.quiet = 0
        self.accept_network()

    def note(self, target: str, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Record an action that is about to be applied."""
        driver = self._driver
        assert driver is not None, "begin() comes first"
        self.record_network()
        # Callbacks belong to the original caller, so a replay must not call them.
        plain = {key: value for key, value in kwargs.items() if key != "callback"}
        self.acts.append(Act(driver.steps, driver.now, target, name, args, plain))

    def record_network(self, *, in_script: bool = True) -> None:
        """Record direct changes to the network object. With `in_script`, also add them to the script."""
        driver = self._driver
        if driver is None or driver.host.network.version == self._version:
            return
        before = self._network
        self.accept_network()
        after = self._network
        assert before is not None, "known since this world's beginning"
        assert after is not None
        lines = network_change_lines(before, after)
        if not lines:  # the settings were assigned their current values
            return
        self.acts.append(Act(driver.steps, driver.now, "network", "restore", (after,), {}))
        if in_script and self.on_network_change is not None:
            self.on_network_change(lines)

    def accept_network(self) -> None:
        """Accept the network's current state without recording it."""
        if self._driver is None:
            return
        network = self._driver.host.network
        assert isinstance(network, Network), "a simulation has a simulated network"
        if network.version != self._version:
            self._version, self._network = network.version, network.copy()

    def withdraw(self, count: int) -> None:
        """Keep only the first `count` actions, because the others were refused."""
        del self.acts[count:]


def noted(
    target: str,
) -> Callable[[Callable[Concatenate[Any, P], R]], Callable[Concatenate[Any, P], R]]:
    """Make a method record its calls in its object's `journal`, except those made by the world itself.

    Parameters
    ----------
    target : str
        The object's attribute name in a world: `host`, `driver`, `deployment` or `requests`; or `world`
        for the world itself.
    """

    def decorate(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
        name = method.__name__

        @functools.wraps(method)
        def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
            journal: Journal = self.journal
            if journal.quiet:
                return method(self, *args, **kwargs)
            before = len(journal.acts)
            journal.note(target, name, args, kwargs)
            journal.quiet += 1
            try:
                return method(self, *args, **kwargs)
            except Refused:
                journal.withdraw(before)
                raise
            finally:
                journal.quiet -= 1
                journal.accept_network()

        return call

    return decorate
