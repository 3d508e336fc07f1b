"""Sending the spans of a node's process to a collector, as OpenTelemetry's own variables of the environment say.

Law: a node works without its collector. What cannot be exported is said in the log, and the end of the process waits only a
moment for what is left.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from importlib.metadata import entry_points
from typing import Any, Final

from agentflow.errors import DISTRIBUTION
from agentflow.ids import NodeId

__all__ = ["begin_traces", "end_traces"]

_log = logging.getLogger("agentflow")

EXPORTERS: Final = "OTEL_TRACES_EXPORTER"
"""Names the exporters, separated by commas; without it, or with `none`, a node makes no spans."""

PROTOCOLS: Final = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")

LAST_SECS: Final = 5.0
"""How long the end of a node waits for spans that are still to be sent."""


def begin_traces(node: NodeId) -> None:
    """Let this process export its spans, if its environment asks for it and nobody has seen to that already."""
    names = [name.strip() for name in os.environ.get(EXPORTERS, "").split(",")]
    names = [name for name in names if name not in ("", "none")]
    if not names:
        return
    try:
        _export(node, names)
    except ImportError as error:
        said = "%s makes no spans: %s. pip install '%s[otel]' brings what is missing"
        _log.error(said, node, error, DISTRIBUTION, extra={"node": node})
    except Exception as error:
        _log.error("%s makes no spans: %s", node, error, extra={"node": node})


def _export(node: NodeId, names: list[str]) -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    if not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return  # as under `opentelemetry-instrument`
    provider = TracerProvider(resource=node_resource(node))
    for name in names:
        provider.add_span_processor(BatchSpanProcessor(_exporter(name)))
    trace.set_tracer_provider(provider)


def node_resource(node: NodeId) -> Any:
    """Describe a node to OpenTelemetry; what the environment says takes precedence."""
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource

    defaults = {"service.name": "agentflow", "service.instance.id": node}
    given = OTELResourceDetector().detect().attributes
    return Resource.create({name: value for name, value in defaults.items() if not given.get(name)})


def _exporter(name: str) -> Any:
    """Make the exporter of that name; `otlp` speaks HTTP unless the environment names gRPC."""
    if name == "otlp":
        spoken = next((found for each in PROTOCOLS if (found := os.environ.get(each))), "http/protobuf")
        name = "otlp_proto_grpc" if spoken == "grpc" else "otlp_proto_http"
    known = entry_points(group="opentelemetry_traces_exporter")
    if name not in known.names:
        raise ImportError(f"there is no exporter {name!r} here, only {', '.join(sorted(known.names))}")
    return known[name].load()()


def end_traces() -> None:
    """Send what is left."""
    traces = sys.modules.get("opentelemetry.trace")
    shut_down = getattr(traces and traces.get_tracer_provider(), "shutdown", None)
    if shut_down is None:
        return
    last = threading.Thread(target=shut_down, name="agentflow-last-spans", daemon=True)
    last.start()
    last.join(LAST_SECS)
