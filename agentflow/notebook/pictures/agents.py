"""The picture of who talks to whom: agents with their mailboxes, and an arrow for each direction of their messages.

The live view shows the same drawing. It finds the agents and arrows by their `data-` attributes.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from agentflow._util.text import distinguished, plural
from agentflow.ids import in_order
from agentflow.notebook.pictures import svg
from agentflow.observe.status.details import MailStatus
from agentflow.observe.status.traffic import Link

WIDTH: Final = 440.0
RING_AGENTS: Final = 8
"""Up to this many agents form a ring. More stand in two facing arcs, where each has a line for its name."""

MAX_AGENTS: Final = 60
MAX_ARROWS: Final = 120
COUNTED_ARROWS: Final = 14
RADIUS: Final = 16.0
LINE: Final = 18.0

Links = Mapping[tuple[str, str], Link]


class Drawing(NamedTuple):
    """SVG elements, and the agents in the order in which `data-agent` and `data-link` number them."""

    body: str
    height: float
    names: list[str]


def agents_svg(boxes: Sequence[MailStatus], links: Links, summary: str, width: float = 560) -> str:
    """Draw the agents and their links as a document."""
    drawn = agents(boxes, links, width - 16)
    body = svg.caption(16, 23, "agents", summary, width - 32) + svg.group(8, 32, drawn.body)
    return svg.document(width, drawn.height + 40, body, f"agents: {summary}")


def agents(boxes: Sequence[MailStatus], links: Links, width: float = WIDTH) -> Drawing:
    """Draw the agents and their links. Of too many, those with failures and then the busiest are drawn."""
    shown = _chosen(boxes, links)
    number = {box.id: at for at, box in enumerate(shown)}
    is_ring = len(shown) <= RING_AGENTS
    hub = None if is_ring else _hub(number, links)
    places, height = (_ring if is_ring else _arcs)(len(shown) - (hub is not None), width)
    radius, centre = RADIUS if is_ring else 5.5, complex(width / 2, height / 2)
    if hub is not None:
        places.insert(number[hub], centre)
    routes = [route for route in links if route[0] in number and route[1] in number]
    routes = sorted(routes, key=lambda route: (not links[route].failed, -links[route].sent, route))[
        :MAX_ARROWS
    ]
    parts = []
    for source, to in sorted(routes, key=lambda route: (bool(links[route].failed), route)):
        link = links[source, to]
        curve = _curve(places[number[source]], places[number[to]], centre, radius, is_ring=is_ring)
        tip = f"{source[:60]} → {to[:60]}: {plural(link.sent, 'message')}, {link.failed:,} failed"
        arrow = _arrow(curve, link, is_counted=len(routes) <= COUNTED_ARROWS)
        parts.append(f"<g data-link='{number[source]} {number[to]}'>{svg.hint(tip, arrow)}</g>")
    room = width / 4
    labels = distinguished([name[:200] for name in number], lambda name: svg.measure(name, 11) <= room - 10)
    for box, place, label in zip(shown, places, labels, strict=True):
        is_large = is_ring or box.id == hub
        disc = _disc(box, place, RADIUS if is_large else radius)
        text = _ring_label(box, label, place, centre) if is_large else _arc_label(box, label, place, width)
        tip = f"{box.id[:200]}: {box.state}"
        if box.state in ("up", "paused"):
            tip += f", {box.waiting:,} of {box.capacity:,} waiting, {box.handled:,} handled, {box.failed:,} failed"
        parts.append(f"<g data-agent='{number[box.id]}'>{svg.hint(tip, disc, text)}</g>")
    left_out = {"agent": len(boxes) - len(shown), "arrow": len(links) - len(routes)}
    if note := " and ".join(plural(count, noun) for noun, count in left_out.items() if count):
        parts.append(svg.text(width / 2, height + 10, f"not drawn: {note}", "m", 11, "middle"))
        height += 16
    return Drawing("".join(parts), height, list(number))


def _chosen(boxes: Sequence[MailStatus], links: Links) -> list[MailStatus]:
    """Return the agents to draw, by name, so that they keep their places."""
    sent: Counter[str] = Counter()
    troubled = {box.id for box in boxes if box.state == "down"}
    for route, link in links.items():
        for name in route:
            sent[name] += link.sent
        if link.failed:
            troubled.update(route)
    ranked = sorted(boxes, key=lambda box: (box.id not in troubled, not box.waiting, -sent[box.id], box.id))
    return sorted(ranked[:MAX_AGENTS], key=lambda box: in_order(box.id))


def _hub(names: Collection[str], links: Links) -> str | None:
    """Return the agent that talks to most of the others, if there is exactly one. It is drawn in the middle."""
    partners = Counter(name for pair in set(map(frozenset, links)) for name in pair)
    hubs = [name for name in names if partners[name] > len(names) / 2]
    return hubs[0] if len(hubs) == 1 else None


# --- geometry: a point is a complex number --------------------------------------------------------------------


def _ring(count: int, width: float) -> tuple[list[complex], float]:
    if count <= 2:
        return [complex(width * (2 * at + 1) / (2 * count), 60) for at in range(count)], 120
    tall = 85 if count <= 4 else 115
    angles = [2 * math.pi * at / count for at in range(count)]
    places = [complex(width * (0.5 + 0.36 * math.sin(a)), 54 + tall * (1 - math.cos(a))) for a in angles]
    return places, max(each.imag for each in places) + 54


def _arcs(count: int, width: float) -> tuple[list[complex], float]:
    rows = math.ceil(count / 2)
    step = max(LINE, 220 / rows)
    places = []
    for at in range(count):
        side, row = divmod(at, rows)
        offset = width * (0.13 + 0.06 * math.sin(math.pi * row / (rows - 1)))
        places.append(complex(width / 2 + (offset if side else -offset), 4 + step * (row + 0.5)))
    return places, rows * step + 8


def _curve(start: complex, end: complex, centre: complex, radius: float, *, is_ring: bool) -> list[complex]:
    """Return the four points of a Bezier curve between two discs. It keeps to the right of the opposite one."""
    if start == end:
        inward = svg.unit(centre - start if is_ring else (centre - start).real) * (2 * radius + 22)
        first, second = start + inward * (1 + 0.7j), start + inward * (1 - 0.7j)
    elif is_ring or centre in (start, end):
        aside = svg.unit(end - start) * (14j if is_ring else 2j)
        first, second = (2 * start + end) / 3 + aside, (start + 2 * end) / 3 + aside
    else:
        # It leaves and arrives horizontally, clear of the neighbours and their names.
        aside = svg.unit(end - start) * 5j
        reach = min(1.0, 0.3 + abs(end - start) / 200)
        first, second = (each + (centre - each).real * reach + aside for each in (start, end))
    before, after = (RADIUS + 5 if each == centre else radius + 5 for each in (start, end))
    return [start + svg.unit(first - start) * before, first, second, end + svg.unit(second - end) * after]


def _along(curve: Sequence[complex], share: float) -> complex:
    return sum(
        (math.comb(3, k) * share**k * (1 - share) ** (3 - k) * each for k, each in enumerate(curve)), 0j
    )


# --- shapes ---------------------------------------------------------------------------------------------------


def _arrow(curve: Sequence[complex], link: Link, *, is_counted: bool) -> str:
    second, end = curve[2:]
    back = svg.unit(second - end) * (8 if is_counted else 5)
    weight = min(3.0, 1 + math.log10(link.sent) / 2) * (1 if is_counted or link.failed else 0.4)
    line, fill = ("badline none", "bad") if link.failed else ("down", "m")
    parts = [
        svg.path(svg.curve([(each.real, each.imag) for each in curve]), line, weight),
        svg.arrowhead(end, back, fill),
    ]
    # Not at the middle, where the arrows across a ring meet.
    at = _along(curve, 0.62)
    if is_counted:
        text = svg.brief(link.sent) + (f", ✗{svg.brief(link.failed)}" if link.failed else "")
        wide = svg.measure(text, 11) + 4
        parts.append(svg.rect(at.real - wide / 2, at.imag - 7, wide, 14, "bg", 5))
        parts.append(svg.text(at.real, at.imag + 4, text, fill, 11, "middle"))
    elif link.failed:
        parts.append(svg.cross(at.real, at.imag, 3.5))
    return "".join(parts)


def _disc(box: MailStatus, place: complex, radius: float) -> str:
    """Draw an agent as a disc that fills from the bottom, as its mailbox does."""
    x, y = place.real, place.imag
    if box.state in ("down", "absent", "closed"):
        mark = svg.cross(x, y, radius * 0.4) if box.state == "down" else ""
        return svg.circle(x, y, radius, "n-cancelled l-cancelled", 1.5) + mark
    state = "failed" if box.waiting >= box.capacity else "running"
    parts = [svg.circle(x, y, radius, f"bg l-{state}{' dash' * (box.state != 'up')}", 2)]
    if box.waiting:
        # One message of a thousand must be visible, and an arc needs two different ends.
        share = min(0.999, max(0.2, box.waiting / box.capacity))
        level = radius * (1 - 2 * share)
        half = math.sqrt(radius**2 - level**2)
        left, right = place + complex(-half, level), place + complex(half, level)
        parts.append(
            svg.path(f"M{svg.xy(left)}A{radius} {radius} 0 {share > 0.5:d} 0 {svg.xy(right)}Z", f"s-{state}")
        )
    return "".join(parts)


def _remark(box: MailStatus, waiting: str) -> tuple[str, str]:
    """Return the most important fact about an agent, and its colour."""
    if box.state != "up":
        return box.state, "bad" if box.state == "down" else "m"
    if box.waiting:
        return waiting, "bad" if box.waiting >= box.capacity else "bluefill"
    return f"✗{svg.brief(box.failed)}" if box.failed else "", "bad"


def _ring_label(box: MailStatus, name: str, place: complex, centre: complex) -> str:
    remark, colour = _remark(box, f"{box.waiting:,} of {box.capacity:,} waiting")
    name_y, remark_y = (-23, -37) if place.imag < centre.imag - 1 else (32, 46)
    return svg.text(place.real, place.imag + name_y, name, "t halo", 12, "middle") + svg.text(
        place.real, place.imag + remark_y, remark, f"{colour} halo", 11, "middle", centre.real * 0.58
    )


def _arc_label(box: MailStatus, name: str, place: complex, width: float) -> str:
    remark, colour = _remark(box, svg.brief(box.waiting))
    outward, anchor = (-1, "end") if place.real < width / 2 else (1, "start")
    x, y = place.real + outward * 10, place.imag + 4
    name = svg.fit(name, min(x, width - x) - svg.measure(remark, 11) - 5, 11)
    after = x + outward * (svg.measure(name, 11) + 5)
    return svg.text(x, y, name, "t", 11, anchor) + (
        svg.text(after, y, remark, colour, 11, anchor) if remark else ""
    )
