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

with waybill.connect_sync(os.environ.get("WAYBILL_NATS", "nats://127.0.0.1:4222")) as client:

    def charge(delivery: waybill.Delivery) -> None:
        order = delivery.json()
        if delivery.attempt == 1:
            raise ConnectionError("the payment provider is unreachable")  # retried after the backoff
        print(f"charged order {order['id']} on attempt {delivery.attempt}", flush=True)
        delivery.emit("ship", delivery.data)  # stored only if this attempt succeeds

    client.work("shop", "charge", charge, max_retries=3, backoff=0.5)
    print("waiting for orders", flush=True)
    client.run()  # until Ctrl-C or SIGTERM
