"""Makes a failing program short, by removing cells, then options, then the traits of its functions.

The oracle runs each candidate first, so one that lacks a definition is rejected in milliseconds.
"""

import ast
import re
import time

from programs import CLOSE, SEPARATOR
from writer import CATCHING, OPTIONS, TRAITS


def shrink_program(source, still_fails, secs):
    """Return the shortest program found in `secs` for which `still_fails` is true."""
    deadline = time.monotonic() + secs

    def is_accepted(candidate):
        return time.monotonic() < deadline and still_fails(candidate)

    source = remove_restart(source, is_accepted)
    if is_accepted(candidate := re.sub(r"^shrink\(.*\n\n", "", source, flags=re.MULTILINE)):
        source = candidate
    while True:
        shorter = remove_phrases(remove_cells(source, is_accepted), is_accepted)
        if shorter == source:
            return source
        source = shorter


def remove_restart(source, is_accepted):
    candidate = source.partition(CLOSE)[0] + CLOSE + "\n"
    return candidate if source.count(CLOSE) > 1 and is_accepted(candidate) else source


def remove_cells(source, is_accepted):
    first, *cells, last = source.split(SEPARATOR)
    size = len(cells)
    while size := size // 2:
        for start in reversed(range(0, len(cells), size)):
            kept = without_unused(without(cells, start, start + size))
            if kept != cells and is_accepted(SEPARATOR.join([first, *kept, last])):
                cells = kept
    return SEPARATOR.join([first, *cells, last])


def without(cells, start, stop):
    """Remove a range of cells, and the later ones that use a name which only removed cells define."""
    kept, defined, missing = [], set(), set()
    for index, cell in enumerate(cells):
        nodes = list(ast.walk(ast.parse(cell)))
        used = {node.id for node in nodes if isinstance(node, ast.Name)}
        names = set(re.findall(r"^(?:def |async def |class )?(\w+)(?: = |\(.*:$|:$)", cell, re.MULTILINE))
        if "cluster" in names:
            # What belongs to a closed cluster must not be used with the next one.
            missing |= {name for name in defined if name[-1].isdigit()}
            defined = set()
            kept.append(cell)
        elif start <= index < stop or (used - names) & missing:
            missing |= names - defined
        else:
            kept.append(cell)
            defined |= names
            missing -= names
    return kept


def without_unused(cells):
    """Remove the definitions of functions that no other cell names."""
    for cell in reversed(cells):
        if definition := re.fullmatch(r"(?:async )?def (\w+).*(\n .*)*", cell):
            others = [each for each in cells if each != cell]
            if not re.search(rf"\b{definition[1]}\b", "\n".join(others)):
                cells = others
    return cells


def remove_phrases(source, is_accepted):
    options = [option for choices in OPTIONS for option in choices]
    phrases = [
        f", {option}"
        for option in (*options, CATCHING, "cache='cache'", "cache=af.Cache('cache', max_age=86_400)")
    ]
    phrases += [f"\n{way}".replace("\n", "\n" + " " * 8) for ways in TRAITS.values() for way in ways]
    phrases += re.findall(r", (?:objects|memory_limit|codec_check|keep_bytes|concurrency)=[^,)]+", source)
    for phrase in phrases:
        if phrase in source and is_accepted(candidate := source.replace(phrase, "")):
            source = candidate
    return source
