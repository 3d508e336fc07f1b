"""The plotting methods of clusters and runs: `cluster.plot`, `run.plot`, `diagram` and `film`.

A picture shows the state at the time of the call, even if it is rendered later or in another theme.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from numbers import Real
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.text import plural
from agentflow.check import Verdict
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.checking import ViolationView, with_violations
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.core.agents.error_replies import content_summary
from agentflow.core.agents.messages import MORE, STOP, AgentMessage
from agentflow.core.record import Record
from agentflow.core.scheduling import Workflow
from agentflow.errors import InvalidConfig, NoSuchNode, NoSuchTask
from agentflow.locks.checks import checked_key
from agentflow.notebook.as_of import as_of
from agentflow.notebook.graph_runs import moment_of, run_of, title_of
from agentflow.notebook.log_reader import logs_of, with_started_nodes
from agentflow.notebook.node_reader import Selector
from agentflow.notebook.pictures import details, logs
from agentflow.notebook.pictures import film as films
from agentflow.notebook.pictures import leases as lease_lanes
from agentflow.notebook.pictures import panel as panels
from agentflow.notebook.pictures.messages import spacetime as diagrams
from agentflow.notebook.pictures.messages import topology as graphs
from agentflow.notebook.pictures.messages.topology_film import graph_film
from agentflow.notebook.pictures.on_matplotlib import matplotlib_axis
from agentflow.notebook.pictures.picture import Film, Picture, sized
from agentflow.notebook.pictures.runs import flow as flows
from agentflow.notebook.pictures.runs import run as runs
from agentflow.notebook.pictures.svg import with_note
from agentflow.observe.status import ClusterStatus, published, published_run
from agentflow.observe.status.details import LeaseStatus, leases, mailboxes, waiting_in_cluster
from agentflow.observe.status.field_selector import MISSING, FieldSelector
from agentflow.observe.status.film_script import course
from agentflow.observe.status.lease_chart import lease_chart
from agentflow.observe.status.message_labels import brief, short
from agentflow.observe.status.spacetime import MAX_HOPS, MAX_ORDERED_HOPS, SpaceTime, spacetime
from agentflow.observe.status.statuses import LAST_SEEN
from agentflow.simulation.node_states import Recorded, changes
from agentflow.simulation.simulation import Simulation

MAX_FILM_HOPS: Final = 240
"""The maximum number of messages in a film, which keeps it short and the file small."""

LEASE_LANES: Final = 12

PIXELS: Final = (200, 10_000)
"""The minimum and maximum width of a diagram or film."""


class ClusterPlots:
    """The pictures of a cluster, available as `cluster.plot`.

    Each method returns a `Picture` that is `width` pixels wide. Methods with an `ax` parameter draw on that
    matplotlib axis instead, if one is given, and return it.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> Simulation(masters=3, seed=7).run_for(5).plot.elections()
    <Picture elections of Simulation>
    """

    def __init__(self, cluster: ClusterAPI) -> None:
        self._cluster = cluster

    def __repr__(self) -> str:
        return (
            "<plots: panel(), elections(), logs(), queue(), waiting(), workers(), spacetime(), mailboxes(), "
            "locks(), leases(), topology(), node(id)>"
        )

    def panel(self, width: float = panels.WIDE) -> Picture:
        """Draw an overview of the whole cluster. Below a width of 700 the parts are stacked."""
        status = published(backend_of(self._cluster))
        return self._picture(partial(panels.cluster_svg, status), panels.describe(status), width)

    def elections(self, ax: Any = None, width: float = panels.WIDE) -> Any:
        """Draw the leaders and candidates over time."""
        status = published(backend_of(self._cluster))
        if ax is not None:
            return matplotlib_axis.elections(status, ax)
        return self._picture(partial(panels.elections_svg, status), f"elections of {status.title}", width)

    def logs(self, width: float = panels.WIDE) -> Picture:
        """Draw the Raft logs, aligned by index. The log of a node that is down is read from its disk.

        A custom node is drawn if it has `stable["term"]` and `stable["log"]`, a list of (term, command), like
        `algorithms.raft.node`. Its `settled` or `commit` is the index of its last committed entry.
        """
        _check(width)
        cluster = self._cluster
        if isinstance(cluster, Simulation):
            cluster = with_started_nodes(cluster)
        found = cluster.read(lambda: logs_of(cluster))
        return self._picture(partial(logs.logs_svg, found), logs.describe(found), width)

    def queue(self, ax: Any = None, width: float = panels.WIDE) -> Any:
        """Draw the depth of the queue by priority, during its latest busy stretch.

        A matplotlib axis whose x limits are already set, or shared, keeps them and shows any part of the history.
        """
        status = published(backend_of(self._cluster))
        if ax is None:
            return self._picture(partial(panels.queue_svg, status), f"queue of {status.title}", width)
        # Matplotlib is optional.
        from agentflow.notebook.pictures.on_matplotlib import matplotlib_queue

        return matplotlib_queue.queue(status, ax)

    def waiting(self, width: float = details.WIDE) -> Picture:
        """Draw histograms of the queued tasks by score and by age."""
        status = waiting_in_cluster(self._cluster)
        seen = LAST_SEEN if published(backend_of(self._cluster)).is_last_seen else ""
        note = "; ".join(filter(None, [seen, as_of(self._cluster)]))
        return sized(partial(details.waiting_svg, status), details.describe_queue(status), width, note)

    def spacetime(self, ax: Any = None, **options: Any) -> Any:
        """Draw the space-time diagram. The keyword arguments are those of `diagram()`, without `width` on an axis."""
        if ax is None:
            return diagram(self._cluster, **options)
        if "width" in options:
            raise InvalidConfig(
                "width= does not apply with ax=, because the diagram fills the axis; set the figure's figsize",
                field="width",
            )
        # Matplotlib is optional.
        from agentflow.notebook.pictures.on_matplotlib import matplotlib_spacetime

        return matplotlib_spacetime.spacetime(build_chart(self._cluster, **options), ax, as_of(self._cluster))

    def topology(
        self,
        ax: Any = None,
        width: float | None = None,
        *,
        state: Selector = None,
        edges: Selector = None,
        at: Any = None,
        nodes: Iterable[Any] | None = None,
    ) -> Any:
        """Draw the custom nodes on their graph, with the messages in flight.

        Parameters
        ----------
        ax : matplotlib.axes.Axes, optional
            Draw on this axis and return it, for example to save a PDF.
        width : float, optional
            In pixels; by default it depends on the number of nodes. On an axis, a greater width gives smaller labels.
        state, edges, nodes : optional
            As for `film()`. A value has the same colour at all times of a run.
        at : float or Record, optional
            The moment, as for `Simulation.state_at`; by default the present.
        """
        if width is not None:
            _check(width)
        run, frame = moment_of(self._cluster, state, edges, at, nodes)
        if ax is None:
            return graphs.still(run, frame, width, as_of(self._cluster))
        # Matplotlib is optional.
        from agentflow.notebook.pictures.on_matplotlib import matplotlib_topology

        return matplotlib_topology.draw(run, frame, ax, width)

    def mailboxes(self, width: float = details.WIDE) -> Picture:
        """Draw the fill level of each agent's mailbox."""
        found, title = mailboxes(backend_of(self._cluster)), published(backend_of(self._cluster)).title
        return self._picture(partial(details.mailboxes_svg, found, title), f"mailboxes of {title}", width)

    def locks(self, infos: Iterable[Any] | None = None, width: float = details.WIDE) -> Picture:
        """Draw the locks that are currently held, or the leases in `infos` from `await lock.list_locks()`."""
        held_now = backend_of(self._cluster).lock_rows() if infos is None else infos
        return locks_picture(leases(held_now), "locks", width, as_of(self._cluster))

    def leases(self, *keys: str, since: float | None = None, width: float = lease_lanes.WIDE) -> Picture:
        """Draw the holders of locks over time, with their tokens, renewals and expiries, and who waits.

        Parameters
        ----------
        *keys : str
            The locks to draw. By default up to twelve: first those that were lost, then those with the most waiters.
        since : float, optional
            The cluster's time at which to begin; by default a minute before the locks were last used.
        width : float
            In pixels.
        """
        since = None if since is None else validate.number("since", since, minimum=0)
        wanted = [checked_key(key) for key in keys]
        chart = lease_chart(backend_of(self._cluster), len(wanted) or LEASE_LANES, wanted, since)
        label = f"locks: {lease_lanes.summary(chart)}"
        return self._picture(partial(lease_lanes.leases_svg, chart), label, width)

    def workers(self, width: float = 620) -> Picture:
        """Draw the workers' slots in use, by group if there are many workers."""
        status = published(backend_of(self._cluster))
        return self._picture(partial(panels.workers_svg, status), f"workers of {status.title}", width)

    def node(self, node: Any) -> Picture:
        """Draw one master or worker, given its id or handle."""
        return node_picture(
            published(backend_of(self._cluster)), getattr(node, "id", node), as_of(self._cluster)
        )

    def _picture(self, draw: Callable[..., str], label: str, width: float) -> Picture:
        return sized(draw, label, width, as_of(self._cluster))


def node_picture(status: ClusterStatus, node_id: str, note: str = "") -> Picture:
    """Return the picture of one master or worker."""
    master = next((each for each in status.masters if each.id == node_id), None)
    if master is not None:
        return Picture(
            lambda theme: with_note(panels.master_svg(master, theme=theme), note), f"master {node_id}"
        )
    worker = next((each for each in status.workers if each.id == node_id), None)
    if worker is not None:
        draw = partial(panels.worker_svg, worker, is_last_seen=status.is_last_seen)
        return Picture(lambda theme: with_note(draw(theme=theme), note), f"worker {node_id}")
    known = ", ".join([*(m.id for m in status.masters), *(w.id for w in status.workers)])
    raise NoSuchNode(f"there is no {node_id!r} to draw; there are: {known or 'none'}", node=node_id)


class RunPlots:
    """The pictures of a run, available as `run.plot`.

    Each method returns a `Picture` that is `width` pixels wide. Methods with an `ax` parameter draw on that
    matplotlib axis instead, if one is given, and return it.

    Examples
    --------
    >>> from agentflow import Simulation, Workflow
    >>> flow = Workflow("etl")
    >>> _ = flow.add(abs, -1, id="load")
    >>> sim = Simulation(masters=3, workers=1, seed=7)
    >>> sim.submit(flow).plot.gantt()
    <Picture attempts of run-1>
    """

    def __init__(self, run: Run) -> None:
        self._run = run

    def __repr__(self) -> str:
        return "<plots: view(), graph(), gantt(), utilisation(), task(id)>"

    def view(self, width: float = runs.WIDE) -> Picture:
        """Draw an overview of the run: its progress, graph, Gantt chart and errors."""
        status = published_run(progress_of(self._run))
        return sized(partial(runs.run_svg, status), runs.describe(status), width, as_of(self._run))

    def graph(self, width: float = runs.WIDE) -> Picture:
        """Draw the task graph, coloured by state."""
        status = published_run(progress_of(self._run))
        return sized(partial(runs.graph_svg, status), f"graph of {status.id}", width, as_of(self._run))

    def gantt(
        self,
        ax: Any = None,
        width: float = runs.WIDE,
        *,
        start: float | None = None,
        end: float | None = None,
    ) -> Any:
        """Draw the attempts by worker and time. `start` and `end` zoom in, in seconds since the submission."""
        first, last = 0.0 if start is None else start, math.inf if end is None else end
        if not (isinstance(first, Real) and isinstance(last, Real) and 0 <= first < last):
            raise InvalidConfig(
                f"start and end must be seconds since the submission, with start before end, not {start!r} and {end!r}",
                field="start",
            )
        status = published_run(progress_of(self._run))
        if ax is not None:
            matplotlib_axis.gantt(status, ax)
            if start is not None or end is not None:
                ax.set_xlim(start, end)
            return ax
        return sized(
            partial(runs.gantt_svg, status, start=first, stop=last),
            f"attempts of {status.id}",
            width,
            as_of(self._run),
        )

    def utilisation(self, ax: Any = None, width: float = runs.WIDE) -> Any:
        """Draw the number of running attempts over time."""
        status = published_run(progress_of(self._run))
        if ax is not None:
            return matplotlib_axis.utilisation(status, ax)
        return sized(
            partial(runs.utilisation_svg, status), f"utilisation of {status.id}", width, as_of(self._run)
        )

    def task(self, task: Any) -> Picture:
        """Draw the state and attempts of one task, given its id or handle."""
        status = published_run(progress_of(self._run))
        name = getattr(task, "id", task)
        if name not in status.ids:
            raise NoSuchTask(f"{status.id} has no task {name!r}; run.tasks lists them", task=name)
        at, note = status.ids.index(name), as_of(self._run)
        return Picture(lambda theme: with_note(runs.task_svg(status, at, theme=theme), note), f"task {name}")


def workflow_picture(flow: Workflow) -> Picture:
    """Return the picture of a workflow's graph."""
    return sized(partial(flows.workflow_svg, flow), f"workflow {flow.name}, {len(flow)} tasks", flows.WIDE)


def diagram(
    source: Any,
    *,
    start: float | None = None,
    end: float | None = None,
    nodes: Iterable[Any] | None = None,
    kinds: str | Iterable[str] | None = None,
    width: float = diagrams.WIDE,
    by: str | None = None,
    label: str | Callable[[Any], Any] | None = None,
    state: str | bool | Callable[[Any], Any] | Recorded | None = None,
    conversation: str | None = None,
) -> Picture:
    """Return the space-time diagram of any object with a trace: a cluster, a simulation or an agent bus."""
    _check(width)
    chart = build_chart(
        source, by, label, state, conversation, start=start, end=end, nodes=nodes, kinds=kinds
    )
    return sized(partial(diagrams.spacetime_svg, chart), diagrams.describe(chart), width, as_of(source))


def build_chart(
    source: Any,
    by: str | None = None,
    label: str | Callable[[Any], Any] | None = None,
    state: str | bool | Callable[[Any], Any] | Recorded | None = None,
    conversation: str | None = None,
    **options: Any,
) -> SpaceTime:
    """Build a diagram's data. It is laid out by events if requested, or by default if no message took time."""
    if by not in (None, "time", "events"):
        raise InvalidConfig(f"by must be 'time' or 'events', not {by!r}", field="by")
    if conversation is not None:
        source, label = Conversation(source, conversation), label or conversation_label
        if options.get("start") is None:
            options["start"] = source.began
    words = None if label is None else Labels(label)
    if isinstance(state, Recorded):
        options["changes"] = state.changes
    elif state is not None:
        past = source.past if isinstance(source, ViolationView) else source
        if not isinstance(past, Simulation):
            raise InvalidConfig(
                "state= needs the nodes' past states, which only a simulation can replay; record them with ctx.log(...)",
                field="state",
            )
        options["changes"] = changes(
            past, state, [each for each in source.records() if each.kind != "violation"]
        )
    most = MAX_ORDERED_HOPS if by == "events" else MAX_HOPS
    chart = chart_of(source, by=by or "time", label=words, most=most, **options)
    if by is None and chart.is_instantaneous:
        chart = chart_of(source, by="events", label=words, most=MAX_ORDERED_HOPS, **options)
    if words is not None:
        words.check()
    return chart


def film(
    source: Any,
    *,
    start: float | None = None,
    end: float | None = None,
    nodes: Iterable[Any] | None = None,
    kinds: str | Iterable[str] | None = None,
    width: float | None = None,
    state: Selector = None,
    edges: Selector = None,
) -> Film:
    """Return a film of a cluster or a simulation: of its masters, or of the other nodes on their graph."""
    if width is not None:
        _check(width)
    if state is not None or edges is not None or not backend_of(source).deployment.master_ids:
        return graph_film(run_of(source, state, edges, nodes), start, end, kinds, width)
    width = width or films.WIDE
    whole = chart_of(source, start=start, end=end, nodes=nodes, kinds=kinds, most=sys.maxsize)
    chart = whole
    if len(whole.hops) > MAX_FILM_HOPS:
        # By default, show the most recent messages. Leave room for those already in flight at the start.
        late = whole.hops[-MAX_FILM_HOPS * 5 // 6].sent
        chart = chart_of(source, start=late, end=end, nodes=nodes, kinds=kinds, most=MAX_FILM_HOPS)
        if start is not None:
            raise InvalidConfig(
                f"between {whole.start:g} s and {whole.end:g} s there are {len(whole.hops):,} messages, but a film can "
                f"show only {MAX_FILM_HOPS}; choose a shorter interval, such as film(start={late:.3f}, end={whole.end:.3f})",
                field="start",
            )
    followed = course(source.records(), chart)

    def draw(theme: str, moving: bool) -> str:
        return films.film_svg(chart, followed, width, theme, moving=moving)

    return Film(draw, films.describe(chart))


def _check(width: float) -> None:
    if not isinstance(width, int | float) or not PIXELS[0] <= width <= PIXELS[1]:
        raise InvalidConfig(f"width must be {PIXELS[0]} to {PIXELS[1]} pixels, not {width!r}", field="width")


def chart_of(source: Any, *, broken: Iterable[Verdict] = (), **options: Any) -> SpaceTime:
    """Build a diagram's data from an object's trace, marking the violations in `broken`."""
    title = title_of(source)
    host = (
        backend_of(source).deployment.host
        if isinstance(source, ClusterAPI)
        else getattr(source, "host", None)
    )
    wires = getattr(host, "initial_network", None)
    return spacetime(with_violations(source.records(), broken), source.now, title, wires=wires, **options)


def locks_picture(
    found: Sequence[LeaseStatus], title: str, width: float = details.WIDE, note: str = ""
) -> Picture:
    """Return the picture of a list of leases."""
    return sized(
        partial(details.locks_svg, found, title), f"{title}: {plural(len(found), 'lease')}", width, note
    )


# --- custom message labels ----------------------------------------------------------------------------------


class Labels:
    """Labels messages with a field or function that the user chose. Messages without it keep their default label.

    Parameters
    ----------
    label : str or callable
        The name of a field, or a function of a message.

    Examples
    --------
    >>> Labels("ballot")(Record(0, 0.0, "a", "send", payload={"type": "ACCEPT", "ballot": 3}))
    '3'
    """

    def __init__(self, label: str | Callable[[Any], Any]) -> None:
        what = "name a field of messages, or be a function of a message"
        self._fact = FieldSelector(label, "label", what, _field_of, "matches no message")
        self.check = self._fact.check

    def __call__(self, sent: Record) -> str | None:
        """Return the label of a sent message, or None for the default label."""
        found = self._fact(sent.payload)
        return None if found is MISSING else "" if found is None else brief(short(found))


def _field_of(message: Any, name: str) -> Any:
    return message[name] if isinstance(message, dict) else getattr(message, name)


# --- one conversation of agents -----------------------------------------------------------------------------


class Conversation:
    """A trace source for `diagram` that contains only the messages of one conversation.

    Parameters
    ----------
    source : ClusterAPI
        The cluster or simulation.
    name : str
        The conversation's `correlation_id`, or the id of any message in it.
    """

    def __init__(self, source: Any, name: str) -> None:
        self._records = list(_records_of(source.read(lambda: list(source.records())), name))
        if not self._records:
            raise InvalidConfig(
                f"there is no conversation {name!r}; frames.mail() has their names in the column correlation_id",
                field="conversation",
            )
        self.name = f"conversation {name}"
        self.began, self.now = self._records[0].time, self._records[-1].time

    def records(self) -> list[Record]:
        """Return the conversation's send, deliver and drop records."""
        return self._records


def _records_of(records: Iterable[Record], name: str) -> Iterator[Record]:
    text = [
        (each, each.payload)
        for each in records
        if each.kind == "send" and each.payload.__class__ is AgentMessage and each.payload.subject != MORE
    ]
    names = {message.conversation for _, message in text if message.id == name} or {name}
    numbers = {each.message for each, message in text if message.conversation in names}
    return (each for each in records if each.message in numbers)


def conversation_label(message: Any) -> Any:
    """Return the label of a message in a conversation: its type or, for an error reply, the error."""
    if not isinstance(message, AgentMessage) or (message.part and message.in_reply_to and not message.more):
        return None  # the end marker of a streamed reply has no content
    if message.subject == STOP:
        return "cancelled"
    text = content_summary(message)
    return message.type.replace("_", " ") if text is None else text
