"""The film of custom nodes on their graph.

Its clock follows the order of the trace: idle time is skipped, and a message that took no time is still seen to fly.
"""

from __future__ import annotations

import bisect
import itertools
import sys
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from typing import Final

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.film import (
    FLIGHT_SECS,
    HOLD,
    LAST_CHANGE,
    LOST_SECS,
    NOTHING,
    SECONDS,
    Keyframes,
)
from agentflow.notebook.pictures.messages.topology import FEW, PAD, TOP, Stage, describe, usual_width
from agentflow.notebook.pictures.picture import FILM_OF, Film
from agentflow.observe.status.graph_run import GraphRun, Link, Step
from agentflow.observe.status.spacetime import Hop, SpaceTime, spacetime

MAX_MESSAGES: Final = 1200
MAX_CHANGES: Final = 2500
"""Each message and each change of a node is an animation, and browsers slow down with more than a few thousand."""

MAX_CAPTIONS: Final = 120
BEAT_SECS: Final = 0.5
"""The least playing time of a message and of a caption, unless the film would be too long."""

SINGLE_MESSAGES: Final = 60
"""In a film of up to this many messages, those that took no time arrive one by one."""


def graph_film(
    run: GraphRun,
    start: float | None,
    end: float | None,
    kinds: str | Iterable[str] | None,
    width: float | None,
) -> Film:
    """Return the film of a run. A long run loses its uneventful end first, and then some of its messages."""
    wanted = "all" if kinds is None else kinds if isinstance(kinds, str) else list(kinds)
    chart = spacetime(run.records, run.now, start=start, end=end, kinds=wanted, most=sys.maxsize)
    last, notes = _last_time(run, chart, may_shorten=end is None), list(run.notes)
    if chart.start < last < chart.end:
        notes.append(f"the run goes on until {chart.end:.6g} s: see film(start={last:.6g})")
        chart = spacetime(run.records, last, start=start, kinds=wanted, most=sys.maxsize)
    hops = [hop for hop in run.drawable(chart.hops) if hop.ended is None or hop.ended >= chart.start]
    if len(hops) > MAX_MESSAGES:
        notes.append(
            f"{MAX_MESSAGES:,} of {len(hops):,} messages are drawn: select with start=, end= or kinds="
        )
        hops = [hops[at * len(hops) // MAX_MESSAGES] for at in range(MAX_MESSAGES)]
    run, wide = run._replace(notes=notes), width or usual_width(run.graph)
    words = f"{describe(run)}, {chart.start:.4g} s to {chart.end:.4g} s"

    def draw(theme: str, moving: bool) -> str:
        return _GraphFilm(Stage(run, wide - 2 * PAD), chart, hops, moving).document(words, theme)

    return Film(draw, FILM_OF + words)


def _last_time(run: GraphRun, chart: SpaceTime, *, may_shorten: bool) -> float:
    """Return when the film ends."""
    times = {each.seq: each.time for each in run.records if chart.start < each.time <= chart.end}
    changes, hops = [times[step.seq] for step in run.steps if step.seq in times], run.drawable(chart.hops)
    if len(changes) > MAX_CHANGES and changes[MAX_CHANGES] < chart.end:
        if may_shorten:
            return changes[MAX_CHANGES]
        raise InvalidConfig(
            f"between {chart.start:g} s and {chart.end:g} s the nodes change {len(changes):,} times, but a film can show "
            f"only {MAX_CHANGES:,} changes; leave out end=, or choose one before {changes[MAX_CHANGES]:.6g}",
            field="end",
        )
    if may_shorten and len(hops) > MAX_MESSAGES:
        last = max([hops[MAX_MESSAGES // 2].sent, *changes])
        # An algorithm that ends soon after its last change is shown to its end, unlike endless gossip.
        if sum(hop.sent > last for hop in hops) > len(hops) / 3:
            return last
    return chart.end


class _Clock:
    """When each visible record is played. `seqs`, `times` and `shares` have an item for each, in order."""

    def __init__(self, run: GraphRun, chart: SpaceTime, hops: Sequence[Hop]) -> None:
        took = [hop.ended - hop.sent for hop in chart.hops if hop.ended is not None and hop.ended > hop.sent]
        usual = median(took) if took else 1e-9
        arrivals, changes = {hop.ended_seq: hop for hop in hops}, {step.seq: step.node for step in run.steps}
        visible = {*arrivals, *changes, *(hop.sent_seq for hop in hops)}
        visible |= {each.seq for each in run.records if each.kind in ("fault", "ask", "decide")}
        records = [
            each for each in run.records if each.seq in visible and chart.start <= each.time <= chart.end
        ]
        played: dict[int, float] = {}
        changed_at: dict[NodeId, float] = {}
        secs, time = 0.0, chart.start
        for record in records:
            secs += FLIGHT_SECS * min(1.0, (record.time - time) / usual)
            time, hop = record.time, arrivals.get(record.seq)
            if hop is not None and hop.sent == time and not (took and hop.lost):
                since = secs if len(hops) <= SINGLE_MESSAGES else played[hop.sent_seq]
                secs = max(secs, since + FLIGHT_SECS)
            elif record.kind in ("ask", "crash", "restart") and record.node in changed_at:
                # Calls by hand take no time, so the state before one would never be seen.
                secs = max(secs, changed_at[record.node] + BEAT_SECS)
            played[record.seq] = secs
            if record.seq in changes:
                changed_at[changes[record.seq]] = secs
        self.seconds = secs + BEAT_SECS + LOST_SECS + 0.1
        self.seqs, self.times = [each.seq for each in records], [each.time for each in records]
        self.shares = [played[seq] / self.seconds for seq in self.seqs]

    def of_record(self, seq: int) -> float:
        """Return the fraction of the film that has played at a record."""
        count = bisect.bisect_right(self.seqs, seq)
        return self.shares[count - 1] if count else 0.0


class _GraphFilm:
    """Shows each part of a stage for its time."""

    def __init__(self, stage: Stage, chart: SpaceTime, hops: Sequence[Hop], moving: bool) -> None:
        self.stage, self.chart, self.hops, run = stage, chart, hops, stage.run
        self.clock = _Clock(run, chart, hops)
        self.frames = Keyframes(
            min(max(self.clock.seconds / (1 - HOLD), SECONDS[0]), SECONDS[1]), moving=moving
        )
        first = next((each.seq for each in run.records if each.time >= chart.start), sys.maxsize)
        after = next((each.seq for each in run.records if each.time > chart.end), sys.maxsize)
        self.steps = [Step(-1, node, look) for node, look in run.looks(first).items()]
        self.steps += [step for step in run.steps if first <= step.seq < after]
        self.final = run.looks(after)

    def document(self, words: str, theme: str) -> str:
        """Return the complete SVG."""
        stage, chart, frames = self.stage, self.chart, self.frames
        # If the legend cannot list all values, those of the last frame come first.
        looks = [*self.final.values(), *(step.look for step in reversed(self.steps))]
        key, y = stage.legend(looks, self.hops, chart.cuts)
        marks, nodes = self._changes()
        parts = [stage.edges(), marks, *self._cuts(), stage.weights(), nodes, *self._flights(), key]
        parts += [svg.group(0, y + 16, *self._captions()), svg.rect(0, y + 28, stage.width, 4, "p1", 2)]
        parts.append(frames.runs([(0, 0), (1, stage.width)], svg.rect(-1.5, y + 23, 3, 14, "bluefill", 1.5)))
        body = (
            frames.css()
            + svg.caption(PAD, PAD + 11, "replay", words, stage.width)
            + svg.group(PAD, TOP, *parts)
        )
        return svg.document(stage.width + 2 * PAD, TOP + y + 48, body, FILM_OF + words, theme)

    def _changes(self) -> tuple[str, str]:
        """Animate the marked edges and the nodes."""
        stage, looks = self.stage, self.stage.run.looks(-1)
        marks: dict[Link, dict[float, str]] = {}
        nodes: dict[NodeId, dict[float, str]] = {}
        for seq, node, look in self.steps:
            share, ends = self.clock.of_record(seq), {*looks[node].marked, *look.marked}
            looks[node] = look
            nodes.setdefault(node, {})[share] = stage.node(node, look)
            for pair in stage.pairs(node, sorted(ends)):
                marks.setdefault(pair, {})[share] = stage.marked(*pair, looks)
        return "".join(map(self._in_turn, marks.values())), "".join(map(self._in_turn, nodes.values()))

    def _in_turn(self, parts: dict[float, str]) -> str:
        """Show each part from its fraction of the film until a different one follows."""
        begins = [next(same) for _, same in itertools.groupby(parts, parts.get)]
        spans = itertools.pairwise([*begins, 1.0])
        return "".join(self.frames.shown(begin, end, parts[begin]) for begin, end in spans if parts[begin])

    def _cuts(self) -> Iterator[str]:
        for cut in self.chart.cuts:
            end = 1.0 if cut.end is None else self.clock.of_record(cut.end_seq)
            yield self.frames.shown(self.clock.of_record(cut.start_seq), end, self.stage.cut(cut))

    def _flights(self) -> Iterator[str]:
        stage, clock = self.stage, self.clock
        labelled_until = dict.fromkeys(stage.at, 0.0)
        for hop in self.hops:
            (start, stop), part = stage.way(hop), stage.message(hop)
            begin, end = clock.of_record(hop.sent_seq), clock.of_record(hop.ended_seq)
            if hop.ended is None:
                stop, end = start + 0.7 * (stop - start), LAST_CHANGE
                yield self.frames.shown(end, 1.0, stage.message(hop, stop))
            elif hop.lost:
                end = max(end, begin + BEAT_SECS / clock.seconds)
                yield self.frames.shown(end, end + LOST_SECS / clock.seconds, stage.loss(hop))
            # Labels would cover each other, so of the messages from and to a node only one at a time has one.
            if len(stage.at) <= FEW and begin >= max(
                labelled_until[hop.source], labelled_until[hop.destination]
            ):
                labelled_until[hop.source] = labelled_until[hop.destination] = end
                part += svg.text(0, -10, hop.message_label.label, "bluefill halo", 10, "middle", 100)
            # Keyframes have a resolution of 0.01 %.
            end = max(end, begin + 3e-4)
            yield self.frames.flies(begin, end, (start.real, start.imag, stop.real, stop.imag), part)

    def _captions(self) -> Iterator[str]:
        """Divide the film into steps, each with its time and the faults, requests and decisions since the last."""
        chart, clock = self.chart, self.clock
        least = max(BEAT_SECS / clock.seconds, 1 / MAX_CAPTIONS) - 1e-9
        times = {0.0: chart.start}
        for share, time in zip(clock.shares, clock.times, strict=True):
            if share - next(reversed(times)) >= least or share == clock.shares[-1]:
                times[share] = time
        begins = list(times)
        events: list[list[str]] = [[] for _ in begins]
        for each in chart.marks:
            if each.node in self.stage.at and each.kind != "timer":
                events[bisect.bisect_left(begins, clock.of_record(each.seq))].append(
                    f"{each.node}: {each.text}"
                )
        captions = [
            " · ".join([f"{time:.4f} s", *texts[:6]])
            for time, texts in zip(times.values(), events, strict=True)
        ]
        if not clock.seqs:
            captions = [NOTHING]
        drawn = (svg.text(0, 0, caption, "t", 12, width=self.stage.width) for caption in captions)
        yield self._in_turn(dict(zip(begins, drawn, strict=True)))
        yield self.frames.steps([*begins, 1.0], captions)
