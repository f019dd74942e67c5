"""The second stage of the pipeline. It charges for each order, and always fails the first attempt."""

import os

from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

import waybill

if os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
    provider = TracerProvider(resource=Resource.create({"service.name": "billing"}))
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)

app = waybill.App("orders")


@app.stage(external=True)
def ship(id: int, quantity: int, country: str) -> None:
    """Ship an order. The TypeScript worker has the handler."""


@app.stage("charge", max_retries=3, backoff=0.5)
def charge(id: int, quantity: int, country: str) -> None:
    delivery = waybill.current_delivery()
    if delivery.attempt == 1:
        raise ConnectionError("the payment provider is unreachable")  # retried after the backoff
    print(f"charged order {id} on attempt {delivery.attempt}")
    ship.emit(id, quantity, country)
