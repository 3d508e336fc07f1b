"""Measure how long IPython takes to format a picture, with and without its PNG, and a Matplotlib figure.

python tests/benchmarks/bench_display.py
"""

import statistics
import time
from collections import defaultdict
from functools import partial

from IPython.core.formatters import DisplayFormatter
from IPython.core.pylabtools import print_figure
from matplotlib.figure import Figure

import agentflow as af


def line_plot():
    figure = Figure()
    figure.subplots().plot([1, 2, 3])
    print_figure(figure)


def main():
    formatted, times = DisplayFormatter().format, defaultdict(list)
    for seed in range(15):
        # Each round has other pictures, because the latest PNGs are cached.
        sim = af.Simulation(masters=3, workers=2, seed=seed)
        run = sim.map(abs, range(20 + seed)).wait()
        calls = {"Matplotlib": line_plot}
        for name, shown in {"timeline": run.gantt(), "panel": sim.plot.panel()}.items():
            calls[name] = partial(formatted, shown)
            calls[f"{name} without PNG"] = partial(formatted, shown, exclude=["image/png"])
        for name, call in calls.items():
            began = time.perf_counter()
            call()
            times[name].append(time.perf_counter() - began)
    for name, each in times.items():
        print(f"{name}: {1000 * statistics.median(each):.0f} ms")


if __name__ == "__main__":
    main()
