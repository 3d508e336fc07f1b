"""A collector of spans, and the program's own tracer."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


@pytest.fixture(scope="module")
def exporter():
    """Trace this process until the end of the file."""
    found, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(found))
    with pytest.MonkeyPatch.context() as patch:
        # `set_tracer_provider` cannot be undone, and the tasks of every later file would be traced.
        patch.setattr(trace, "_TRACER_PROVIDER", provider)
        yield found


@pytest.fixture
def spans(exporter):
    """Give the spans that have ended since the test began."""
    exporter.clear()

    def ended(last):
        """Wait for a span, and give all: that of a run ends on the cluster's loop, just when `wait` returns."""
        limit = time.monotonic() + 30
        while last not in [each.name for each in exporter.get_finished_spans()]:
            assert time.monotonic() < limit, f"no span {last!r}"
            time.sleep(0.001)
        return exporter.get_finished_spans()

    return ended


@pytest.fixture
def collector():
    """Listen as a collector does, over OTLP; give its address and the spans it got."""
    got = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            sent = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
            got.extend(
                (each.resource.attributes, span)
                for each in sent.resource_spans
                for scope in each.scope_spans
                for span in scope.spans
            )
            self.send_response(200)
            self.end_headers()

        def log_message(self, *words):
            """Say nothing."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}", got
    server.shutdown()
    thread.join()
    server.server_close()
