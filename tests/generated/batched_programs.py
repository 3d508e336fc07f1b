"""Rewrites a generated program, so that most of its maps have `batch_size=`.

Such a map calls `f_rows`, which calls `f` on each row. The oracle calls `f` itself, so the answers stay the same.
"""

import ast
import random
import re

from programs import SEPARATOR, write_program
from sequential import ROWS_SUFFIX

SIZES = (1, 2, 2, 3, 3, 5, 8, 64)

MAPPING = re.compile(r"(cluster|inner|flow\d+)\.(map|starmap|imap|apply)")
DEFINITION = re.compile(r"(async )?def (f\d+)\(")


def write_batched_program(seed, on):
    rng = random.Random(f"batched {on} {seed}")
    cells = write_program(seed, on).split(SEPARATOR)
    maps = maps_by_function(SEPARATOR.join(cells))
    chosen = {}
    for cell in cells:
        if (definition := DEFINITION.match(cell)) and (name := definition[2]) not in chosen:
            calls = maps.get(name, [])
            is_refused = "return inner" in cell or any("chunksize=" in ast.unparse(each) for each in calls)
            is_chosen = calls and not is_refused and rng.random() < 0.85
            chosen[name] = function_of_rows(rng, definition, calls[0]) if is_chosen else ""
    rewritten = []
    for cell in cells:
        rewritten.append(with_batch_sizes(rng, cell, chosen))
        if (definition := DEFINITION.match(cell)) and chosen[definition[2]]:
            rewritten.append(chosen[definition[2]])
    return SEPARATOR.join(rewritten)


def maps_by_function(source):
    """Return the calls that map each function, by its name."""
    found = {}
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and MAPPING.fullmatch(ast.unparse(node.func)):
            found.setdefault(ast.unparse(node.args[0]), []).append(node)
    return found


def function_of_rows(rng, definition, call):
    """Write the function that a map calls in place of the defined one. It may change the arguments that it got."""
    keyword, name = definition[1] or "", definition[2]
    rows = "zip(x, y, strict=True)" if has_two_columns(call) else "[(each, y) for each in x]"
    lines = [f"{keyword}def {name}{ROWS_SUFFIX}(x, y=None):", f"rows = separate({rows})"]
    if rng.random() < 0.3:
        lines.append("scribble((x, y))")
    lines.append(f"return [{'await ' * bool(keyword)}{name}(*row) for row in rows]")
    return "\n    ".join(lines)


def has_two_columns(call):
    _, items, *others = call.args
    if call.func.attr == "apply":
        return not ast.unparse(items).endswith(".x")
    return len(items.args) == 2 if call.func.attr == "starmap" else bool(others)


def choose_size(rng, call):
    """Choose a `batch_size=` that the buffer of an `imap` can fill."""
    buffers = [each.value.value for each in call.keywords if each.arg == "buffersize"]
    return min([rng.choice(SIZES), *buffers])


def with_batch_sizes(rng, cell, chosen):
    """Rewrite the maps of the chosen functions in a cell. Each draws its own size, on which no key may depend."""
    edits = []
    for name, calls in maps_by_function(cell).items():
        for call in calls if chosen.get(name) else ():
            edits.append((call.args[0].end_lineno, call.args[0].end_col_offset, ROWS_SUFFIX))
            edits.append((call.end_lineno, call.end_col_offset - 1, f", batch_size={choose_size(rng, call)}"))
    lines = cell.split("\n")
    for number, column, text in sorted(edits, reverse=True):
        line = lines[number - 1]
        lines[number - 1] = line[:column] + text + line[column:]
    # The id of a task has the name of its function.
    return re.sub(
        r"(?<=')f\d+(?=\[)", lambda name: name[0] + ROWS_SUFFIX * bool(chosen[name[0]]), "\n".join(lines)
    )
