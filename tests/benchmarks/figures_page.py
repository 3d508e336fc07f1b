"""Writes the results of benchmarks into the tables on the manual's page of figures.

Only the table under one heading changes, and only in the rows that were measured.
"""

from __future__ import annotations

from pathlib import Path

from paired_rounds import Row, shown

PAGE = Path(__file__).resolve().parents[2] / "notebooks" / "guide" / "reference" / "figures.md"


def write_table(heading: str, rows: list[Row], page: Path = PAGE) -> None:
    """Put the rows into the table under a heading; what several peers do is one line."""
    beside: dict[str, tuple[float, list[str]]] = {}
    for row in rows:
        _, peers = beside.setdefault(row.what, (row.ours, []))
        if row.theirs is not None:
            peers.append(f"{row.peer} {shown(row.theirs)}")
    found = {
        what: f"| {what} | {shown(ours)} | {', '.join(peers)} |" for what, (ours, peers) in beside.items()
    }
    _put_rows(f"## {heading}", found, page)


def write_rows(header: str, rows: list[list[str]], page: Path = PAGE) -> None:
    """Put rows of cells into the table that has this header line; a row's first cell names it."""
    _put_rows(header, {row[0]: f"| {' | '.join(row)} |" for row in rows}, page)


def _put_rows(mark: str, found: dict[str, str], page: Path) -> None:
    """Add or replace lines of the first table from the line `mark` on."""
    lines = page.read_text("utf-8").splitlines()
    after = lines.index(mark)
    first = next(at for at in range(after, len(lines)) if lines[at].startswith("|"))
    last = next((at for at in range(first, len(lines)) if not lines[at].startswith("|")), len(lines))
    head, old = lines[first : first + 2], {line.split(" | ")[0][2:]: line for line in lines[first + 2 : last]}
    page.write_text(
        "\n".join([*lines[:first], *head, *(old | found).values(), *lines[last:]]) + "\n", "utf-8"
    )
