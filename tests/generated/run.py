"""Runs generated programs on a real cluster, and compares them with sequential Python.

    python tests/generated/run.py --on threads --seeds 0:1000 --jobs 2
    python tests/generated/run.py --maps --on processes --seeds 0:100
    python tests/generated/run.py --batched --on auto --seeds 0:100
    python tests/generated/run.py --on home --seeds 7 --print > program.py
    python tests/generated/run.py --as ipython program.py

With `--on auto`, moves.py makes calls move between threads and processes. With `--on mixed`, each function also draws an `executor=`.
With `--batched`, maps have `batch_size=`; see batched_programs.py, and for `--maps` batched_probes.py.

A seed fixes a program, but not its timing. A program that fails is shrunk and printed; pass it as a file to run it again.

To cover a feature, add a scene to scenes.py, or a trait or an option to writer.py, and give it its meaning as a plain
loop in sequential.py. List a new threshold in thresholds.py. The checks are in probes.py, journal.py, accounting.py and interpreter.py.
For the identity of objects and writes to globals, add a scene to copy_scenes.py. Its checks are in copy_probes.py.
For an input that a function's own code does not show, add a row to input_scenes.py.
For what an item in a batch may do, add a trait to map_programs.py. Its model is map_model.py, and its checks are in map_probes.py.
"""

import argparse
import collections
import contextlib
import functools
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from batched_programs import write_batched_program
from campaign import Interpreter
from map_programs import write_maps
from programs import PLACES, write_program
from shrinking import shrink_program

MODES = ("script", "ipython")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("files", nargs="*", type=Path, help="programs to run in place of generated ones")
    parser.add_argument("--on", choices=PLACES, default="threads")
    parser.add_argument("--maps", action="store_true", help="generate long maps of brief calls")
    parser.add_argument("--batched", action="store_true", help="give the maps batch_size=")
    parser.add_argument("--seeds", type=parse_seeds, default="0:20", help="such as 0:100 or 3,17")
    parser.add_argument("--as", dest="mode", choices=MODES, help="by default, odd seeds run in IPython")
    parser.add_argument("--jobs", type=int, default=1, help="the number of programs that run at once")
    parser.add_argument("--shrink", type=float, default=60, help="seconds to spend on shrinking each failure")
    parser.add_argument("--timeout", type=float, default=300, help="seconds after which a program hangs")
    parser.add_argument(
        "--save", type=Path, help="write failing programs to this folder instead of printing them"
    )
    parser.add_argument("--print", action="store_true", help="print the programs instead of running them")
    args = parser.parse_args()
    if args.maps and args.on == "dask":
        parser.error("--maps does not run on Dask")

    prefix = "batched-" * args.batched + "maps-" * args.maps
    write = write_batched_program if args.batched else write_program
    if args.maps:
        write = functools.partial(write_maps, is_batched=args.batched)
    programs = [(args.mode or "script", path.stem, path.read_text()) for path in args.files] or [
        (args.mode or MODES[seed % 2], f"{prefix}{args.on}-{seed}", write(seed, args.on))
        for seed in args.seeds
    ]
    if args.print:
        print(*(source for _, _, source in programs), sep="\n", end="")
        return 0
    with ThreadPoolExecutor(args.jobs) as pool:
        shares = pool.map(lambda job: run_all(programs[job :: args.jobs], args), range(args.jobs))
        kinds = sum(shares, collections.Counter())
    failures = "".join(f"; {kind}: {count}" for kind, count in kinds.most_common())
    print(f"{len(programs) - kinds.total()} of {len(programs)} programs passed{failures}")
    return 1 if kinds else 0


def parse_seeds(text):
    if ":" in text:
        return range(*map(int, text.split(":")))
    return [int(each) for each in text.split(",")]


def run_all(programs, args):
    """Run programs, report those that fail, and count them by kind."""
    kinds = collections.Counter()
    for mode in MODES:
        with contextlib.closing(Interpreter(mode, args.timeout)) as interpreter:
            for own_mode, name, source in programs:
                if own_mode == mode and (finding := interpreter.run(source)):
                    kinds[finding.kind] += 1
                    report(name, source, finding, interpreter, args)
    return kinds


def report(name, source, finding, interpreter, args):
    findings = {source: finding}

    def still_fails(candidate):
        found = findings[candidate] = interpreter.run(candidate)
        return found is not None and found.kind == finding.kind

    source = shrink_program(source, still_fails, args.shrink)
    summary = f"{name}: {finding.kind}: {findings[source].details.strip()}"
    command = f"python tests/generated/run.py --as {interpreter.mode} {name}.py"
    text = source + "".join(f"# {line}\n" for line in [*summary.splitlines(), command])
    if args.save:
        args.save.mkdir(parents=True, exist_ok=True)
        (args.save / f"{name}.py").write_text(text)
    print(textwrap.shorten(summary, 400) if args.save else text, flush=True)


if __name__ == "__main__":
    sys.exit(main())
