"""`Explanation`, `Finding`, the list of causes, and helpers for writing findings.

A finding has a sentence for the reader, and a cause and facts for programs. All three describe the same snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Self

import msgspec

from agentflow._util.text import shorten, visible
from agentflow.core.control.commands import ErrorReport

MAX_ERROR_CHARS: Final = 400
"""Longer error messages are truncated; the tables keep the full text."""

CAUSES: Final[dict[str, str]] = {
    # tasks
    "dependency": "the task is waiting for its dependencies",
    "other_run": "the task is waiting for a result of another run",
    "grown": "the task returned a workflow and is waiting for that workflow's tasks",
    "no_worker": "no worker is registered and alive",
    "no_group": "no worker in the task's group is alive",
    "lacking": "no worker offers the resources or attributes that the task requires",
    "draining": "every worker that could run the task is draining or marked unhealthy",
    "full": "every slot that the task could use is busy",
    "slots_kept": "every suitable slot is held by a task that is waiting for another run",
    "in_use": "other tasks are using a resource that the task requires",
    "reserved": "a resource, a lock or a rate limit's next call is reserved for a task that needs more and goes first",
    "next": "a worker is free, and the task is about to start there",
    "batch_size": "the task waits for more items to fill its batch",
    "halving": "the task's batch failed, and it waits for that batch to be halved",
    "backoff": "the task failed and will be retried after a delay",
    "not_yet": "the task is postponed and will be called again later",
    "suspect": "workers died while running the task, and another such task is being retried first",
    "alone": "workers died while running the task, and it is waiting to run alone on a worker",
    "kept": "the workers with a free slot are reserved for a task suspected of killing workers",
    "lock": "a lock that the task needs is held",
    "rate_limit": "the task's function has been called as often as its rate limit allows",
    "max_running": "as many calls of the task's function are running as its max_running= allows",
    "retry_after": "a service has answered a call of the task's function with Retry-After, and that time has not come",
    "lock_asked": "the worker is acquiring the task's locks",
    "running": "the task is running",
    "waits_for_run": "the task's function is waiting for another run",
    "shared_core": "the task shares one core with other threads of its process, because of the interpreter lock",
    "silent_worker": "the task's worker is down, paused, cut off or unresponsive, but not yet declared dead",
    "new_leader": "the task was started under a previous leader",
    "leaked": "an attempt was abandoned, but its function is still running in a thread that cannot be stopped",
    "completed": "the task completed",
    "cached": "the task's result came from the cache",
    "stored": "the task's result was stored in the cache",
    "outdated": "the task ran because its result in the cache was out of date",
    "not_stored": "the task's result was not stored in the cache",
    "taken_over": "the task's result was reused from an earlier run",
    "failed": "the task failed and will not be retried",
    "timed_out": "the task's last attempt exceeded its timeout",
    "source_failed": "the task needs the result of a failed task in another run",
    "poison": "the task's process died, or too many workers died or stopped responding while running it",
    "cancelled": "the task or message was cancelled",
    "upstream_failed": "an upstream task failed",
    "upstream_cancelled": "an upstream task was cancelled",
    "rule": "the task's trigger rule was not met",
    "nothing_to_do": "the task's function reported that there is nothing to do",
    "unknown": "no available master has a record of the task",
    # masters and the network
    "lost_quorum": "too few masters are up",
    "cut": "a network partition leaves no majority of masters connected",
    "election": "an election is in progress",
    "no_winner": "enough masters are up and connected, but their elections fail",
    "other_history": "a master belongs to another cluster, or to this one before it was restored",
    "lost_disk": "a master started with an empty disk or an older copy",
    "other_founders": "masters with empty disks were given different --peers",
    "waiting_for_masters": "a starting master has not yet reached the others",
    "other_objects": "a worker's --objects is not the cluster's object store",
    "stopped": "the cluster's clock is stopped",
    "slowed": "the cluster's clock runs slower than real time",
    "closed": "the cluster was closed",
    "lossy": "the network loses messages",
    "slow_link": "a node's messages are delayed",
    "wires_held": "sim.hold() is holding messages",
    "executor": "a worker's executor cannot run tasks",
    "stalled": "the kernel was blocked: a long call held the interpreter lock, or the machine slept",
    "master_down": "a master is down",
    "master_paused": "a master is paused",
    "master_disk": "a master's disk has failed, so it does not respond",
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
    "worker_unhealthy": "a worker was marked unhealthy",
    "worker_draining": "a worker is draining",
    "certificate": "certificates expire soon",
    # processes and machines
    "no_answer": "a node's process exists but does not respond",
    "disk_full": "the disk of a home or of a master has no space left",
    "unwritable": "a folder of a home cannot be written to",
    "out_of_files": "a process has reached the limit of open files",
    "node_failed": "a node's process exited with an error",
    "well": "all checks passed",
    # messages between agents
    "handled": "the receiver handled the message",
    "handler_failed": "the receiver's handler raised an exception",
    "waits_in_mailbox": "the message has arrived but has not been handled yet",
    "on_its_way": "the message is in flight",
    "held": "sim.hold() is holding the message",
    "lost_in_partition": "a network partition separated sender and receiver",
    "lost_by_chance": "the network dropped the message at random",
    "receiver_down": "the receiver was down, or went down before handling the message",
    "no_responders": "there is no such agent",
    "mailbox_full": "the receiver's mailbox was full",
    "expired": "the message expired before it was handled",
    "undelivered": "the receiver dropped the message for another reason",
    "request_timed_out": "the request timed out",
    "answer_late": "the reply arrived after the request had timed out",
    "answer_lost": "the reply was lost",
    "never_sent": "the trace has no such message",
    "dead_letters": "recent messages were not delivered",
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
        All causes; `agentflow.observe.explaining.CAUSES` describes each one.
    facts : dict
        The facts that the text states; each is also an attribute.

    Examples
    --------
    >>> explanation = Explanation([Finding("no_group", "No worker of group 'gpu' is alive.", {"group": "gpu"})])
    >>> explanation
    No worker of group 'gpu' is alive.
    >>> explanation.cause, explanation.group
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


def format_error(error: ErrorReport | None) -> str:
    r"""Format an error as one line, without a final full stop.

    Examples
    --------
    >>> format_error(ErrorReport("ValueError", "no such thing.\nsecond line"))
    'ValueError: no such thing'
    """
    if error is None:
        return "no error was reported"
    lines = error.message.strip().splitlines()
    first = shorten(lines[0], MAX_ERROR_CHARS) if lines else ""
    return f"{error.type}: {first}".rstrip(".: ")


def with_full_stop(words: str) -> str:
    """Add a full stop, unless the text ends with `!` or `?`.

    Examples
    --------
    >>> with_full_stop("ValueError: smoke"), with_full_stop("ValueError: smoke!")
    ('ValueError: smoke.', 'ValueError: smoke!')
    """
    return words if words.endswith(("!", "?")) else f"{words}."
