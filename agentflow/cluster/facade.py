"""What a person can do with a cluster, whichever clock moves it: every capability in one class."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agentflow._util.other_names import Advising
from agentflow.cluster.judged import Judged
from agentflow.cluster.keyvalue import KeyValueClient
from agentflow.cluster.masters import Masters
from agentflow.cluster.names_elsewhere import OF_CLUSTER
from agentflow.cluster.run import drawn
from agentflow.cluster.submit import Submitting
from agentflow.cluster.workers import Workers
from agentflow.core.control.commands import (
    KeySet,
)
from agentflow.deploy.checks import check_readable
from agentflow.errors import InvalidConfig
from agentflow.execution.locks import NO_LOCKS
from agentflow.ids import CLIENT

if TYPE_CHECKING:
    from agentflow.agents.agent import AgentCommunication
    from agentflow.agents.bus import Bus
    from agentflow.locks import BlockingLock


class Facade(Submitting, Masters, Workers, Judged, Advising):
    """The common part of `Cluster` and `Simulation`."""

    _other_names = OF_CLUSTER

    _aside = frozenset(
        {
            *(
                "began",
                "called",
                "clock",
                "has_pace",
                "is_moving",
                "moves_time",
                "names_of",
                "own_nodes",
                "plane",
                "read",
                "records",
                "stored",
                "wait",
            ),
            *("heartbeat_ages", "lock_rows", "masters_up"),
            # What a run asks for itself, and people ask the run for.
            *(
                "cancel",
                "counts_of",
                "discard",
                "error_of",
                "explain",
                "forget",
                "perform_here",
                "retry",
                "run_frames",
            ),
            *("value_of", "why_gone", "why_left", "why_no_retry"),
        }
    )

    @property
    def plot(self) -> Any:
        """Pictures with `.save()`: `panel()`, `elections(ax=)`, `logs()`, `queue(ax=)`, `workers()`, `node(id)`."""
        return drawn("plot", self)

    def diagram(
        self,
        *,
        start: float | None = None,
        end: float | None = None,
        nodes: Iterable[Any] | None = None,
        kinds: str | Iterable[str] | None = None,
        **look: Any,
    ) -> Any:
        """Give the space-time diagram: a line a node, an arrow a message; it has `.save()`.

        Parameters
        ----------
        start, end : float, optional
            Seconds; by default all that the trace holds.
        nodes : iterable, optional
            Whose lines, in which order.
        kinds : str or iterable of str, optional
            Messages to show: families (`election`, `append`, `heartbeat`, `client`, `work`, `agent`, `other`) or
            types; by default all but heartbeats, `"all"` for these too.
        **look
            `width` in pixels. `by="events"` gives each event a place of its own, in their order, and `by="time"` the
            place of its time; by default events where no message takes time. `label` is what stands beside a message: a
            function of it, or the name of a field. `state` is what stands on a node's line, in a simulation: a function
            of the node, the name of an attribute, or True for the attributes that each event changed. `conversation` is
            what to show of agents: its name or the id of any message in it, as in `frames.mail()`; beside its messages
            stands what they say.
        """
        return drawn("diagram", self)(start=start, end=end, nodes=nodes, kinds=kinds, **look)

    def film(
        self,
        start: float | None = None,
        end: float | None = None,
        *,
        nodes: Iterable[Any] | None = None,
        kinds: str | Iterable[str] | None = None,
        **look: Any,
    ) -> Any:
        """Give a film of the masters, their messages and logs; it plays without a kernel and has `.save()`.

        Time is slow while messages fly, and quiet time is skipped.

        Parameters
        ----------
        start, end : float, optional
            Seconds; by default all that the trace holds, or the last of it that a film has room for.
        nodes, kinds : optional
            As in `diagram`.
        **look
            `width` in pixels.
        """
        return drawn("film", self)(start=start, end=end, nodes=nodes, kinds=kinds, **look)

    def report(self, path: str | os.PathLike[str]) -> Path:
        """Write one self-contained HTML file about the cluster and its runs; give its path."""
        written: Path = drawn("report", self)(path)
        return written

    def client(self, name: str) -> KeyValueClient:
        """Give a client of the replicated key-value store, with a session of its own."""
        self._check_open()
        if not isinstance(name, str) or not name:
            raise InvalidConfig(f"a client's name must be a non-empty string, not {name!r}", field="name")
        check_readable(KeySet(name, None))
        self.read(lambda: self._deployment.add_client(name))
        return KeyValueClient(self, name)

    def lock(
        self,
        key: str,
        metadata: Any = None,
        *,
        max_duration: timedelta | float | None = 0.0,
        on_lost: Callable[[str], None] | None = None,
        holders: int = 1,
        keep_secs: timedelta | float = 0.0,
    ) -> BlockingLock:
        """Give a lock for `with`; it renews itself inside, and says so when it was lost.

        Parameters
        ----------
        key : str
            What it protects; tasks with `locks=[key]`, and other users of the same database, are kept out.
        metadata : Any
            Anything JSON can say; `frames.locks()` shows it.
        max_duration : timedelta or float, optional
            How long to wait for a busy lock; None: as long as it takes.
        on_lost : callable, optional
            Called with the reason, from another thread, when the lease is lost.
        holders, keep_secs
            How many may hold it at once, and how long it stays taken at least; see `BlockingLock`.

        Raises
        ------
        LockHeld
            On entering, if another has it until the end of `max_duration`.
        LockLost
            On leaving, if the lease was lost inside and the body raised nothing.
        """
        self._check_open()
        return self._hold(
            key, metadata, max_duration=max_duration, on_lost=on_lost, holders=holders, keep_secs=keep_secs
        )

    def _hold(self, key: str, metadata: Any, **settings: Any) -> BlockingLock:
        raise InvalidConfig(f"no lock {key!r}: {NO_LOCKS}", field="key", value=key)

    def agent(self, name: str, **settings: int) -> AgentCommunication:
        """Give the agent of that name, started if there is none.

        It is a node like any other, so faults are made with it too. `settings` are the `capacity` of its
        mailbox, the length of its `history`, and how many messages it handles in `parallel`, as for
        `AgentCommunication`.
        """
        from agentflow.agents.agent import agent_of

        self._check_open()
        return agent_of(self._lay_bus(), name, **settings)

    def _lay_bus(self) -> Bus:
        raise NotImplementedError


__all__ = ["CLIENT", "Facade", "KeyValueClient"]
