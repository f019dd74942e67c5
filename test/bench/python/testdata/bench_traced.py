"""The jobs of a Waybill application that installs its own tracer provider."""

from bench_waybill import app, job, work  # noqa: F401 - the worker loads `app`
from driver import SMALL
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
trace.set_tracer_provider(provider)


def jobs(items: int) -> float:
    return work([job.message(SMALL)] * items, ["waybill", "worker", "bench_traced"])
