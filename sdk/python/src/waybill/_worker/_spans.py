"""The tracer providers of the worker command. Only this module needs the OpenTelemetry SDK.

A handler process passes each span to the worker as it ends, so a kill or a crash loses no finished span.
"""

import os
import pickle
import warnings
from collections.abc import Callable, Iterable

from opentelemetry import trace
from opentelemetry.sdk.resources import SERVICE_NAME, OTELResourceDetector, Resource
from opentelemetry.sdk.trace import Event, ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from waybill._wire._concurrency import log

_PLAIN_FIELDS = ("name", "context", "parent", "kind", "status", "start_time", "end_time")


def export(service: str, exporters: Iterable[SpanExporter]) -> Callable[[bytes], None]:
    """Install the worker's provider, and return a function that exports a span of a handler process."""
    resource = Resource.create({SERVICE_NAME: service}).merge(OTELResourceDetector().detect())
    provider = TracerProvider(resource=resource)
    processors = [BatchSpanProcessor(exporter) for exporter in exporters]
    for processor in processors:
        provider.add_span_processor(processor)
    trace.set_tracer_provider(provider)

    def receive(data: bytes) -> None:
        try:
            for processor in processors:
                processor.on_end(_decode(data, resource))
        except Exception:
            log.exception("failed to export a span of a handler process")

    return receive


def forward(send: Callable[[bytes], None]) -> None:
    """Install the provider of a handler process."""
    provider = TracerProvider()
    provider.add_span_processor(_Forwarder(send))
    trace.set_tracer_provider(provider)


class _Forwarder(SpanProcessor):
    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._pid = os.getpid()

    def on_end(self, span: ReadableSpan) -> None:
        if os.getpid() != self._pid:  # the writes of a forked child could interleave with its parent's
            warnings.warn("a forked process cannot export spans: install your own tracer provider", stacklevel=1)
            return
        try:
            self._send(_encode(span))
        except Exception:
            log.exception("failed to pass a span to the worker")


def _encode(span: ReadableSpan) -> bytes:
    """Pickle a span. The SDK's own containers hold locks, which cannot be pickled."""
    fields = {name: getattr(span, name) for name in _PLAIN_FIELDS}
    fields["attributes"] = dict(span.attributes or {})
    fields["events"] = [Event(event.name, dict(event.attributes or {}), event.timestamp) for event in span.events]
    links = [(link.context, dict(link.attributes or {})) for link in span.links]
    scope = span.instrumentation_scope or InstrumentationScope("")
    return pickle.dumps((fields, links, (scope.name, scope.version, scope.schema_url, dict(scope.attributes or {}))))


def _decode(data: bytes, resource: Resource) -> ReadableSpan:
    fields, links, scope = pickle.loads(data)
    links = [trace.Link(*link) for link in links]
    return ReadableSpan(**fields, links=links, instrumentation_scope=InstrumentationScope(*scope), resource=resource)
