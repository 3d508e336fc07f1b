"""Writes the long maps of a seed: thousands of calls of microseconds, of which a few have a trait, such as failing.

Such calls run in large batches. A function has the code of its own traits only, and no journal, because agentflow
observes every call of a function that mentions files.
"""

import bisect
import random
import textwrap

from programs import SEPARATOR, moving, tuning
from sequential import ROWS_SUFFIX
from writer import Writer, listed

IMPORTS = """\
import asyncio, dataclasses, decimal, logging, os, random, sys, threading, time, warnings
import numpy as np
import pandas as pd
import agentflow as af
import toolbox
from batched_probes import BatchedMap
from map_probes import LongMap, close
from probes import PATIENT, observe
from thresholds import shrink
HERE, PROGRAM = os.getcwd(), os.getpid()"""

HELPERS = (
    "@dataclasses.dataclass\nclass Point:\n    x: int\n    tags: list",
    "async def later(i, n):\n    await asyncio.sleep(0)\n    print(f'<printed {i}>')\n    return [n, af.current_task().task]",
    "def read_input(i):\n    if os.path.exists(f'{HERE}/output-{i}'):\n        return 0\n"
    "    with open(f'{HERE}/input-{i}') as file:\n        return int(file.read(os.path.getsize(file.name)))",
    "def in_thread(work):\n    found = []\n    thread = threading.Thread(target=lambda: found.append(work()))\n"
    "    thread.start()\n    thread.join()\n    return found[0]",
    "BUFFERS = {}",
)

AT_GATE = "while os.access(f'{HERE}/gate-{i}', os.F_OK):\n    time.sleep(0.005)"

TRAITS = {
    "fails": "raise ArithmeticError(f'item {i}.')",
    "fails aloud": "print(f'<printed {i}>')\nraise ArithmeticError(f'item {i}.')",
    "fails once": "if af.current_task().number == 1:\n    raise OverflowError(f'item {i}.')",
    "crashes once": "if af.current_task().number == 1 and os.getpid() != PROGRAM:\n    os._exit(1)",
    "prints": "print(f'<printed {i}>')",
    "prints half a line": "print(f'<printed {i}>', end='', file=sys.stderr)",
    "logs": "logging.getLogger('items').warning('<logged %d>', i)",
    "warns": "warnings.warn(f'<warned {i}>')",
    "draws": "return [random.random(), np.random.rand()]",
    "seeds": "random.seed(i)\ntime.sleep(0)\nreturn random.random()",
    # The child returns from the call, and must not go on to the next item.
    "forks": "if child := os.fork():\n    n += os.waitpid(child, 0)[1]",
    "starts a thread": "n += in_thread(lambda: i)",
    "draws in a thread": "return in_thread(lambda: [random.random(), np.random.rand()])",
    "reads in a thread": "n += in_thread(lambda: read_input(i))",
    "asks for its task": "return af.current_task().task",
    # The decimal context is a context variable that can be sent to a process and compared by the cache.
    "sets its context": "decimal.setcontext(decimal.Context(prec=5))",
    "changes its context": "decimal.getcontext().prec = 6",
    "changes its item": "own.append(i)\nreturn own",
    "changes its item and fails once": (
        "own.append(i)\nif af.current_task().number == 1:\n    raise OverflowError(f'item {i}.')"
    ),
    "changes a constant": "shared['terms'].append(i)",
    "changes an earlier result": (
        "buffer = BUFFERS.setdefault(threading.get_ident(), [[]])\nbuffer[0][:] = [n]\nreturn buffer"
    ),
    "reads": "n += read_input(i)",
    "is slow": "time.sleep(0.004)",
    "is very slow": "time.sleep(0.15)",
    "returns much": "return [f'{n}' * 9_000, b'%d' % n * 300_000, [n] * 9_000, np.arange(n, n + 9_000)][i % 4]",
    "returns NaN": "return [np.nan, [n, np.nan], -0.0, np.inf][i % 4]",
    # The first is the pickle of 7.
    "returns bytes": r"return [b'\x80\x04K\x07.', b'', bytearray(b'%d' % n), [b'%d' % n]][i % 4]",
    "returns a dataclass": "return [Point(n, [i]), [n, Point(n, [])]][i % 2]",
    "returns NumPy": "return [np.float64(n), np.int32(n), np.str_(n), [np.bool_(n)], np.full(3, n)][i % 5]",
    "returns a rare value": "return [True, 2**70 + n, n * 1j, {n}, (), range(n)][i % 6]",
    "returns None": "return None",
    "returns a coroutine": "return later(i, n)",
    # Few of these have dependencies, since the rest of the map is not batched after one that has.
    "returns a workflow": (
        "flow = af.Workflow('inner')\n"
        "flow.add(sum, [n, i] if i % 7 else flow.map(abs, [n, -i], id='a'), id='b')\nreturn flow"
    ),
    "waits": AT_GATE,
    "hangs": AT_GATE,
}
"""What item `i` does with `n`, the number that it has computed from all its inputs.

The gate of an item that waits opens after the faults, so that they meet an unfinished run. That of an item that hangs
opens only after the run has ended, by a timeout or by cancellation.
"""

NOT_IN_CHUNKS = {
    "sets its context",
    "changes its context",
    "returns a coroutine",
    "returns a workflow",
}
"""The calls of a chunk are one task, so they share a context, and only a task may return these."""

NOT_IN_BATCHES = {
    *NOT_IN_CHUNKS,
    "asks for its task",
    "changes a constant",
    "changes an earlier result",
    "draws",
    "draws in a thread",
    "forks",
}
"""With `batch_size=`, rows also share one call and its arguments, and `task_seed=` is refused."""

NOT_REPEATABLE = {"changes an earlier result", "seeds"}
"""With these, all calls depend on a global or a generator that has changed by the second run."""

RESULTS = ("n", "n / 4", "f'text {n}'", "[n, [i]]", "(n, 'a')", "{'n': n, 'tags': [i]}", "Point(n, [i])")

FORMS = (
    ("map", "i", "", "range({count})"),
    ("map", "i", "", "list(range({count}))"),
    ("map", "i, x", "n += x", "range({count}), range(5, {count} + 5)"),
    ("map", "own", "i = own[0]\nn += len(own)", "[[i] for i in range({count})]"),
    ("map", "i, own", "n += len(own)", "range({count}), [[i] for i in range({count})]"),
    ("apply", "i", "", "pd.Series(range({count}), index=range({count}, 0, -1), name='i')"),
    ("apply", "i, x", "n += x", "pd.DataFrame(dict(x=range(5, {count} + 5), i=range({count}), extra='e'))"),
    ("apply", "row", "i = row['i']\nn += len(row.extra)", "pd.DataFrame(dict(i=range({count}), extra='e'))"),
)
"""The method, the function's parameters, the code that reads them, and the inputs."""


def write_maps(seed, on, *, is_batched=False):
    w = Writer(random.Random(f"{'batched ' * is_batched}maps {on} {seed}"), on)
    w.masters, w.has_cache = w.pick(1, 3), w.has_cache and w.chance(0.8)
    # Small thresholds make small batches, so most programs keep the real ones.
    steps = [IMPORTS, *(tuning(seed) if w.chance(0.25) else ()), *moving(w), *HELPERS, opening(w)]
    for _ in range(3):
        steps += long_map(w, is_batched)
    return SEPARATOR.join([*steps, f"close(cluster, {on!r})"]) + "\n"


def opening(w):
    settings = [f"masters={w.masters}", f"workers={w.workers}"]
    settings += {
        "threads": [w.maybe(f"max_tasks={w.pick(1, 2)}", 0.5), w.maybe("codec_check=True")],
        "processes": ["executor='processes'", f"max_tasks={2 // w.workers}"],
        "home": ["home='home'"],
    }["threads" if w.executor == "auto" else w.executor]
    if w.executor == "auto":
        settings.append("executor='auto'")
    if w.has_initializer:
        settings.append("initializer=toolbox.connect, initargs=(11,)")
    if w.has_cache:
        settings.append("cache='cache'")
    return f"cluster = af.Cluster({listed(*settings, '**PATIENT')})"


def long_map(w, is_batched):
    """Yield the cells that define a map, run it, and perhaps run it again."""
    number, count = next(w.numbers), w.rng.randrange(300, w.pick(700, 700, 700, 3000))
    method, parameters, preamble, inputs = w.pick(*FORMS)
    options = choose_options(w)
    if own := w.own_executor():
        options["executor"] = own
    executor = own or w.executor
    fault = w.pick(None, None, None, "timeout", "cancel", "leader", "worker")
    if is_batched:
        options.pop("chunksize", None)
        options |= choose_batch_options(w, fault)
    is_repeated = w.has_cache or (not w.has_initializer and w.chance(0.35))
    traits = choose_traits(w, parameters, options, is_repeated)
    if {"draws", "draws in a thread"}.intersection(traits):
        options["task_seed"] = w.rng.randrange(100)
    if fault == "timeout":
        options["timeout"] = 0.5
    if fault:
        traits.append("hangs" if fault in ("timeout", "cancel") else "waits")

    yield f"traits{number}, calls{number} = {{}}, []"
    free = list(range(count))
    for trait in traits:
        places = sorted(take_next(free, place) for place in choose_places(w, trait, count))
        yield f"traits{number}.update(dict.fromkeys({places}, {trait!r}))"
    # Only threads can append to the program's list, and a call that does is not stored.
    is_counted = executor == "threads" and not is_repeated
    body = ["n = 0", preamble, f"calls{number}.append(i)" * is_counted, *body_of(w, number, options, traits)]
    assigns_global = w.has_moves and executor != "threads" and w.chance(0.7)
    if assigns_global:
        yield f"level{number} = 1"
        body[0] = f"n = level{number}"
    constants = [name for name in ("scale", "shared") if name in options]
    code = textwrap.indent("\n".join(filter(None, body)), "    ")
    yield f"def f{number}({listed(parameters, *constants)}):\n{code}"

    job = f"job{number}"
    function = f"f{number}{ROWS_SUFFIX * is_batched}"
    arguments = f"cluster, {w.on!r}, {method!r}, {function}, [{inputs.format(count=count)}], {options}, traits{number}"
    arguments = listed(arguments, f"calls{number}" * is_counted)
    if is_batched:
        yield function_of_rows(w, number, parameters, constants)
        yield f"{job} = BatchedMap({arguments}, of_row=f{number})"
    else:
        yield f"{job} = LongMap({arguments})"
    steps = []
    if fault in ("cancel", "leader", "worker"):
        steps.append(f"reach({w.rng.random():.2f})")
        steps.append("cancel()" if fault == "cancel" else f"kill_{fault}()")
    if fault == "worker" and w.chance(0.3):
        steps.append("kill_leader()")
    lines = [f"{job}.{step}" for step in steps]
    if assigns_global:
        lines = [f"level{number} = 2", *lines, f"{job}.wait()", f"level{number} = 1"]
    lines.append(f"{job}.check()")
    if is_repeated:
        lines += [f"{job}.submit_again(reuse={not w.has_cache or w.chance(0.2)})", f"{job}.check()"]
    yield "\n".join(["observe(cluster)"] * is_repeated + [f"{job}.submit()", *lines])


def choose_options(w):
    choices = [
        (0.6, {"retries": 1, "backoff": 0.001}),
        (0.2, {"chunksize": w.pick(2, 7, 50)}),
        (0.2, {"scale": 3}),
        (0.25, {"shared": {"terms": [1, 2]}}),
        (0.15, {"timeout": 600}),
    ]
    return {name: value for share, each in choices if w.chance(share) for name, value in each.items()}


def choose_batch_options(w, fault):
    limits = [{}, {}, {"rate_limit": "200/50ms"}]
    if fault != "timeout":  # a call that hangs would keep these from all others
        limits += [{"max_running": w.pick(1, 2)}, {"locks": ["db"]}]
    return {"batch_size": w.pick(3, 8, 32, 32, 100, 5000), **w.pick(*limits)}


def function_of_rows(w, number, parameters, constants):
    """Write the function of a map with `batch_size=`, which calls that of one row."""
    rows = f"zip({parameters})"
    if parameters == "row":
        rows = "[(each,) for _, each in row.iterrows()]"
    results = f"f{number}({listed('*each', *constants)}) for each in {rows}"
    returned = w.pick(f"[{results}]", f"[{results}]", f"tuple({results})", f"({results})")
    return f"def f{number}{ROWS_SUFFIX}({listed(parameters, *constants)}):\n    return {returned}"


def choose_traits(w, parameters, options, is_repeated):
    shares = dict.fromkeys(TRAITS, w.pick(0.1, 0.3, 0.6))
    # One of these changes how all calls of the map are made.
    shares |= dict.fromkeys(["draws", "draws in a thread"], 0.1)
    shares |= dict.fromkeys(["reads", "reads in a thread"], 0.4 if is_repeated else 0.05)
    # Few maps can have one of these.
    shares |= dict.fromkeys([trait for trait in TRAITS if trait.startswith("changes")], 0.6)
    excluded = {"waits", "hangs"}
    if options.get("executor", w.executor) != "processes":
        excluded.add("crashes once")
    if "own" not in parameters:
        excluded |= {"changes its item", "changes its item and fails once"}
    if "shared" not in options:
        excluded.add("changes a constant")
    if "chunksize" in options:
        excluded |= NOT_IN_CHUNKS
    if "batch_size" in options:
        excluded |= NOT_IN_BATCHES
    if is_repeated:
        excluded |= NOT_REPEATABLE
    return [trait for trait, share in shares.items() if w.chance(share) and trait not in excluded]


def choose_places(w, trait, count):
    if trait in ("waits", "hangs", "is very slow", "crashes once"):
        return [w.rng.randrange(count // 3, count)]
    # Neighbours show what one call leaves behind. Multiples of 50 bring different traits together.
    first = w.rng.randrange(50, count - 10, 50) + w.rng.randrange(6)
    return sorted({first, first + 1, w.rng.randrange(count), w.pick(0, count - 1, *[first] * 8)})


def take_next(free, place):
    """Remove and return the first free position from `place` on, or else the last."""
    return free.pop(min(bisect.bisect_left(free, place), len(free) - 1))


def body_of(w, number, options, traits):
    yield f"n += 7 * i + {number}"
    if "scale" in options:
        yield "n *= scale"
    if "shared" in options:
        yield "n += len(shared['terms'])"
    if w.has_initializer:
        yield "n += toolbox.connection()"
    if {"sets its context", "changes its context"}.intersection(traits):
        yield "n += decimal.getcontext().prec"
    yield f"trait = traits{number}.get(i)"
    for trait in traits:
        yield f"if trait == {trait!r}:\n{textwrap.indent(TRAITS[trait], '    ')}"
    yield f"return {w.pick(*RESULTS)}"
