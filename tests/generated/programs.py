"""Writes the program of a seed: Python source in cells, which runs on the oracle and on a cluster alike."""

import random

from copy_scenes import copy_scenes
from input_scenes import input_scenes
from scenes import MOVING_SCENES, SCENES, SHARED_SCENES, competing_tasks, talking_tasks
from thresholds import ALLOWANCE, FREE_MOVES, THRESHOLDS
from writer import Writer, listed

PLACES = ("threads", "processes", "home", "dask", "auto", "mixed")
"""With "mixed", the cluster and each function draw their own `executor=`."""
SEPARATOR = "\n\n"
"""An empty line ends a cell."""

IMPORTS = """\
import asyncio, contextlib, gc, os, random, subprocess, sys, time, uuid
from pathlib import Path
import numpy as np
import agentflow as af
from agentflow.errors import LockLost
from interrupts import interrupt
from neighbour import neighbour
from probes import *
from thresholds import shrink
from toolbox import *
HERE = os.getcwd()"""

HELPERS = (
    "def roll(seed):\n    random.seed(seed)\n    time.sleep(0.001)\n    return random.randrange(1000)",
    "async def awaited(run):\n    await run\n    return run",
    "OFFSET, SESSION = 0, {}",
    "def set_up(n):\n    global OFFSET\n    OFFSET = SESSION['offset'] = n\n    connect(n)",
)

INPUTS = (
    "RATE = {}",
    "SETTINGS = dict(rate={})",
    "def adjust(n):\n    return n + {}",
    "Path(HERE, 'rate.txt').write_text('{}')",
    "os.environ['GENERATED_RATE'] = '{}'",
)
"""What any task may read. It changes only between two clusters."""

CLOSE = "audit(cluster)\ncluster.shutdown()"


def write_program(seed, on):
    w = Writer(random.Random(f"{on} {seed}"), on)
    steps = [IMPORTS, *tuning(seed), *moving(w), *HELPERS, *(each.format(1) for each in INPUTS)]
    session = list(interleaved_scenes(w))
    if on != "dask" and seed % 3 == 0:
        session += talking_tasks(w)
    first_opening = opening(w)
    session += copy_scenes(w, seed)
    session += input_scenes(on, seed)
    if seed % 3 == 1:
        session += competing_tasks(seed)
    steps += [first_opening, *session]
    if w.has_cache_folder and w.chance(0.6):
        # Restart, and run all cells again.
        edits = [each.format(2) for each in INPUTS if w.chance(0.3)]
        steps += ["\n".join([CLOSE, *edits, opening(w)]), *session]
    return SEPARATOR.join([*steps, CLOSE]) + "\n"


def tuning(seed):
    rng = random.Random(seed)
    yield f"sys.setswitchinterval({rng.choice([0.005, 0.005, 1e-4, 1e-5])})"
    share = rng.choice([0, 0.2, 0.5, 0.9])
    for name, values in THRESHOLDS.items():
        # Each has its own generator, so that adding or deleting a threshold leaves the programs as they are.
        own = random.Random(f"{name} {seed}")
        if own.random() < (0.5 if name == ALLOWANCE else share):
            yield f"shrink({name!r}, {own.choice(values)})"


def moving(w):
    """Yield the cells that make `executor="auto"` use processes for brief calls."""
    if not w.has_moves:
        return
    if w.chance(0.2):
        yield from (f"shrink({name!r}, 0)" for name in FREE_MOVES)
    else:
        pattern = w.pick("tp", "tp", "pt", "ttppp")
        yield f"import moves\nmoves.alternate({pattern!r}, waits={w.chance(0.7)})"


def opening(w):
    settings = [f"masters={w.masters}", f"workers={w.workers}"]
    if w.on == "dask":
        settings.append("executor=dask_client()")
    elif w.executor == "processes" or (w.on == "home" and w.chance(0.2)):
        settings.append(f"executor='processes', max_tasks={2 // w.workers}")
    else:
        settings.append(w.maybe(f"max_tasks={w.pick(1, 2)}"))
    if w.workers == 1 and "max_tasks" in settings[-1] and w.chance(0.5):
        settings[1:] = [settings[-1].replace("max_tasks", "max_workers")]
    if w.executor == "auto":
        settings.append("executor='auto'")
    if w.has_initializer:
        settings.append(f"initializer=set_up, initargs=({next(w.numbers)},)")
    if w.on == "home":
        settings.append(f"home={w.name('home')!r}")
    else:
        settings.append(w.maybe(w.pick("objects='values'", "memory_limit='100 MB'", "codec_check=True")))
    cache = "af.Cache('cache', max_age=86_400)" if w.masters == 1 else "'cache'"
    settings += [w.maybe("keep_bytes=20_000", 0.2), f"cache={cache}" * w.has_cache_folder, "**PATIENT"]
    step = f"cluster = af.Cluster({listed(*settings)})"
    if w.has_special_worker:
        step += "\ncluster.add_worker('special', max_tasks=2, resources={'licence': 1}, attributes={'disk': 'ssd'})"
    return step


def interleaved_scenes(w):
    for _ in range(2):
        name = w.name("data")
        yield f"{name} = {w.data()}"
        w.variables.append(name)
    playing = [scene(w) for scene in w.rng.choices(list(SCENES), list(SCENES.values()), k=w.pick(2, 3, 3, 4))]
    w.shared_scenes = [scene for scene in SHARED_SCENES.get(w.on, ()) if w.chance(0.5)]
    playing += [scene(w) for scene in w.shared_scenes]
    if w.has_moves:
        playing += [scene(w) for scene in MOVING_SCENES if w.chance(0.6)]
    while playing:
        scene = w.pick(*playing)
        if (step := next(scene, None)) is None:
            playing.remove(scene)
            continue
        yield step
        if w.chance(0.03):
            yield f"scribble({w.pick(*w.variables)})"
    yield f"show(lambda: digest({listed(*w.variables)}))"
