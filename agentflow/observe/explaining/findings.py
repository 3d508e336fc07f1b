"""`Explanation`, `Finding`, the list of causes, and helpers for writing findings.

A finding has a sentence for the reader, and a cause and facts for programs. All three describe the same snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Self

import msgspec

from agentflow._util.text import shorten, visible
from agentflow.core.control.commands import ErrorReport

__all__ = ["CAUSES", "Explanation", "Finding", "error_words", "listed", "some", "stopped"]

LETTERS_AT_MOST: Final = 400
"""Longer error messages are truncated; the tables keep the full text."""

CAUSES: Final[dict[str, str]] = {
    # tasks
    "dependency": "it waits for tasks before it",
    "other_run": "it waits for a value of another run",
    "grown": "it returned a workflow and waits for that workflow's tasks",
    "no_worker": "no worker is registered and alive",
    "no_group": "no worker of its group is alive",
    "lacking": "no worker offers the resources or attributes that it asks for",
    "draining": "every worker that could take it is draining",
    "full": "every slot that it could use is busy",
    "slots_kept": "every slot that it could use belongs to a task that waits for another run",
    "in_use": "other tasks use a resource that it asks for",
    "reserved": "what it asks for is reserved for a larger task that has waited longer",
    "next": "a worker is free, and the task is about to start there",
    "backoff": "it failed and will be tried again later",
    "not_yet": "its function said that it is too early, and will be called again later",
    "suspect": "workers died while they ran it, and another such task is tried first",
    "alone": "workers died while they ran it, and it waits for a worker where it runs alone",
    "kept": "the workers with a free slot are reserved for a task that workers died of",
    "lock": "a lock that it needs is held",
    "lock_asked": "its worker is asking for its locks",
    "running": "it is running",
    "waits_for_run": "its function waits for another run",
    "shared_core": "it shares one core with other tasks: threads of one process have one interpreter lock",
    "silent_worker": "the worker that runs it is down, paused, cut off or not answering, and not yet declared dead",
    "new_leader": "it was started under an earlier leader",
    "leaked": "an attempt was given up, and its function still runs in a thread that cannot be stopped",
    "completed": "it completed",
    "taken_over": "its value was reused from an earlier run",
    "failed": "it failed for good",
    "timed_out": "its last try took longer than its time-out",
    "source_failed": "it needs a value of another run, whose task failed",
    "poison": "its process died, or too many workers died or went silent while they ran it",
    "cancelled": "it was cancelled",
    "upstream_failed": "a task before it failed",
    "upstream_cancelled": "a task before it was cancelled",
    "rule": "its trigger rule was not met",
    "nothing_to_do": "its function said that there is nothing to do",
    "unknown": "no master that is up knows it",
    # masters and the network
    "lost_quorum": "too few masters are up",
    "cut": "the network is cut so that no majority of masters is connected",
    "election": "an election is under way",
    "no_winner": "enough masters are up and connected, but their elections fail",
    "other_history": "a master belongs to another cluster, or to this one before it was restored",
    "lost_disk": "a master started with an empty disk or an older copy",
    "other_founders": "masters with empty disks were given different --peers",
    "waiting_for_masters": "a master that starts has yet to hear from the others",
    "other_objects": "a worker's --objects is not the cluster's place for values",
    "stopped": "the cluster's clock is stopped",
    "slowed": "the cluster's clock runs slower than real time",
    "closed": "the cluster was closed",
    "lossy": "the network loses messages",
    "slow_link": "messages of a node take longer",
    "wires_held": "sim.hold() holds back messages",
    "executor": "a worker's executor cannot work",
    "stalled": "the kernel was blocked: a long call held the interpreter lock, or the machine slept",
    "master_down": "a master is down",
    "master_paused": "a master is paused",
    "master_disk": "a master's disk has failed, so it is silent",
    "master_cut": "a master is cut off from the leader",
    "master_joining": "a new master does not vote yet",
    "master_leaving": "a master that is being removed has not left yet",
    "master_outside": "a master is up and does not vote, and this client is neither adding nor removing it",
    # workers
    "worker_down": "a worker is down",
    "worker_paused": "a worker is paused",
    "worker_cut": "a worker is cut off from the leader",
    "not_registered": "a worker has not registered",
    "declared_dead": "a worker was declared dead and has not registered again",
    "worker_draining": "a worker is draining",
    "certificate": "certificates expire soon",
    # processes and machines
    "no_answer": "a node's process exists and does not answer",
    "disk_full": "the disk of a home or of a master has no space left",
    "unwritable": "a folder of a home cannot be written to",
    "out_of_files": "a process has reached the limit of open files",
    "node_failed": "a node's process ended with an error",
    "well": "nothing is wrong with what was checked",
    # messages between agents
    "handled": "its receiver handled it",
    "handler_failed": "its receiver's handler raised",
    "waits_in_mailbox": "it has arrived and has not been handled yet",
    "on_its_way": "it is on its way",
    "held": "sim.hold() holds it back",
    "lost_in_partition": "the network was cut between the two",
    "lost_by_chance": "the network lost it",
    "receiver_down": "its receiver was down, or went down before it was handled",
    "no_responders": "there is no such agent",
    "mailbox_full": "its receiver's mailbox was full",
    "expired": "its time to live was over before it was handled",
    "undelivered": "its receiver dropped it for another reason",
    "request_timed_out": "it is a request whose sender stopped waiting for the answer",
    "answer_late": "its answer came after the request had timed out",
    "answer_lost": "its answer was lost on the way back",
    "never_sent": "the trace has no such message",
    "dead_letters": "messages were not delivered lately",
}
"""Every cause that an explanation can have, and what it means."""


class Finding(msgspec.Struct, frozen=True):
    """One or two sentences, with a cause from `CAUSES` and the facts that they state."""

    cause: str
    said: str
    facts: dict[str, Any] = {}


class Explanation(str):
    """A plain-language explanation: a string whose facts are also available as attributes.

    Attributes
    ----------
    cause : str
        The first cause.
    causes : tuple of str
        All causes; `agentflow.observe.explaining.CAUSES` says what each means.
    facts : dict
        The facts that the text states; each is also an attribute.

    Examples
    --------
    >>> said = Explanation([Finding("no_group", "No worker of group 'gpu' is alive.", {"group": "gpu"})])
    >>> said
    No worker of group 'gpu' is alive.
    >>> said.cause, said.group
    ('no_group', 'gpu')
    """

    findings: tuple[Finding, ...]
    _between: str

    def __new__(cls, findings: Iterable[Finding], between: str = " ") -> Self:
        """Join the findings into one text."""
        found = tuple(findings)
        made = super().__new__(cls, between.join(visible(each.said) for each in found))
        made.findings = found
        made._between = between
        return made

    def __getnewargs__(self) -> Any:
        return (self.findings, self._between)

    @property
    def causes(self) -> tuple[str, ...]:
        """The cause of every finding."""
        return tuple(each.cause for each in self.findings)

    @property
    def cause(self) -> str:
        """The cause of the first finding."""
        return self.findings[0].cause

    @property
    def facts(self) -> dict[str, Any]:
        """The facts of all findings. For a name that occurs twice, the first finding takes precedence."""
        found: dict[str, Any] = {}
        for each in reversed(self.findings):
            found.update(each.facts)
        return found

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("_") and name != "findings" and name in self.facts:
            return self.facts[name]
        known = ", ".join(self.facts) if name != "findings" else ""
        raise AttributeError(f"this explanation has no {name!r}; its facts are: {known or 'none'}")

    def __repr__(self) -> str:
        return str.__str__(self)


def some(names: Iterable[str], limit: int = 5) -> str:
    """Quote the first `limit` names and count the rest.

    Examples
    --------
    >>> some(["a", "b", "c"], 2)
    "'a', 'b' and 1 more"
    """
    names = list(names)
    shown = ", ".join(repr(name) for name in names[:limit])
    return f"{shown} and {len(names) - limit} more" if len(names) > limit else shown or "nothing"


def listed(names: Iterable[str]) -> str:
    """Join names with commas and "and", without quotes.

    Examples
    --------
    >>> listed(["master-1"]), listed(["master-1", "master-2", "master-3"])
    ('master-1', 'master-1, master-2 and master-3')
    """
    *most, last = names
    return f"{', '.join(most)} and {last}" if most else last


def error_words(error: ErrorReport | None) -> str:
    r"""Format an error as one line, without a final full stop.

    Examples
    --------
    >>> error_words(ErrorReport("ValueError", "no such thing.\nsecond line"))
    'ValueError: no such thing'
    """
    if error is None:
        return "no error was reported"
    lines = error.message.strip().splitlines()
    first = shorten(lines[0], LETTERS_AT_MOST) if lines else ""
    return f"{error.type}: {first}".rstrip(".: ")


def stopped(words: str) -> str:
    """Add a full stop, unless the text ends with `!` or `?`.

    Examples
    --------
    >>> stopped("ValueError: smoke"), stopped("ValueError: smoke!")
    ('ValueError: smoke.', 'ValueError: smoke!')
    """
    return words if words.endswith(("!", "?")) else f"{words}."
