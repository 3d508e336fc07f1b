"""What a view shows and what its buttons do, without the widget that carries it.

Law: a scene holds its subject weakly, so a view keeps nothing alive. `snapshot` and `fixed` are plain data and
together all that the browser needs to draw the view; `fixed` is the part that seldom changes.
"""

from __future__ import annotations

import sys
import time
import weakref
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final

import msgspec

from agentflow._util.text import shorten
from agentflow._util.views import Viewable
from agentflow.cluster.facade import Facade
from agentflow.errors import InvalidConfig
from agentflow.notebook.live.tail import Tail
from agentflow.observe.status import parts_of

LONGEST: Final = 200
"""Characters of a name that came from a user."""

NAME_SECS: Final = 2.0
"""How often the variables of the notebook are searched for the subject's name."""


class Action(msgspec.Struct, frozen=True):
    """What a click asks for: a line of Python, and a function that does the same.

    If `call` returns a dictionary, it is sent to the view that asked. Whoever may only look can ask for what `changes`
    nothing.
    """

    line: str
    call: Callable[[], Any]
    changes: bool = True


class Reading:
    """What was read of a cluster at one instant, for all scenes that show something of it."""

    def __init__(self, home: Facade, tail: Tail) -> None:
        self.home = home
        self.tail = tail
        self._facts: dict[str, Any] | None = None

    @property
    def facts(self) -> dict[str, Any]:
        """Masters, workers, runs and queue, read in one turn of the loop so that they agree."""
        if self._facts is None:
            self._facts = self.home.read(lambda: parts_of(self.home))
        return self._facts


class Scene:
    """One kind of view of one object."""

    module: ClassVar[str]
    """The file of `static` that draws it."""

    label: ClassVar[str] = "agentflow"

    share: ClassVar[float] = 0.03
    """The share of a core that it may take. A scene that costs more is refreshed less often."""

    variable: ClassVar[str] = "cluster"
    """The name in lines of Python if no variable of the notebook holds the subject."""

    def __init__(self, subject: Any) -> None:
        self._subject = weakref.ref(subject)
        self._name = ("", -NAME_SECS)
        self.last_version = -1
        """The `version` that was shown as the last."""

    @property
    def known_as(self) -> str:
        """The variable that holds the subject, so that a line of Python can be run as it stands."""
        name, found_at = self._name
        now = time.monotonic()
        if now - found_at >= NAME_SECS:
            name = name_of(self.subject, self.variable)
            self._name = (name, now)
        return name

    @property
    def subject(self) -> Any:
        """What is shown; None once nobody else holds it."""
        return self._subject()

    @property
    def home(self) -> Any:
        """The cluster that the subject belongs to."""
        return self.subject

    @property
    def ended(self) -> bool:
        """Whether it can no longer change."""
        subject = self.subject
        return subject is None or bool(getattr(subject, "closed", False))

    @property
    def is_simulation(self) -> bool:
        """Whether it shows a simulation, whose saved picture is always that of its own cell."""
        subject = self.subject
        return isinstance(subject, Facade) and subject.moves_time

    @property
    def version(self) -> int:
        """Another number once something that had ended has changed, as a run that is tried again."""
        return -1

    def fixed(self, reading: Reading) -> dict[str, Any] | None:
        """Return what seldom changes, or None if it is as at the last call."""
        return None

    def resend_fixed(self) -> None:
        """Make the next call of `fixed` return everything."""

    def snapshot(self, reading: Reading) -> dict[str, Any]:
        """Return everything else, at one instant."""
        raise NotImplementedError

    def still(self) -> dict[str, Any]:
        """Return the picture of this instant, for a notebook without a kernel."""
        subject = self.subject
        return {"text/plain": "gone"} if subject is None else dict(Viewable._repr_mimebundle_(subject))

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button of the view."""
        raise InvalidConfig(f"this view has no action {name!r}", field="do")

    def history(self) -> list[dict[str, Any]]:
        """Return the earlier rows that snapshots no longer repeat, in pieces, for a view that was opened later."""
        return []


def name_of(subject: Any, default: str) -> str:
    """Return the notebook variable that holds an object."""
    module = sys.modules.get("IPython")
    shell = module.get_ipython() if module is not None else None
    for name, value in list(getattr(shell, "user_ns", {}).items()):
        if value is subject and not name.startswith("_"):
            return str(name)
    return default


def short(text: str) -> str:
    """Shorten a name that came from a user."""
    return shorten(text, LONGEST)


def word(given: Mapping[str, Any], key: str) -> str:
    """Return a string from the arguments of an action."""
    value = given.get(key)
    if not isinstance(value, str):
        raise InvalidConfig(f"{key} must be a string, not {value!r}", field=key)
    return value


def words(given: Mapping[str, Any], key: str) -> list[str]:
    """Return a list of strings from the arguments of an action."""
    value = given.get(key)
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise InvalidConfig(f"{key} must be a list of strings, not {value!r}", field=key)
    return value


def number(given: Mapping[str, Any], key: str, least: float, most: float) -> float:
    """Return a number from the arguments of an action."""
    value = given.get(key)
    if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
        raise InvalidConfig(f"{key} must be a number from {least:g} to {most:g}, not {value!r}", field=key)
    return value
