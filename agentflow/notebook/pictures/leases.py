"""A lane for each lock over time: its holders with their tokens and renewals, how each lease ended, and who waits.

Live views show this same drawing.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Final

from agentflow._util.text import distinguished, plural, shorten
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.marks import mark
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import term_class
from agentflow.notebook.pictures.time_axis import Band, Piece
from agentflow.observe.status.lease_chart import KeyLane, LeaseChart
from agentflow.observe.status.lease_log import LATE_SECS, Lease

WIDE: Final = 800.0
PAD: Final = 16.0
BAR_PX: Final = 22.0
LANE_PX: Final = 52.0
FONT: Final = 11.0
NAME_CHARS: Final = 40

NARROW_PX: Final = 22.0
"""Consecutive leases that are narrower than this have no labels, and share a tooltip."""

MAX_MARKED: Final = 12
"""How many of a lane's leases that ended badly are drawn singly, however narrow they are."""

AHEAD_SHARE: Final = 0.3
"""The largest part of the axis that lies in the future, where the held leases expire."""

_FAULTS: Final = {"pause": "was paused", "resume": "was resumed", "crash": "crashed", "remove": "was removed"}
_ENDINGS: Final = {
    "held": "still held",
    "released": "released",
    "expired": "expired",
    "forced": "released by force",
    "unknown": "its end was not observed",
}


def leases_svg(chart: LeaseChart, width: float = WIDE, theme: str = "auto") -> str:
    """Draw a chart as a picture of its own."""
    room = width - 2 * PAD
    body, height = lanes(chart, room)
    parts = svg.group(PAD, 12, svg.caption(0, 11, "locks", summary(chart), room), svg.group(0, 20, body))
    return svg.document(width, height + 42, parts, f"locks: {summary(chart)}", theme)


def summary(chart: LeaseChart) -> str:
    """Count the keys."""
    text = f"{chart.held:,} of {plural(chart.keys, 'key')} held"
    text += f", {chart.contended:,} with waiters" if chart.contended else ""
    return text + (f", {len(chart.lanes)} shown" if len(chart.lanes) < chart.keys else "")


def lanes(chart: LeaseChart, width: float) -> tuple[str, float]:
    """Draw the latest incident, the time axis, the lanes and a legend. Return them with their height."""
    if not chart.lanes:
        return svg.text(0, 16, "no lock has been used", "m"), 22
    story = svg.wrapped(text, width * 0.9, 13) if (text := headline(chart)) else []
    parts = [svg.text(0, 15 + 18 * row, line, "t b", 13) for row, line in enumerate(story)]
    top = 18 * len(story) + 24.0
    bottom = top + LANE_PX * len(chart.lanes)
    keys = distinguished([lane.key for lane in chart.lanes], lambda key: svg.measure(key, 12) <= width / 5)
    left = max(svg.measure(key, 12) for key in keys) + 14
    band = _band(chart, left, width - left - 10)
    now_x = band.x(chart.end) if chart.is_active else math.inf
    for tick in band.ticks():
        if abs(tick.x - now_x) > 40 and tick.x + svg.measure(tick.label, FONT) / 2 < width:
            parts.append(svg.text(tick.x, top - 8, tick.label, "m", FONT, "middle"))
            parts.append(svg.line(tick.x, top - 5, tick.x, top, "wire"))
    if chart.is_active:
        parts.append(svg.text(min(now_x, width - 14), top - 8, "now", "t b", FONT, "middle"))
    for row, (lane, key) in enumerate(zip(chart.lanes, keys, strict=True)):
        name = svg.hint(lane.key, svg.text(0, 15, key, "t", 12))
        parts.append(svg.group(0, top + LANE_PX * row, name, _lane(lane, band, chart.end)))
    legend, height = _legend(chart, width)
    return "".join([*parts, svg.group(0, bottom + 4, legend)]), bottom + 4 + height


def _band(chart: LeaseChart, left: float, wide: float) -> Band:
    span = max(chart.end - chart.start, 1e-3)
    held = [lease for lane in chart.lanes for lease in lane.leases[-1:] if lease.ending == "held"]
    # A whole lease, not what is left of it, or the axis would jump at every renewal.
    longest = max((each.expires - (each.start, *each.renewals)[-1] for each in held), default=0.0)
    ahead = min(longest, span * AHEAD_SHARE / (1 - AHEAD_SHARE))
    return Band((Piece(chart.start, chart.start + span + ahead, left, wide),))


def _lane(lane: KeyLane, band: Band, now: float) -> str:
    left = band.x(band.start)
    notable = [lease for lease in lane.leases if lease.ending != "released"][-MAX_MARKED:]
    tokens = {lease.token for lease in notable}

    def is_narrow(lease: Lease) -> bool:
        return lease.token not in tokens and band.x(lease.end) - band.x(lease.start) < NARROW_PX

    parts = [svg.rect(left, 0, band.right - left, BAR_PX, "soft", 3)]
    for are_narrow, group in itertools.groupby(lane.leases, is_narrow):
        leases = list(group)
        parts += [_slivers(leases, band)] if are_narrow else [_bar(lease, band) for lease in leases]
    # Drawn last, since the next lease begins where one ends.
    parts += [
        svg.hint(describe(lease), _end_mark(lease.ending, band.x(lease.end), BAR_PX / 2))
        for lease in notable
        if lease.ending in ("expired", "forced")
    ]
    if lane.waits:
        spans = _joined([(band.x(wait.start), band.x(min(wait.end, now))) for wait in lane.waits])
        names = list(dict.fromkeys(wait.holder.name for wait in lane.waits))
        line = "".join(f"M{n(start)} {n(BAR_PX + 4)}H{n(end)}" for start, end in spans)
        parts.append(svg.hint(f"waited: {_some(names[:8], len(names))}", svg.path(line, "l-retrying dot", 3)))
    text = status(lane)
    parts.append(
        svg.hint(text, svg.text(left, BAR_PX + 19, svg.fit(text, band.right - left, FONT), "m", FONT))
    )
    return "".join(parts)


def _bar(lease: Lease, band: Band) -> str:
    start, end, colour = band.x(lease.start), band.x(lease.end), term_class(lease.token)
    parts = [svg.rect(start, 0, max(1.5, end - start - 1), BAR_PX, f"t{colour}", 3)]
    if lease.ending == "held":
        parts.append(svg.rect(end, 0.5, band.x(lease.expires) - end, BAR_PX - 1, f"a{colour} dash", 3))
    renewals = sorted({3 * round(band.x(at) / 3) for at in lease.renewals if at > band.start})
    if renewals:
        parts.append(svg.path("".join(f"M{x} {n(BAR_PX)}v-5h-1.5v5" for x in renewals), f"k{colour}", 0))
    faults = [(band.x(each.time), each.kind) for each in lease.faults[-4:] if each.time >= band.start]
    parts += [mark(kind, x, BAR_PX / 2) for x, kind in faults]
    # The label takes the widest stretch between the marks.
    stretches = itertools.pairwise([start, *(x for x, _ in faults), end])
    first, last = max(stretches, key=lambda pair: pair[1] - pair[0])
    token, holder = f"#{lease.token}", lease.holder
    labels = [f"{token} {holder}", f"{token} {holder.name}", f"{token} {shorten(holder.name, 12)}", token]
    if label := next((each for each in labels if svg.measure(each, FONT) <= last - first - 12), ""):
        parts.append(svg.text((first + last) / 2, 14, label, f"k{colour}", FONT, "middle"))
    return svg.hint(describe(lease), *parts)


def _slivers(leases: Sequence[Lease], band: Band) -> str:
    """Draw brief leases as one shape, whose size does not grow with their number."""
    spans = _joined([(band.x(each.start), band.x(each.end) - 1) for each in leases])
    line = "".join(f"M{n(start)} {n(BAR_PX / 2)}H{n(end)}" for start, end in spans)
    first, last = leases[0], leases[-1]
    text = (
        f"{len(leases):,} leases, from token {first.token} ({first.holder}) to {last.token} ({last.holder})"
    )
    return svg.hint(describe(first) if first is last else text, svg.path(line, "l-ready", BAR_PX))


def _joined(spans: list[tuple[float, float]]) -> list[tuple[float, float]]:
    """Widen intervals of pixels until they are visible, and merge those that then touch."""
    found: list[tuple[float, float]] = []
    for start, end in sorted(spans):
        first, last = found.pop() if found and start < found[-1][1] + 0.9 else (start, start + 3)
        found.append((first, max(last, end, start + 1)))
    return found


def _end_mark(ending: str, x: float, y: float) -> str:
    return mark("timer" if ending == "expired" else "violation", x, y)


def _legend(chart: LeaseChart, width: float) -> tuple[str, float]:
    """Explain the symbols that the chart uses."""
    leases = [lease for lane in chart.lanes for lease in lane.leases]
    endings = {lease.ending for lease in leases}
    faults = {each.kind for lease in leases for each in lease.faults if each.time >= chart.start}
    is_renewed = any(at > chart.start for lease in leases for at in lease.renewals)
    entries = [
        ("token", bool(leases), svg.text(7, 11, "#", "t", FONT, "middle")),
        ("renewal", is_renewed, svg.rect(0, 1, 14, 12, "t0", 2) + svg.rect(6, 8, 1.5, 5, "k0")),
        ("time left", "held" in endings, svg.rect(0.5, 1.5, 13, 11, "a0 dash", 2)),
        ("waiting", any(lane.waits for lane in chart.lanes), svg.path("M0 7H15", "l-retrying dot", 3)),
        ("paused", "pause" in faults, mark("pause", 7, 7)),
        ("crashed", bool(faults & {"crash", "remove"}), mark("crash", 7, 7)),
        *((ending, ending in endings, _end_mark(ending, 7, 7)) for ending in ("expired", "forced")),
    ]
    parts, x, y = [], 0.0, 0.0
    for word, is_used, symbol in entries:
        if not is_used:
            continue
        wide = 32 + svg.measure(word, FONT)
        if x + wide > width:
            x, y = 0.0, y + 18
        parts.append(svg.group(x, y, symbol, svg.text(19, 11, word, "m", FONT)))
        x += wide
    return "".join(parts), y + 16


# --- words ---------------------------------------------------------------------------------------------------


def headline(chart: LeaseChart) -> str:
    """Tell of the latest lease that was lost or is running out, and of its successor."""
    incidents = [
        (lease, following, lane.key)
        for lane in chart.lanes
        for lease, following in itertools.zip_longest(lane.leases, lane.leases[1:])
        if lease.ending in ("expired", "forced") or (lease.ending == "held" and _trouble(lease))
    ]
    if not incidents:
        return ""
    lease, following, key = max(incidents, key=lambda each: each[0].end)
    subject = f"token {lease.token} of {_short(key)}"
    if lease.ending == "forced":
        text = f"{subject} was released by force" + (f" ({_short(lease.reason)})" if lease.reason else "")
    else:
        fate = f"expires in {svg.seconds(lease.expires - lease.end)}" if lease.ending == "held" else "expired"
        text = f"{_trouble(lease) or f'{_short(lease.holder.name)} did not renew'}, so {subject} {fate}"
    if following is not None:
        text += f"; {_short(str(following.holder))} took over with token {following.token}"
    return text


def _trouble(lease: Lease) -> str:
    """Say what keeps a holder from renewing, if anything does."""
    last = lease.faults[-1] if lease.faults else None
    if last is None or last.kind == "resume" or any(at > last.time + LATE_SECS for at in lease.renewals[-1:]):
        return ""
    return f"{_short(last.node)} {_FAULTS[last.kind]}"


def status(lane: KeyLane) -> str:
    """Say who waits for a key, and who holds it."""
    facts = [f"{lane.waiting:,} waiting: {_some(lane.waiters, lane.waiting)}"] if lane.waiting else []
    for lease in lane.leases[-1:]:
        who = f"{shorten(str(lease.holder), 60, keep_end=True)}, token {lease.token}"
        if lease.ending == "held":
            facts.append(f"held by {who}, {svg.seconds(lease.expires - lease.end)} left")
        else:
            facts.append(f"last held by {who}, {_ENDINGS[lease.ending]}")
    return " · ".join(facts) or "not used in this interval"


def describe(lease: Lease) -> str:
    """Return the tooltip of a lease."""
    facts = [f"token {lease.token}: {lease.holder}", svg.seconds(lease.end - lease.start)]
    facts += [f"{each.node} {_FAULTS[each.kind]}" for each in lease.faults[-4:]]
    return ", ".join([*facts, _ENDINGS[lease.ending]]) + (f": {lease.reason[:200]}" if lease.reason else "")


def _some(names: Sequence[str], count: int) -> str:
    return ", ".join(map(_short, names)) + (", …" if count > len(names) else "")


def _short(name: str) -> str:
    return shorten(name, NAME_CHARS, keep_end=True)
