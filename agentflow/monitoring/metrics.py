"""Renders metrics in Prometheus' text format, and serves them over HTTP.

Each rendering uses a new registry, so running a cell again never registers a metric twice.
"""

from __future__ import annotations

import platform
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector
from tornado.web import RequestHandler

from agentflow import __version__
from agentflow.monitoring.metrics_catalogue import METRICS, PREFIX, Metric
from agentflow.monitoring.metrics_samples import Reading, Sample

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def text_of(readings: Iterable[Reading], *more: Collector) -> str:
    """Render the readings of some processes, and the metrics of further collectors."""
    registry = CollectorRegistry()
    registry.register(_Readings(readings))
    for each in more:
        registry.register(each)
    return generate_latest(registry).decode()


class MetricsPage(RequestHandler):
    """Responds with the text that `read()` returns, or with status 503 if that times out."""

    def initialize(self, read: Callable[[], Awaitable[str]]) -> None:
        """Store the function that returns the text."""
        self.read = read

    async def get(self) -> None:
        """Handle a scrape."""
        try:
            text = await self.read()
        except TimeoutError:
            self.set_status(503)
            return
        self.set_header("Content-Type", CONTENT_TYPE)
        self.finish(text)


class _Readings:
    """A collector for the samples of several readings."""

    def __init__(self, readings: Iterable[Reading]) -> None:
        build = Sample("build_info", (__version__, platform.python_version()), 1.0)
        self._samples: dict[str, dict[tuple[str, ...], Sample]] = {"build_info": {build.labels: build}}
        # If two leaders report cluster-wide metrics, the one with the higher term wins.
        for reading in sorted(readings, key=lambda each: -each.term):
            for sample in reading.samples:
                self._samples.setdefault(sample.metric, {}).setdefault(sample.labels, sample)

    def collect(self) -> Iterator[Family]:
        """Yield each metric that has a sample."""
        for name, metric in METRICS.items():
            if name in self._samples:
                yield _family(metric, self._samples[name].values())


def _family(metric: Metric, samples: Iterable[Sample]) -> Family:
    name, about, labels = PREFIX + metric.name, metric.about, metric.labels
    if metric.kind == "histogram":
        histogram = HistogramMetricFamily(name, about, labels=labels)
        for each in samples:
            histogram.add_metric(each.labels, _buckets(metric, each), each.value)
        return histogram
    family = (CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily)(
        name, about, labels=labels
    )
    for each in samples:
        family.add_metric(each.labels, each.value)
    return family


def _buckets(metric: Metric, sample: Sample) -> list[tuple[str, float]]:
    """Return cumulative bucket counts, as Prometheus expects."""
    total, found = 0, []
    for bound, count in zip((*map(str, metric.buckets), "+Inf"), sample.counts, strict=True):
        total += count
        found.append((bound, float(total)))
    return found
