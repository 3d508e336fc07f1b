"""Registers how each class is displayed: as text, as HTML, and as a live view.

Displaying an object only reads existing state. It never waits for a node, and it also works after `close`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import Any, Final

from agentflow._util.text import plural
from agentflow._util.views import view
from agentflow.agents.agent import AgentCommunication, status_of
from agentflow.check import Outcome, Verdict
from agentflow.check.custom_nodes import RUNNING
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.handles import MasterHandle, WorkerHandle, backend_of_node
from agentflow.cluster.raftnode import RaftNode
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.core.scheduling import TaskNode, WorkerRegistry, Workflow
from agentflow.core.scheduling.queue import TaskQueue
from agentflow.errors import Refused
from agentflow.labs.algorithms.algorithm import Algorithm, Experiment, Lesson
from agentflow.locks.lock import DistributedLock
from agentflow.model_checker.exploration import Exploration, is_proof
from agentflow.notebook.as_of import as_of, as_of_backend
from agentflow.notebook.custom_nodes import (
    custom_nodes_html,
    custom_nodes_text,
    has_only_custom_nodes,
    verdict_summary,
    violation_graph_html,
    violation_html,
    violation_of,
)
from agentflow.notebook.graph_layout import warm
from agentflow.notebook.html import block, card, clean, escape, folded, image, remark, table
from agentflow.notebook.live import session
from agentflow.notebook.live.agents import agents_still
from agentflow.notebook.live.locks import LocksSection
from agentflow.notebook.pictures import details, panel, report
from agentflow.notebook.pictures.masters import role_label
from agentflow.notebook.pictures.plots import (
    ClusterPlots,
    RunPlots,
    diagram,
    film,
    locks_picture,
    node_picture,
    workflow_picture,
)
from agentflow.notebook.pictures.runs import flow as flows
from agentflow.notebook.pictures.runs import run as runs
from agentflow.notebook.pictures.runs.progress import TaskCounts
from agentflow.notebook.pictures.theme import MARKS, STATES, WORDS
from agentflow.notebook.styling import styled
from agentflow.notebook.terminal import cluster_rich, role_of, run_rich
from agentflow.notebook.waiting import checking_line, waiting_line
from agentflow.observe.status import ClusterStatus, RunStatus, published, published_run
from agentflow.observe.status.details import held, member, registered, waiting_in_queue
from agentflow.observe.status.failures import failure_lines
from agentflow.observe.tables.frames import ClusterFrames, RunFrames
from agentflow.simulation.replaying.determinism import Difference, describe_record
from agentflow.simulation.simulation import Simulation

LINES: Final = 24
"""The maximum number of rows in a text display."""

TABLE_ROWS: Final = 20
TEXT_CAUSES: Final = 5


def _some(lines: Iterable[str], limit: int) -> list[str]:
    found = list(lines)
    more = [f"  and {len(found) - limit:,} more"] if len(found) > limit else []
    return [*found[:limit], *more]


# --- a cluster ---------------------------------------------------------------------------------------------


@view("text", ClusterAPI)
def cluster_text(cluster: ClusterAPI) -> str:
    """Return a summary line, followed by a line for each node."""
    if has_only_custom_nodes(cluster):
        return custom_nodes_text(cluster)
    status = published(backend_of(cluster))
    busy = "last seen busy" if status.is_last_seen else "busy"
    lines = [panel.describe(status)]
    lines += _some((_master_line(row) for row in master_rows(status)), LINES // 2)
    lines += _some(
        (
            f"  {w.id}: {w.status.lower()}, group {w.group}"
            + ("" if w.absent else f", {w.running} of {w.slots} slots {busy}")
            + (f" ({w.note})" if w.note else "")
            for w in status.workers
        ),
        LINES // 2,
    )
    lines += [f"  ! {alert}" for alert in status.alerts[:4]]
    return "\n".join(clean(line) for line in lines)


def _master_line(row: Sequence[Any]) -> str:
    node_id, word, term, commit, applied, last = row
    return (
        f"  {node_id}: {word}"
        if term is None
        else f"  {node_id}: {word} term {term}, commit {commit}, applied {applied} of {last}"
    )


def master_rows(status: ClusterStatus) -> list[tuple[Any, ...]]:
    """Return (id, role or state, term, commit, applied, last) for each master."""
    return [
        (m.id, "down", None, None, None, None)
        if m.state == "down"
        else (m.id, role_of(m, status), m.term, m.commit, m.applied, m.last)
        for m in status.masters
    ]


def _workers_table(status: ClusterStatus) -> str:
    """Return a table with a row for each worker."""
    rows = [(w.id, w.status.lower(), w.group, w.running, w.slots, w.load) for w in status.workers]
    return table("workers", ("id", "status", "group", "running", "slots", "load"), rows, TABLE_ROWS)


def run_rows(status: ClusterStatus) -> list[tuple[Any, ...]]:
    """Return (id, workflow, number of tasks, counts by state) for each run."""
    return [
        (r.id, r.name, sum(r.counts), TaskCounts(r.counts, r.failed_before, status.is_last_seen).text)
        for r in status.runs
    ]


@view("html", ClusterAPI)
def cluster_html(cluster: ClusterAPI) -> str:
    """Return the panel and equivalent tables. A cluster of only custom nodes shows their messages instead."""
    if has_only_custom_nodes(cluster):
        return custom_nodes_html(cluster)
    status = published(backend_of(cluster))
    tables = [
        table(
            "masters", ("id", "role", "term", "commit", "applied", "last"), master_rows(status), TABLE_ROWS
        ),
        _workers_table(status),
    ]
    if status.runs:
        tables.append(table("runs", ("run", "workflow", "tasks", "state"), run_rows(status), TABLE_ROWS))
    return block(
        remark(as_of(cluster)),
        image(panel.cluster_svg(status, opens_log=cluster.moves_time), panel.describe(status)),
        agents_still(cluster),
        LocksSection.still(cluster),
        folded("as tables", *tables),
    )


@view("html", Simulation)
def simulation_html(sim: Simulation) -> str:
    """Return the HTML of `cluster_html`. A simulation of only agents shows their messages instead."""
    return cluster_html(sim) if sim.masters or has_only_custom_nodes(sim) else diagram(sim).html()


@view("html", Difference)
def difference_html(found: Difference) -> str:
    """Show the first event that differs between two runs, after the last events that they share."""
    if not found:
        return block(f"<p>{escape(found.explanation)}</p>")
    ends = ["end of trace" if each is None else describe_record(each) for each in (found.left, found.right)]
    rows = [(each.seq, describe_record(each), "the same") for each in found.before]
    columns = ("event", "in the first run", "in the second run")
    return block(f"<p>{escape(found.explanation)}</p>", table("events", columns, [*rows, (found.seq, *ends)]))


# --- a run -------------------------------------------------------------------------------------------------


@view("text", Run)
def run_text(run: Run) -> str:
    """Return a summary line, followed by the causes of failures and the running and retrying tasks."""
    status = published_run(progress_of(run))
    lines = [runs.describe(status) + (f" ({status.note})" if status.note else "")]
    lines += [f"  {line}" for line in failure_lines(status.causes[:TEXT_CAUSES], len(status.errors))]
    reported = {
        each.task: f", {int(100 * each.progress)} %"
        for each in status.tries
        if each.finished is None and each.progress is not None
    }
    lines += _some(
        (
            f"  {MARKS[row[1]]} {row[0]}: {row[2]}{reported.get(task, '')}"
            for task, row in enumerate(task_rows(status))
            if row[1] in ("RUNNING", "RETRYING")
        ),
        8,
    )
    return "\n".join(clean(line)[:700] for line in lines)


def task_rows(status: RunStatus) -> list[tuple[str, str, str]]:
    """Return (id, state name, state label) for each task."""
    return [
        (task, STATES[state], WORDS[STATES[state]])
        for task, state in zip(status.ids, status.states, strict=False)
    ]


@view("html", Run)
def run_html(run: Run) -> str:
    """Return the progress bar, graph and Gantt chart, and a table of the tasks."""
    note = remark(as_of(run))  # first, because the run may end while it is read
    status = published_run(progress_of(run))
    tables = [report.failures_table(status)] if status.causes else []
    tables += [report.functions_table(status)] if status.tries else []
    rows = (
        (row[0], row[2], ", ".join(status.ids[n] for n in status.needs[i][:6]))
        for i, row in enumerate(task_rows(status))
    )
    tables.append(table("tasks", ("task", "state", "after"), rows, TABLE_ROWS))
    return block(note, image(runs.run_svg(status), runs.describe(status)), folded("as tables", *tables))


# --- a workflow, a node ------------------------------------------------------------------------------------


@view("text", Workflow)
def workflow_text(flow: Workflow) -> str:
    """Return a summary line, followed by a line for each task."""
    ids, needs = flows.workflow_parts(flow)
    lines = (
        f"  {task}" + (f" after {', '.join(ids[n] for n in before[:6])}" if before else "")
        for task, before in zip(ids, needs, strict=True)
    )
    return "\n".join(
        clean(line)[:200] for line in [f"workflow {flow.name}: {len(ids):,} tasks", *_some(lines, LINES)]
    )


@view("html", Workflow)
def workflow_html(flow: Workflow) -> str:
    """Return the graph and a table of the tasks."""
    ids, needs, others = flow.parts()
    usual, special = TaskNode("usual"), dict(others)
    rows = (
        (task, node.priority.name.lower(), ", ".join(before[:6]), node.group, node.retries or None)
        for at, (task, before) in enumerate(zip(ids, needs, strict=True))
        for node in [special.get(at, usual)]
    )
    text = f"workflow {flow.name}, {len(flow):,} tasks"
    tasks = table("tasks", ("task", "priority", "after", "group", "retries"), rows, 10)
    return block(image(flows.workflow_svg(flow), text), folded("as a table", tasks))


@view("html", MasterHandle)
@view("html", WorkerHandle)
def node_html(handle: Any) -> str:
    """Return a node's card, or one line if the node was removed."""
    status = published(backend_of_node(handle))
    known = {*(m.id for m in status.masters), *(w.id for w in status.workers)}
    return (
        node_picture(status, handle.id, as_of_backend(backend_of_node(handle))).html()
        if handle.id in known
        else block(f"<p>{escape(repr(handle))}</p>")
    )


# --- standalone components ------------------------------------------------------------------------------------


@view("html", TaskQueue)
def queue_html(queue: TaskQueue) -> str:
    """Return histograms of the tasks' scores and ages, and the queue's statistics."""
    status = waiting_in_queue(queue)
    stats = queue.stats()
    names = ("enqueued", "dequeued", "retried", "dead_letters", "wait_mean_s", "wait_p99_s", "oldest_s")
    numbers = table("statistics", ("name", "value"), [(name, getattr(stats, name)) for name in names])
    picture = image(details.waiting_svg(status), details.describe_queue(status))
    return block(picture, folded("as a table", numbers))


@view("html", WorkerRegistry)
def registry_html(registry: WorkerRegistry) -> str:
    """Return a picture and a table of the workers."""
    found = registered(registry)
    status = ClusterStatus("registry", 0.0, workers=found)
    rows = _workers_table(status)
    return block(image(panel.workers_svg(status), f"{len(found)} workers"), folded("as a table", rows))


@view("html", AgentCommunication)
def agent_html(agent: AgentCommunication) -> str:
    """Return the agent's mailbox and recent messages."""
    box = status_of(agent)
    rows = table("last messages", ("", "type", "agent", "content"), box.last, TABLE_ROWS)
    text = f"agent {box.id}, {box.state}, {box.waiting} messages waiting"
    return block(image(details.agent_svg(box), text), folded("as a table", rows))


@view("html", RaftNode)
def member_html(node: RaftNode) -> str:
    """Return the card of a Raft node."""
    master = member(node)
    rows = master_rows(ClusterStatus(node.id, 0.0, masters=(master,)))
    facts = table("node", ("id", "role", "term", "commit", "applied", "last"), rows)
    return block(
        image(panel.master_svg(master), f"{node.id}: {role_label(master)}"), folded("as a table", facts)
    )


@view("html", DistributedLock)
def lock_html(lock: DistributedLock) -> str:
    """Return the leases that the lock holds, without querying the database."""
    found = held(lock)
    columns = ("key", "owner", "token", "left [s]")
    rows = table("leases", columns, [(each.key, each.owner, each.token, each.left_s) for each in found])
    picture = locks_picture(found, f"held by {lock.owner}")
    return block(image(picture.svg(), picture.label), folded("as a table", rows))


# --- verdicts -----------------------------------------------------------------------------------------------

OUTCOME_LABELS: Final = {Outcome.VIOLATED: "violated", Outcome.UNKNOWN: "unknown", Outcome.OK: "satisfied"}
"""The label of each outcome, the worst first."""


@view("text", Verdict)
def verdict_text(verdict: Verdict) -> str:
    """Return a summary line, followed by the explanation if that is longer."""
    text = repr(verdict)
    return (
        text
        if verdict.explanation in text
        else f"<Verdict {verdict.outcome}: {verdict.promise}>\n{verdict.explanation}"
    )


@view("html", Verdict)
def verdict_html(verdict: Verdict) -> str:
    """Return the outcome, the properties that were checked, and a diagram if one was violated."""
    if verdict.parts:
        words = block(_outcome_html(verdict), _properties_table(verdict))
    else:
        words = block(f"<pre><code>{escape(verdict_text(verdict))}</code></pre>")
    known = verdict.reproduction
    if not verdict.is_violated or known is None or known.draw is None:
        return words
    return words + violation_graph_html(verdict) + str(verdict.diagram().html())


def _outcome_html(verdict: Verdict) -> str:
    """Return a headline, followed by the explanation unless all properties hold."""
    if verdict:
        return "<h4 class='good'>✓ No violations</h4>"
    first, _, rest = verdict.explanation.partition("\n")
    start = "<h4 class='bad'>✗ violated: " if verdict.is_violated else "<h4>? unknown: "
    return f"{start}{escape(first)}</h4>" + (f"<pre><code>{escape(rest)}</code></pre>" if rest else "")


def _property_label(verdict: Verdict) -> str:
    # After a node was killed, "no node fails" would read as untrue. Programs compare that name, so only the label differs.
    return "no node raises" if verdict and verdict.promise == RUNNING else verdict.promise


def _properties_table(verdict: Verdict) -> str:
    """Return a collapsed table of all checked properties."""
    order = list(OUTCOME_LABELS)
    single = sorted(verdict.promises(), key=lambda each: order.index(each.outcome))
    counts = Counter(each.outcome for each in single)
    summary = ", ".join(
        f"{plural(counts[each], 'property', 'properties')} {text}"
        for each, text in OUTCOME_LABELS.items()
        if counts[each]
    )
    rows = [(_property_label(each), OUTCOME_LABELS[each.outcome], verdict_summary(each)) for each in single]
    return folded(summary, table("properties", ("property", "outcome", ""), rows, len(rows)), is_fact=True)


# --- explorations -------------------------------------------------------------------------------------------


@view("exploring", Exploration)
def exploring_line(found: Exploration) -> Callable[[str], None] | None:
    """Return a function that updates the progress line below the cell, or None if the session is not interactive."""
    if not session.is_interactive():
        return None
    display, lines = session.Display(found), count()
    return lambda line: display.publish({"text/plain": line}, update=next(lines) > 0)


@view("html", Exploration)
def exploration_html(found: Exploration) -> str:
    """Show a proof with a check mark, an incomplete search without one, and a counterexample as a diagram."""
    first, *rest = (found.explanation if found.has_path else str(found)).splitlines()
    rest += found.notes
    more = f"<pre>{escape(chr(10).join(rest))}</pre>" if rest else ""
    if not found.has_path:
        return block(f"<p>{'✓ ' if is_proof(found) else ''}{escape(first)}</p>{more}")
    steps = "".join(
        f"<li>{escape(step)}<div class='sub'>{'<br>'.join(map(escape, step.effects))}</div></li>"
        for step in found.steps
    )
    if found.reached:
        return block(
            f"<p>{escape(first)}</p><ol>{steps}</ol>",
            "<p class='sub'><code>.sim</code> is a simulation paused at the goal.</p>",
        )
    verdict = violation_of(found.sim)
    has_raised = verdict is not None and getattr(verdict.first_bad, "kind", "") == "error"
    return block(
        f"<h4>✗ {'' if has_raised else 'violated: '}{escape(first)}</h4>{more}{violation_html(found.sim, verdict)}",
        folded("steps", f"<ol>{steps}</ol>"),
        "<p class='sub'><code>.sim</code> is a simulation paused at the violation.</p>",
    )


# --- textbook algorithms ------------------------------------------------------------------------------------


@view("html", Algorithm)
def algorithm_html(algorithm: Algorithm) -> str:
    """Return the algorithm's code, with a collapsed list of its rules and assumptions."""
    assumed = [(each.name, each.meaning) for each in algorithm.assumes]
    tables = [table("rules", ("rule", "purpose"), algorithm.rules.items())]
    if assumed:
        tables.append(table("assumptions", ("assumption", "meaning"), assumed))
    return card(
        algorithm.name,
        str(algorithm.source),
        _code(algorithm),
        folded("rules and assumptions", *tables),
    )


@view("html", Lesson)
def lesson_html(lesson: Lesson) -> str:
    """Return the removed rule, its purpose, and the code without it."""
    return card(lesson.name, lesson.why, _code(lesson))


def _code(shown: Experiment) -> str:
    # Inside a card, JupyterLab uses a monospace font for `code` but not for `pre`.
    return f"<pre><code>{escape(shown.code)}</code></pre>"


# --- named views ----------------------------------------------------------------------------

view("plot", ClusterAPI)(ClusterPlots)
view("plot", Run)(RunPlots)
view("diagram", ClusterAPI)(lambda cluster: partial(diagram, cluster))
view("film", ClusterAPI)(lambda cluster: partial(film, cluster))
view("picture", Workflow)(workflow_picture)
view("text", Exploration)(str)
view("waiting", Run)(waiting_line)
view("checking", Run)(checking_line)
view("rich", ClusterAPI)(cluster_rich)
view("rich", Run)(run_rich)
view("styled", ClusterFrames)(lambda frames: partial(styled, frames))
view("styled", RunFrames)(lambda frames: partial(styled, frames))
view("report", ClusterAPI)(lambda cluster: partial(report.cluster_report, cluster))
view("report", Run)(lambda run: partial(report.run_report, run))

# --- live views: anywidget is imported when the first is made ------------------------------------------------


HAS_THREADS: Final = sys.platform != "emscripten"
"""Live views need a thread. Pyodide has none, so it shows static pictures."""


def _live(kind: str, subject: Any, **look: Any) -> Any:
    if not HAS_THREADS:
        raise Refused(
            "a live view needs a thread, which Python in a browser does not support; display the object itself"
        )
    from agentflow.notebook.live import kinds

    return kinds.live(kind, subject, **look)


def _has_live_view(kind: str, subject: Any) -> bool:
    # The live panel needs masters.
    return HAS_THREADS and not (kind == "cluster" and has_only_custom_nodes(subject))


def _displayed(kind: str, subject: Any) -> bool:
    if not _has_live_view(kind, subject):
        return False
    from agentflow.notebook.live import kinds

    return kinds.displayed(kind, subject)


def _for_marimo(kind: str, subject: Any) -> Any:
    if not _has_live_view(kind, subject):
        return None
    from agentflow.notebook.live import kinds

    return kinds.for_marimo(kind, subject)


for _subject, _kind in ((ClusterAPI, "cluster"), (Run, "run"), (Simulation, "player")):
    view("widget", _subject)(partial(_live, _kind))
    view("display", _subject)(partial(_displayed, _kind))
    view("marimo", _subject)(partial(_for_marimo, _kind))

for _part in ("line", "runs", "queue", "workers", "locks", "agents", "messages", "refused"):
    view(f"widget {_part}", ClusterAPI)(partial(_live, _part))

warm()
