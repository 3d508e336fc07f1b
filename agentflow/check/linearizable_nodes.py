"""Linearizability as a property: in every state, one order of the users' requests explains their answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from agentflow.check.linearizable import check_linearizable
from agentflow.check.models import Model
from agentflow.check.own_history import history_of_asked
from agentflow.check.properties import Property
from agentflow.check.state import State
from agentflow.errors import InvalidConfig

__all__ = ["Explained", "linearizable"]


class Explained(msgspec.Struct, frozen=True):
    """The function behind the property: whether some order of the requests explains the answers."""

    model: Any
    request: Callable[[Any], Any] | None
    answer: Callable[[Any], Any] | None

    __name__ = "linearizable"

    def __call__(self, state: State) -> bool:
        """Judge the requests and answers of a state."""
        verdict = check_linearizable(history_of_asked(state.asked, self.request, self.answer), self.model)
        assert not verdict.is_violated, verdict.explanation
        if not verdict:
            raise InvalidConfig(
                f"linearizability was {verdict.explanation}; use fewer concurrent requests, or pass the history to "
                "af.check_linearizable with more steps",
                field="properties",
            )
        return True


def linearizable(
    model: Model | type[Model] | str = "register",
    request: Callable[[Any], Any] | None = None,
    answer: Callable[[Any], Any] | None = None,
) -> Property:
    """Declare that the requests and answers of the nodes' users are linearizable.

    Parameters
    ----------
    model : Model, its class, or str
        The object that the nodes implement together: `"register"`, `"kv"`, or a model of your own.
    request, answer : callable, optional
        Functions that translate requests and answers; see `Simulation.history`.

    Examples
    --------
    >>> from agentflow import explore
    >>> class Copy:
    ...     value = None
    ...     def on_local(self, msg, ctx):
    ...         if msg != "read": self.value = msg[1]
    ...         ctx.reply(self.value)
    >>> asked = [("a", ("write", 1)), ("b", "read")]
    >>> bool(explore({"a": Copy, "b": Copy}, asked, [linearizable("register")]))
    False
    """
    return Property("always", Explained(model, request, answer), is_ordered=True)
