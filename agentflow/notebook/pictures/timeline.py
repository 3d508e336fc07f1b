"""Draws leaders and candidates over time."""

from __future__ import annotations

import math
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.labels import Label, placed
from agentflow.notebook.pictures.marks import mark, vacancy
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import term_class
from agentflow.observe.status import ClusterStatus
from agentflow.observe.status.milestones import WORDS
from agentflow.observe.tables.elections import Candidacy, Reign

MAX_TERMS: Final = 10
MAX_CANDIDATES: Final = 12
GAP_PX: Final = 70.0
"""The width of an interval without a leader, regardless of its duration."""

MARK_PX: Final = 11.0
"""The width of the mark at the end of a term's bar."""

TOP: Final = 36.0


def elections(status: ClusterStatus, width: float) -> tuple[str, float]:
    """Draw a bar for each term, a mark for how it ended, and the intervals without a leader.

    Bars are as long as the terms where there is room, and never too short for the leader's name.
    """
    lost = sum(1 for stand in status.candidacies if stand.outcome == "lost")
    text = f"{len(status.reigns)} won" + (f", {plural(lost, 'candidate')} lost" if lost else "")
    parts = [svg.caption(0, 11, "elections", text, width - 90)]
    if not status.reigns:
        return "".join([*parts, svg.text(0, 40, "no leader yet", "m", 12)]), 56
    gaps = status.vacant
    vacant = bool(gaps) and gaps[-1][1] >= status.now and status.reigns[-1].ended is not None
    widest = min(120.0, max(svg.measure(reign.leader, 11) for reign in status.reigns) + 2 * MARK_PX)
    fits = int((width - GAP_PX * vacant + GAP_PX) // (widest + GAP_PX))
    reigns = status.reigns[-min(MAX_TERMS, max(1, fits)) :]
    left = len(status.reigns) - len(reigns)
    room = width - GAP_PX * (len(reigns) - 1 + vacant)
    least = min(widest, room / len(reigns))
    lengths = [max(0.0, (each.ended or status.now) - each.started) for each in reigns]
    spare, total = room - least * len(reigns), sum(lengths) or 1.0
    x = 0.0
    for i, reign in enumerate(reigns):
        wide = least + spare * lengths[i] / total
        is_last = i + 1 == len(reigns)
        until = status.now if is_last else reigns[i + 1].started
        vacancy_secs = 0.0 if reign.ended is None else until - reign.ended
        following = x + wide + GAP_PX
        if vacancy_secs > 0 and (vacant or not is_last):
            parts.append(_gap(x + wide, GAP_PX, vacancy_secs, is_last))
        elif not is_last:
            wide += GAP_PX - MARK_PX  # it led until the next term began, so a gap would mislead
        parts.append(_reign(reign, x, wide, status.now))
        end = next((m for m in status.milestones if m.node == reign.leader and m.time == reign.ended), None)
        if end is not None and end.kind in WORDS:
            parts.append(svg.hint(end.sentence, mark(end.kind, x + wide, 38)))
        x = following
    if left:
        parts.append(svg.text(width, 11, f"and {left:,} earlier", "m", 11, "end"))
    return "".join(parts), 56


def _reign(reign: Reign, x: float, wide: float, now: float) -> str:
    colour = term_class(reign.term)
    took = svg.seconds((reign.ended or now) - reign.started)
    return svg.hint(
        f"term {reign.term}: {reign.leader} from {reign.started:.3f} s for {took}",
        svg.rect(x, 20, wide, 36, f"t{colour}", 4),
        svg.text(x + 7, 34, f"term {reign.term}", f"k{colour}", 11, width=wide - 9),
        svg.text(x + 7, 49, reign.leader, f"k{colour}", 11, width=wide - 9),
    )


def _gap(x: float, room: float, length: float, still: bool) -> str:
    """Draw a bracket under a leaderless interval, labelled with its duration."""
    look = "bad b" if still else "m"
    middle = x + room / 2 + 3
    return svg.hint(
        f"no leader for {svg.seconds(length)}",
        svg.path(f"M{n(x + 2)} 52v4h{n(room - 4)}v-4", "badline none", 1),
        svg.text(middle, 34, "no leader", look, 10, "middle"),
        svg.text(middle, 49, svg.seconds(length), look, 10, "middle", room),
    )


def election_timeline(status: ClusterStatus, width: float) -> tuple[str, float]:
    """Draw a row for each master, to scale: leaderships, lost candidacies, downtime and leaderless intervals."""
    names = [master.id for master in status.masters]
    for who in (
        *(reign.leader for reign in status.reigns),
        *(stand.candidate for stand in status.candidacies),
    ):
        if who not in names:
            names.append(who)
    hidden = max(0, len(names) - MAX_CANDIDATES)
    names = names[:MAX_CANDIDATES]
    row = {name: TOP + 4 + 30 * i for i, name in enumerate(names)}
    side = min(110.0, max([svg.measure(name, 11.5) + 14 for name in names], default=60.0))
    end = max(status.now, 1e-3)
    scale = (width - side - 6) / end
    height = TOP + 4 + 30 * len(names)
    note = "filled: leader · dashed: lost election · red: no leader"
    parts = [svg.caption(0, 11, "elections", note, width)]
    for at, label in svg.ticks(0, end, int((width - side) // 80)):
        x = side + at * scale
        parts += [svg.line(x, TOP, x, height - 4, "grid"), svg.text(x, height + 10, label, "m", 10, "middle")]
    labels: list[Label] = []
    for a, b in status.vacant:
        x1, wide, words = side + a * scale, max(1.5, (b - a) * scale), f"no leader for {svg.seconds(b - a)}"
        parts.append(vacancy(x1, wide, TOP, height - TOP - 4, words, 3))
        places = [(x1 + wide / 2, TOP - 6, "middle"), (x1 + wide, TOP - 6, "end"), (x1, TOP - 6, "")]
        labels.append(Label(words, places, 1, 10, math.inf))
    for name, y in row.items():
        parts.append(svg.text(side - 10, y + 13, name, "t", 11.5, "end", side - 14))
        parts.append(svg.line(side, y + 9, side + end * scale, y + 9, "wire"))
        for a, b in _down(status, name):
            x1, x2 = side + a * scale, side + b * scale
            parts.append(svg.line(x1, y + 9, x2, y + 9, "halo") + svg.line(x1, y + 9, x2, y + 9, "down dot"))
    parts += [_timeline_reign(each, row, side, scale, status.now) for each in status.reigns[-2000:]]
    parts += [
        _stand(each, row[each.candidate], side, scale, status.now)
        for each in status.candidacies[-2000:]
        if each.candidate in row and each.outcome != "won"
    ]
    parts += [
        svg.hint(
            f"{each.sentence} at {each.time:.3f} s",
            mark(each.kind, side + each.time * scale, row[each.node] + 9),
        )
        for each in status.milestones[-2000:]
        if each.kind in WORDS and each.node in row
    ]
    parts += [put.svg("bad") for put in placed(labels, (side - 30, 14, width, TOP)) if put]
    if hidden:
        parts.append(svg.text(0, height + 10, f"and {hidden} more nodes", "m", 10.5, width=side))
    return "".join(parts), height + 16


def _down(status: ClusterStatus, node: str) -> list[tuple[float, float]]:
    """Return the intervals in which a node was not up."""
    found: list[tuple[float, float]] = []
    since: float | None = None
    for each in status.milestones:
        if each.node != node or each.kind not in WORDS:
            continue
        back = each.kind in ("restart", "resume")
        if back and since is not None:
            found.append((since, each.time))
        since = None if back else each.time if since is None else since
    return found if since is None else [*found, (since, status.now)]


def _stand(stand: Candidacy, y: float, side: float, scale: float, now: float) -> str:
    """Draw a candidacy that was not won."""
    wide = max(6.0, ((stand.decided or now) - stand.started) * scale)
    text = f"{stand.candidate} campaigned for term {stand.term}: {stand.outcome}, {stand.votes} of {stand.voters} votes ({stand.cause})"
    look = f"a{term_class(stand.term)} none dash"
    return svg.hint(
        text, svg.rect(side + stand.started * scale, y + 1.5, wide, 15, look, 3, " stroke-width='1.4'")
    )


def _timeline_reign(reign: Reign, row: dict[str, float], side: float, scale: float, now: float) -> str:
    if reign.leader not in row:
        return ""
    x, y = side + reign.started * scale, row[reign.leader]
    wide = max(2.0, ((reign.ended or now) - reign.started) * scale)
    colour = term_class(reign.term)
    label = f"term {reign.term}"
    inside = [each for each in (label, str(reign.term)) if svg.measure(each, 10.5) + 12 <= wide]
    shown = (
        svg.text(x + 6, y + 13, inside[0], f"k{colour}", 10.5)
        if inside
        else svg.text(x - 5, y + 13, label, "m halo", 10.5, "end")
        if x - side > 60
        else ""
    )
    return svg.hint(
        f"{reign.leader} was the leader in term {reign.term} from {reign.started:.3f} s for {svg.seconds((reign.ended or now) - reign.started)}",
        svg.rect(x, y, wide, 18, f"t{colour}", 3),
        shown,
    )
