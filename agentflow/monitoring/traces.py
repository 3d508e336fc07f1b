"""Exports the spans of a node's process, as configured by OpenTelemetry's standard environment variables.

A node keeps working without its collector: export errors are logged, and at exit the process waits only
briefly for the remaining spans.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from importlib.metadata import entry_points
from typing import Any, Final

from agentflow.errors import MissingExtra
from agentflow.ids import NodeId

_log = logging.getLogger("agentflow")

EXPORTERS: Final = "OTEL_TRACES_EXPORTER"
"""The variable with the comma-separated exporters. If it is unset or `none`, a node creates no spans."""

PROTOCOLS: Final = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")

LAST_SECS: Final = 5.0
"""How long an exiting node waits for its remaining spans to be sent."""


def begin_traces(node: NodeId) -> None:
    """Set up span export if the environment asks for it and no tracer provider is installed yet."""
    names = [name.strip() for name in os.environ.get(EXPORTERS, "").split(",")]
    names = [name for name in names if name not in ("", "none")]
    if not names:
        return
    try:
        _export(node, names)
    except ImportError as error:
        missing = MissingExtra.of("opentelemetry-sdk", "otel", "Tracing")
        _log.error("%s cannot export spans: %s. %s", node, error, missing, extra={"node": node})
    except Exception as error:
        _log.error("%s cannot export spans: %s", node, error, extra={"node": node})


def _export(node: NodeId, names: list[str]) -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    if not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return  # for example under `opentelemetry-instrument`
    provider = TracerProvider(resource=node_resource(node))
    for name in names:
        provider.add_span_processor(BatchSpanProcessor(_exporter(name)))
    trace.set_tracer_provider(provider)


def node_resource(node: NodeId) -> Any:
    """Return the OpenTelemetry resource of a node. Attributes from the environment take precedence."""
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource

    defaults = {"service.name": "agentflow", "service.instance.id": node}
    given = OTELResourceDetector().detect().attributes
    return Resource.create({name: value for name, value in defaults.items() if not given.get(name)})


def _exporter(name: str) -> Any:
    """Create the exporter with this name. `otlp` uses HTTP unless the environment selects gRPC."""
    if name == "otlp":
        protocol = next((found for each in PROTOCOLS if (found := os.environ.get(each))), "http/protobuf")
        name = "otlp_proto_grpc" if protocol == "grpc" else "otlp_proto_http"
    known = entry_points(group="opentelemetry_traces_exporter")
    if name not in known.names:
        raise ImportError(f"exporter {name!r} is not installed; available: {', '.join(sorted(known.names))}")
    return known[name].load()()


def end_traces() -> None:
    """Flush the remaining spans, waiting at most `LAST_SECS`."""
    traces = sys.modules.get("opentelemetry.trace")
    shut_down = getattr(traces and traces.get_tracer_provider(), "shutdown", None)
    if shut_down is None:
        return
    last = threading.Thread(target=shut_down, name="agentflow-last-spans", daemon=True)
    last.start()
    last.join(LAST_SECS)
