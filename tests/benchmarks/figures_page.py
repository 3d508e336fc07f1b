"""Writes the results of benchmarks into their tables, on the manual's page of figures and in this folder's README.

Only the rows that were measured change. If both pages have a table, each keeps its own rows, and a new row goes to the README.
"""

from __future__ import annotations

from pathlib import Path

from paired_rounds import Row, shown

FOLDER = Path(__file__).resolve().parent
PAGES = (FOLDER.parents[1] / "notebooks" / "guide" / "reference" / "figures.md", FOLDER / "README.md")


def write_table(heading: str, rows: list[Row]) -> None:
    """Put the rows into the table under a heading; what several peers do is one line."""
    beside: dict[str, tuple[float, list[str]]] = {}
    for row in rows:
        _, peers = beside.setdefault(row.what, (row.ours, []))
        if row.theirs is not None:
            peers.append(f"{row.peer} {shown(row.theirs)}")
    found = {
        what: f"| {what} | {shown(ours)} | {', '.join(peers)} |" for what, (ours, peers) in beside.items()
    }
    _put_rows(f"## {heading}", found)


def write_rows(header: str, rows: list[list[str]]) -> None:
    """Put rows of cells into the table that has this header line; a row's first cell names it."""
    _put_rows(header, {row[0]: f"| {' | '.join(row)} |" for row in rows})


def _put_rows(mark: str, found: dict[str, str]) -> None:
    """Add or replace lines of the first table from the line `mark` on, on each page that has this line."""
    pages = [page for page in PAGES if mark in page.read_text("utf-8").splitlines()]
    if not pages:
        raise ValueError(f"no page of figures has the line {mark!r}; add the table to one of {PAGES}")
    unwritten = dict(found)
    for page in pages:
        lines = page.read_text("utf-8").splitlines()
        first = next(at for at in range(lines.index(mark), len(lines)) if lines[at].startswith("|"))
        end = next((at for at in range(first, len(lines)) if not lines[at].startswith("|")), len(lines))
        rows = [unwritten.pop(line.split(" | ")[0][2:], line) for line in lines[first + 2 : end]]
        if page == pages[-1]:
            rows += unwritten.values()
        page.write_text("\n".join([*lines[: first + 2], *rows, *lines[end:]]) + "\n", "utf-8")
