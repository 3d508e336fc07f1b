"""Measure schedule quality: the makespans of recorded workflows, divided by max(critical path, work / slots).

    python tests/benchmarks/bench_schedules.py [DIR] [--slots 8] [--masters 1]

DIR holds traces in WfFormat. Each schedule is reported as a multiple of that lower bound, so 1.000 is optimal:

* `list`: equal slots without overhead. The earliest submitted of the ready tasks goes first. With
  `chain`, the one with the longest remaining chain of recorded durations does. With `queue`, the one that
  became ready first does, and ties go to the longest chain; this is the best that the control plane's
  queue order allows.
* `plane`: a `Simulation`, which runs the control plane with its log, messages and queue in virtual time.
  Each task takes its recorded duration. Tasks of equal priority are served in the order in which they
  became ready. Ties go to the earliest submitted (ranks are disabled, as if there were no estimates) or,
  with `chain`, to the longest remaining chain, which is the plane's normal behaviour.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import patch

import agentflow as af

TRACES = Path(__file__).resolve().parents[3] / "shared" / "data" / "wfinstances"
SLOTS_OF_A_WORKER = 4


def listed(graph: af.TaskDependencyGraph, flow: af.Workflow, slots: int, policy: str) -> float:
    """Makespan of a list schedule."""
    starts = graph.schedule(slots, policy=policy)
    return max(starts[task] + node.estimated_duration_secs for task, node in flow.tasks.items())


def simulated(flow: af.Workflow, slots: int, masters: int, ranked: bool) -> tuple[float, float]:
    """Virtual seconds from submission to the last task's end, and the processor's seconds that took."""
    sim = af.Simulation(masters=masters, workers=slots // SLOTS_OF_A_WORKER, seed=1)
    sim.run_until(lambda s: s.leader)
    began = time.process_time()
    with nullcontext() if ranked else patch("agentflow.core.control.commands.SubmitRun.ranks", ()):
        run = sim.submit(flow).wait(1e7)
    took = time.process_time() - began
    assert run.ok, run
    tasks = run.frames.tasks()
    return float(tasks.finished_s.max() - tasks.submitted_s.min()), took


def show(ratios: list[float]) -> str:
    """Three columns of lists, two of the plane."""
    return (
        " ".join(f"{ratio:>6.3f}" for ratio in ratios[:3]) + "  " + " ".join(f"{r:>6.3f}" for r in ratios[3:])
    )


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("dir", nargs="?", type=Path, default=TRACES, help="a folder of WfFormat traces")
    parser.add_argument("--slots", type=int, default=8, help="a multiple of 4, the slots of one worker")
    parser.add_argument("--masters", type=int, default=1)
    options = parser.parse_args()
    if options.slots < 1 or options.slots % SLOTS_OF_A_WORKER:
        parser.error(f"--slots {options.slots} is no multiple of {SLOTS_OF_A_WORKER}: a worker runs four")
    paths = sorted(options.dir.glob("*.json"))
    if not paths:
        parser.error(f"no traces (*.json) in {options.dir}; give a folder of WfFormat files")
    print(
        f"load {os.getloadavg()[0]:.2f} on {os.cpu_count()} cores, Python {sys.version.split()[0]}; "
        f"{options.slots} slots; plane: masters={options.masters}, in memory, majority, messages 1 to 10 ms"
    )
    print(
        f"{'':<44} {'tasks':>6} {'bound s':>9}  {'list':>6} {'chain':>6} {'queue':>6}  {'plane':>6} {'chain':>6}  {'cpu s':>6}"
    )
    ratios: list[list[float]] = []
    for path in paths:
        flow = af.Workflow.from_wfformat(path, scale=0)
        graph = af.TaskDependencyGraph.from_workflow(flow)
        best = graph.critical_path(slots=options.slots)
        bound = best.lower_bound_secs
        plane, cpu = simulated(flow, options.slots, options.masters, False)
        chained, again = simulated(flow, options.slots, options.masters, True)
        lists = [listed(graph, flow, options.slots, policy) for policy in ("submitted", "longest", "queued")]
        spans = [*lists, plane, chained]
        ratios.append([span / bound for span in spans])
        shown = show(ratios[-1])
        print(f"{path.stem:<44} {len(flow):>6,} {bound:>9,.1f}  {shown}  {cpu + again:>6.1f}")
    shown = show([statistics.geometric_mean(column) for column in zip(*ratios, strict=True)])
    print(f"{'geometric mean':<44} {'':>6} {'':>9}  {shown}")
    print(f"load at the end {os.getloadavg()[0]:.2f}")


if __name__ == "__main__":
    main()
