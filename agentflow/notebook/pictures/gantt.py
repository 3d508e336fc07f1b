"""The Gantt chart of a run: one row for each worker, one bar for each attempt.

Bars are drawn to scale. Adjacent bars that are too thin to see are merged if they have the same state.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import heapify, heapreplace
from typing import Final

from agentflow._util.text import plural
from agentflow.ids import in_order
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.boxes import number_of
from agentflow.notebook.pictures.labels import Label, placed
from agentflow.notebook.pictures.marks import TONES, mark, vacancy
from agentflow.notebook.pictures.theme import WORDS, tone
from agentflow.observe.status import AttemptStatus, RunStatus
from agentflow.observe.status.milestones import Milestone, during, vacancies

MAX_LANES: Final = 40
MAX_ROWS: Final = 30
LANE: Final = 15.0
BINS: Final = 240
MAX_MARKS: Final = 60
MARKS_PX: Final = 16.0
"""The space above the rows for cluster events."""

BAD: Final = frozenset({"FAILED", "LOST", "TIMED_OUT"})


def gantt(run: RunStatus, width: float) -> tuple[str, float]:
    """Draw all attempts, in lanes where a worker ran several at once, and the cluster's events during the run."""
    side = 110.0
    tries = [each for each in run.tries if each.started >= 0]
    retried = sum(1 for each in tries if each.number > 1)
    lost = sum(1 for each in tries if each.state == "LOST")
    text = (
        plural(len(tries), "attempt")
        + (f", {plural(retried, 'retry', 'retries')}" if retried else "")
        + (f", {lost:,} lost with a worker" if lost else "")
    )
    parts = [svg.caption(0, 11, "attempts by worker", text, width)]
    if not tries:
        none = "no longer available" if run.note else "nothing has started"
        return "".join([*parts, svg.text(0, 38, none, "m", 12)]), 48
    begin = min(run.submitted, min(each.started for each in tries))
    end = max(max(run.now if each.finished is None else each.finished for each in tries), begin + 1e-6)
    scale = (width - side - 4) / (end - begin)
    rows = _rows(tries, run.now)
    if sum(len(lanes) for _, lanes in rows) <= MAX_LANES:
        body, height = _lanes(run, rows, begin, scale, side)
        middles = _middles(rows)
    else:
        body, height = _dense(rows, run.now, begin, end, side, width)
        middles = {}
    top = 34.0 + (MARKS_PX if run.milestones else 0.0)
    for at, label in svg.ticks(0, end - begin, int((width - side) // 80)):
        x = side + at * scale
        parts += [
            svg.line(x, top - 4, x, top - 2 + height, "grid"),
            svg.text(x, 26, label, "m", 10, "middle"),
        ]
    behind, over = _happened(
        during(run.milestones, begin, end), middles, (begin, end, scale, side), top, height
    )
    parts += [*behind, svg.group(0, top, body), *over]
    return "".join(parts), top + height + 4


def _middles(rows: Sequence[tuple[str, list[list[AttemptStatus]]]]) -> dict[str, float]:
    """Return the vertical centre of each worker's row."""
    found, y = {}, 0.0
    for worker, lanes in rows:
        tall = max(LANE * len(lanes), 18)
        found[worker] = y + tall / 2
        y += tall + 4
    return found


def _happened(
    found: Sequence[Milestone],
    middles: Mapping[str, float],
    span: tuple[float, float, float, float],
    top: float,
    height: float,
) -> tuple[list[str], list[str]]:
    """Draw the cluster's events. Return the parts that go behind the bars, and those that go in front.

    A worker's events are drawn in its row, and all others above the rows.
    """
    begin, end, scale, side = span
    behind, over, labels, tones = [], [], [], []
    for each in found[-MAX_MARKS:]:
        x = side + (max(each.time, begin) - begin) * scale
        if each.kind == "leaderless":
            until = end if each.ended is None else min(end, each.ended)
            wide = side + (until - begin) * scale - x
            took = svg.seconds((end if each.ended is None else each.ended) - each.time)
            words = f"no leader for {took}"
            behind.append(vacancy(x, wide, top - 4, height + 2, words))
            labels.append(Label(words, _beside(x + wide / 2, top), 1))
            tones.append("bad")
        elif each.node in middles:
            over.append(svg.hint(each.sentence, mark(each.kind, x, top + middles[each.node])))
        elif each.kind == "elected":
            labels.append(Label(each.sentence, _beside(x, top), 3))
            tones.append("m")
        else:
            over.append(svg.hint(each.sentence, mark(each.kind, x, top - 4)))
            labels.append(Label(each.sentence, _beside(x, top), 2))
            tones.append(TONES[each.kind])
    within = (0.0, top - MARKS_PX - 6, side + (end - begin) * scale + 4, top - 5)
    written = zip(placed(labels, within), tones, strict=True)
    return behind, [*over, *(put.svg(tone) for put, tone in written if put)]


def _beside(x: float, top: float) -> list[tuple[float, float, str]]:
    """Return candidate positions for a label above the rows: centred on its mark, or to either side."""
    places = ((0, "middle"), (0, "end"), (0, ""), (-25, "end"), (25, ""), (-50, "end"), (50, ""))
    return [(x + aside, top - 10, anchor) for aside, anchor in places]


def _rows(tries: Sequence[AttemptStatus], now: float) -> list[tuple[str, list[list[AttemptStatus]]]]:
    """Sort the workers by name, and pack each one's attempts into as few lanes as possible."""
    by_worker: dict[str, list[AttemptStatus]] = {}
    for each in tries:
        by_worker.setdefault(each.worker, []).append(each)
    found = []
    for worker in sorted(by_worker, key=in_order):
        lanes: list[list[AttemptStatus]] = []
        free: list[tuple[float, int]] = []
        for each in sorted(by_worker[worker], key=lambda t: t.started):
            end = now if each.finished is None else each.finished
            if free and free[0][0] <= each.started + 1e-9:
                lane = free[0][1]
                heapreplace(free, (end, lane))
                lanes[lane].append(each)
            else:
                free.append((end, len(lanes)))
                heapify(free)
                lanes.append([each])
        found.append((worker, lanes))
    return found


def _lanes(
    run: RunStatus,
    rows: Sequence[tuple[str, list[list[AttemptStatus]]]],
    begin: float,
    scale: float,
    side: float,
) -> tuple[str, float]:
    critical = frozenset(run.critical)
    room = scale * (
        max(
            run.now if t.finished is None else t.finished for _, lanes in rows for lane in lanes for t in lane
        )
        - begin
    )
    parts, y = [], 0.0
    for worker, lanes in rows:
        tall = max(LANE * len(lanes), 18)
        parts.append(svg.text(side - 10, y + tall / 2 + 4, worker, "t", 11.5, "end", side - 14))
        for i, lane in enumerate(lanes):
            parts += _lane(run, lane, y + i * LANE, begin, scale, side, critical)
        y += tall + 4
        parts.append(svg.line(0, y - 2, side + room, y - 2, "grid"))
    return "".join(parts), y


def _lane(
    run: RunStatus,
    lane: Sequence[AttemptStatus],
    y: float,
    begin: float,
    scale: float,
    side: float,
    critical: frozenset[int],
) -> list[str]:
    parts: list[str] = []
    held: tuple[float, float, str, int] | None = None

    def flush() -> None:
        if held is not None:
            x1, x2, state, count = held
            box = svg.rect(
                x1,
                y + 2,
                max(1.0, x2 - x1),
                LANE - 4,
                f"n-{tone(state)} l-{tone(state)}",
                0,
                " stroke-width='0.8'",
            )
            parts.append(svg.hint(f"{count:,} short attempts, {WORDS[state]}", box) if count > 1 else box)

    for each in lane:
        end = run.now if each.finished is None else each.finished
        x1, x2 = side + (each.started - begin) * scale, side + (end - begin) * scale
        if x2 - x1 < 3.0 and each.state not in BAD:
            if held is not None and held[2] == each.state and x1 - held[1] < 1.0:
                held = (held[0], max(x2, held[1]), each.state, held[3] + 1)
                continue
            flush()
            held = (x1, x2, each.state, 1)
            continue
        flush()
        held = None
        parts.append(_bar(run, each, x1, max(2.0, x2 - x1), y, each.task in critical))
    flush()
    return parts


def _bar(run: RunStatus, each: AttemptStatus, x: float, wide: float, y: float, heavy: bool) -> str:
    name = run.ids[each.task] if each.task < len(run.ids) else "?"
    took = "" if each.finished is None else f" for {svg.seconds(each.finished - each.started)}"
    tip = f"{name}, attempt {each.number} on {each.worker}: {WORDS[each.state]}{took}" + (
        f" ({each.error[:120]})" if each.error else ""
    )
    low = each.state.lower()
    hue = "failed" if each.state in BAD else tone(each.state)
    tinted, lined = f"n-{hue}", f"l-{hue}"
    dashed = " dash" if each.state in ("LOST", "TIMED_OUT", "CANCELLED") else ""
    if wide < 14:
        look = f"s-{low}" if each.state in BAD else f"{tinted} {lined}"
        box = svg.rect(x, y + 1.5, wide, LANE - 3, look, 1.5, " stroke-width='0.8'")
        return svg.hint(tip, box, svg.cross(x + wide / 2, y + LANE / 2, 3) if each.state in BAD else "")
    box = svg.rect(
        x + 0.5,
        y + 1.5,
        wide - 1,
        LANE - 3,
        f"{tinted} {lined}{dashed}",
        2.5,
        f" stroke-width='{2.4 if heavy else 1.1}'",
    )
    sign = "✗ " if each.state in BAD else "↻ " if each.number > 1 else ""
    again = f" #{each.number}" if each.number > 1 else ""
    words = (f"{sign}{name}{again}", f"{sign}{number_of(name)}{again}")
    fitting = next(
        (text for text in words if svg.measure(text, 9.5) < wide - 8), words[0] if wide >= 60 else ""
    )
    text = svg.text(x + 5, y + 11, fitting, "t", 9.5, width=wide - 9) if fitting else ""
    edge = svg.rect(x + wide - 3, y + 1.5, 3, LANE - 3, "s-running", 1) if each.finished is None else ""
    return svg.hint(tip, box, edge, text)


def _dense(
    rows: Sequence[tuple[str, list[list[AttemptStatus]]]],
    now: float,
    begin: float,
    end: float,
    side: float,
    width: float,
) -> tuple[str, float]:
    """Draw concurrency over time instead of bars, with one row for each worker or group of workers."""
    per = -(-len(rows) // MAX_ROWS)
    parts, y = [], 0.0
    room = width - side - 4
    for i in range(0, len(rows), per):
        members = rows[i : i + per]
        tries = [each for _, lanes in members for lane in lanes for each in lane]
        busy = busy_bins(tries, now, begin, end, BINS)
        most = max(max(busy), 1e-9)
        name = members[0][0] if len(members) == 1 else f"{members[0][0]} … +{len(members) - 1}"
        parts.append(svg.text(side - 10, y + 13, name, "t", 11, "end", side - 14))
        d = "".join(
            f"M{svg.n(side + room * k / BINS)} {svg.n(y + 18)}v{svg.n(-16 * level / most)}h{svg.n(room / BINS + 0.2)}V{svg.n(y + 18)}z"
            for k, level in enumerate(busy)
            if level > 0.01
        )
        bad = [each for each in tries if each.state in BAD]
        parts.append(
            svg.hint(
                f"{name}: {len(tries):,} attempts, at most {most:.1f} at once",
                svg.path(d or "M0 0", "s-completed", 0),
            )
        )
        parts += [
            svg.cross(side + ((each.finished or now) - begin) / (end - begin) * room, y + 14, 3)
            for each in bad[:20]
        ]
        y += 22
    return "".join(parts), y


def busy_bins(tries: Sequence[AttemptStatus], now: float, begin: float, end: float, bins: int) -> list[float]:
    """Return the mean number of running attempts in each of `bins` equal intervals.

    Examples
    --------
    >>> busy_bins([AttemptStatus(0, 1, "w", "COMPLETED", 0.0, 1.0), AttemptStatus(1, 1, "w", "COMPLETED", 0.0, 2.0)], 2, 0, 2, 2)
    [2.0, 1.0]
    """
    step = (end - begin) / bins
    change = [0.0] * (bins + 2)
    level = [0.0] * (bins + 1)
    for each in tries:
        first = max(0.0, (each.started - begin) / step)
        last = min(float(bins), ((now if each.finished is None else each.finished) - begin) / step)
        a, b = int(first), int(last)
        if a == b:
            level[a] += max(0.0, last - first)
            continue
        level[a] += a + 1 - first
        level[b] += last - b
        change[a + 1] += 1
        change[b] -= 1
    running, found = 0.0, []
    for i in range(bins):
        running += change[i]
        found.append(round(running + level[i], 9))
    return found


def utilisation(run: RunStatus, width: float, height: float = 120) -> tuple[str, float]:
    """Draw the number of running attempts over time."""
    tries = run.tries
    parts = [svg.caption(0, 11, "utilisation", "running attempts", width)]
    if not tries:
        return "".join([*parts, svg.text(0, 38, "nothing has started", "m", 12)]), 48
    begin = min(run.submitted, min(each.started for each in tries))
    end = max(max(run.now if each.finished is None else each.finished for each in tries), begin + 1e-6)
    side, top = 34.0, 24.0
    busy = busy_bins(tries, run.now, begin, end, BINS)
    most = max(max(busy), 1.0)
    room = width - side - 4
    d = [f"M{svg.n(side)} {svg.n(top + height)}"]
    d += [
        f"V{svg.n(top + height - height * level / most)}H{svg.n(side + room * (k + 1) / BINS)}"
        for k, level in enumerate(busy)
    ]
    d.append(f"V{svg.n(top + height)}Z")
    for at, label in svg.ticks(0, end - begin, int(room // 80)):
        x = side + at * room / (end - begin)
        parts += [
            svg.line(x, top, x, top + height, "grid"),
            svg.text(x, top + height + 13, label, "m", 10, "middle"),
        ]
    for a, b in vacancies(run.milestones, begin, end):
        x, wide = side + (a - begin) * room / (end - begin), (b - a) * room / (end - begin)
        parts.append(vacancy(x, wide, top, height, "no leader"))
    parts.append(svg.path("".join(d), "s-running", 0))
    parts += [
        svg.text(side - 5, top + 8, f"{most:.3g}", "m", 10, "end"),
        svg.text(side - 5, top + height, "0", "m", 10, "end"),
    ]
    return "".join(parts), top + height + 18
