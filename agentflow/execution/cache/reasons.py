"""The reasons for not storing a result that decide something besides the text of a message.

A reason is plain text in the receipts, keys and findings that a home keeps. `classify` alone reads it, with the templates
that its producers fill in. After one is reworded, `classify` must still know the text that earlier releases stored.
"""

from __future__ import annotations

import enum
import functools
from typing import Final, NamedTuple

from agentflow._util.templates import fields_in
from agentflow.execution.fingerprints.part_names import variable_in

OPTED_OUT: Final = "it has cache=False"
RETURNED_NONE: Final = "it returned None and wrote no file, so it is called for its effect"
RETURNED_WORKFLOW: Final = "it returned a workflow, whose tasks are cached instead"
APPENDS: Final = "it appends to {path}"
WAITS_FOR_UNCACHED: Final = "it waits for {task!r}, which is not cached"
LACKED_INPUTS: Final = "it ran without the results of some dependencies"
CUT_SHORT: Final = "it may have been cut short by its cancellation"
REDEFINED: Final = "its run was retried with redefined code"
CHANGED: Final = "{part} changed after the task was submitted"
CHANGED_MEANWHILE: Final = "{part} changed while it ran"
WRITTEN: Final = "{part} is changed by the call, and would not be by a cached result"
KEEPS_ARGUMENTS: Final = (
    "what it keeps in {part} of the module {module} may depend on its arguments, so a result may depend on the calls before "
    "it. A function with @af.once_per_process keeps a value for each argument"
)


class ReasonKind(enum.Enum):
    """What a reason means for the user."""

    INTENDED = enum.auto()
    """It needs no warning: the task is meant to run, follows one that is, or is stored by its next submission."""
    CHANGED = enum.auto()
    """Something changed while the run was under way, so its calls may have seen different values."""
    WRITTEN = enum.auto()
    """The call itself changes a variable, or may have."""
    OTHER = enum.auto()


class Classified(NamedTuple):
    """The kind of a reason, and the name that it blames if `cache_key` can ignore that."""

    kind: ReasonKind
    variable: str = ""


@functools.lru_cache(256)  # the rows of a map have the same reason
def classify(reason: str) -> Classified:
    """Return what a reason means.

    Examples
    --------
    >>> kind, variable = classify(CHANGED.format(part="`rate`"))
    >>> kind.name, variable
    ('CHANGED', 'rate')
    """
    for template, kind in _KINDS.items():
        if (fields := fields_in(template, reason)) is not None:
            return Classified(kind, variable_in(fields.get("part", "")))
    return Classified(ReasonKind.OTHER)


_KINDS: Final = {
    OPTED_OUT: ReasonKind.INTENDED,
    RETURNED_NONE: ReasonKind.INTENDED,
    RETURNED_WORKFLOW: ReasonKind.INTENDED,
    APPENDS: ReasonKind.INTENDED,
    WAITS_FOR_UNCACHED: ReasonKind.INTENDED,
    LACKED_INPUTS: ReasonKind.INTENDED,
    REDEFINED: ReasonKind.INTENDED,
    CHANGED: ReasonKind.CHANGED,
    CHANGED_MEANWHILE: ReasonKind.WRITTEN,
    WRITTEN: ReasonKind.WRITTEN,
    KEEPS_ARGUMENTS: ReasonKind.WRITTEN,
}
