"""OpenTelemetry propagation and spans. Names and attributes are those of the Go package pkg/x/tracing."""

import contextlib
import contextvars
import functools
import itertools
import os
from collections.abc import Iterator, Mapping

from opentelemetry import baggage, context, trace
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from waybill._client._publisher import Outgoing
from waybill._client._wait import IS_IN_HANDLER
from waybill._wire._delivery import Delivery
from waybill._wire._errors import WaybillError
from waybill._wire._failure import without_stack
from waybill._wire._frames import FLAG_STARTS_TRACE, FLAG_TRACED, Outcome
from waybill._wire._log_fields import PLACEHOLDER_MARK
from waybill._wire._message import Confirmation

Attributes = dict[str, str | int]

_TRACE_CONTEXT = TraceContextTextMapPropagator()
_BAGGAGE = W3CBaggagePropagator()
_MAX_STATUS = 256
_MAX_PUBLISHES = 100  # spans that this process adds to one trace for one execution

_PLACEHOLDER = contextvars.ContextVar[trace.SpanContext | None]("waybill_placeholder", default=None)


class _Unsampled(trace.NonRecordingSpan):
    """The parent of a message that has no trace and must not get one.

    Handlers share the span, and each gets a random trace id when it first reads one. Most never do.
    """

    def get_span_context(self) -> trace.SpanContext:
        if (placeholder := _PLACEHOLDER.get()) is None:
            trace_id = int.from_bytes(os.urandom(16)) | PLACEHOLDER_MARK  # an application may have seeded `random`
            placeholder = trace.SpanContext(trace_id, (1 << 64) - 1, is_remote=True)
            _PLACEHOLDER.set(placeholder)
        return placeholder


_UNSAMPLED = _Unsampled(trace.INVALID_SPAN_CONTEXT)


def _is_placeholder(parent: trace.SpanContext) -> bool:
    return parent.trace_id & PLACEHOLDER_MARK == PLACEHOLDER_MARK and not parent.trace_flags.sampled


def handler_context(*, unsampled: bool) -> contextvars.Context:
    """Return a copy of the caller's context variables without the caller's trace, as a template for handlers."""
    variables = contextvars.copy_context()
    variables.run(IS_IN_HANDLER.set, True)
    variables.run(_PLACEHOLDER.set, None)
    variables.run(context.attach, trace.set_span_in_context(_UNSAMPLED, Context()) if unsampled else Context())
    return variables


def describe(destination: str) -> tuple[str, Attributes]:
    """Return the span name suffix and the attributes of a queue or topic. For a route, the suffix is its name."""
    attributes: Attributes = {"messaging.system": "waybill", "messaging.destination.name": destination}
    if destination.startswith("/queue/"):
        execution, _, destination = destination.removeprefix("/queue/").partition("/")
        attributes["messaging.destination.template"] = "/queue/{execution}/" + destination
        attributes["waybill.execution"] = execution
    return destination, attributes


@functools.lru_cache(maxsize=1024)
def _publish_counter(_key: tuple[int, str]) -> Iterator[int]:
    return itertools.count()


def _admit_publish(parent: trace.SpanContext, destination: str) -> bool:
    """Count a publish span in the trace of `parent`, and report whether it is within the limit."""
    if not parent.is_valid or not destination.startswith("/queue/"):
        return True
    return next(_publish_counter((parent.trace_id, destination.rpartition("/")[0]))) < _MAX_PUBLISHES


class Tracing:
    """Creates the spans of one client. Without an OpenTelemetry SDK it only propagates contexts."""

    def __init__(self, provider: trace.TracerProvider | None) -> None:
        self._provider = provider
        self._tracer: trace.Tracer | None = None

    def is_enabled(self) -> bool:
        """Report whether the provider creates spans. The application may set the global one after it has connected."""
        if self._tracer is None:
            provider = self._provider or trace.get_tracer_provider()
            if type(provider) not in (trace.ProxyTracerProvider, trace.NoOpTracerProvider):
                self._tracer = provider.get_tracer("waybill")
        return self._tracer is not None

    def _tracer_below(self, parent: trace.SpanContext) -> trace.Tracer | None:
        if (parent.is_valid and not parent.trace_flags.sampled) or not self.is_enabled():
            return None
        return self._tracer

    def start_publish(self, item: Outgoing) -> Span | None:
        """Start the span of a publish, and add the trace context to the message unless it has its own."""
        if "traceparent" in item.headers:
            return None
        parent = trace.get_current_span().get_span_context()
        span = None
        if (tracer := self._tracer_below(parent)) and _admit_publish(parent, item.message.to.name):
            name, attributes = describe(item.message.to.name)
            attributes["messaging.operation.name"], attributes["messaging.operation.type"] = "publish", "send"
            attributes["messaging.message.body.size"] = len(item.message.data)
            span = tracer.start_span(f"publish {name}", kind=SpanKind.PRODUCER, attributes=attributes)
        elif not parent.is_valid:
            return None
        elif _is_placeholder(parent) and not baggage.get_all():
            item.unsampled = True
            return None
        item.headers = {**_inject(span), **item.headers}
        return span

    def start_process(self, delivery: Delivery, destination: tuple[str, Attributes], flags: int) -> Span | None:
        """Make the delivery's trace current and start the handler's span. Call it in the handler's own context."""
        parent = extract(delivery.headers)
        starts_trace = flags & FLAG_STARTS_TRACE
        if not (tracer := self._tracer_below(trace.INVALID_SPAN_CONTEXT if starts_trace else parent)):
            return None
        name = destination[0]
        attributes: Attributes = {
            **destination[1],
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.message.id": delivery.id,
            "messaging.message.body.size": len(delivery.data),
            "waybill.message.attempt": delivery.attempt,
        }
        if delivery.generation:
            attributes["waybill.message.generation"] = delivery.generation
        if delivery._labels:
            attributes |= {f"waybill.label.{name}": value for name, value in delivery.labels.items()}
        # The router's span for the delivery already links to the publish.
        links = [trace.Link(parent)] if parent.trace_flags.sampled and not flags & FLAG_TRACED else []
        within = trace.set_span_in_context(trace.INVALID_SPAN) if starts_trace else None
        span = tracer.start_span(f"process {name}", within, SpanKind.CONSUMER, attributes, links)
        context.attach(trace.set_span_in_context(span))
        return span

    def start_call(self, method: str) -> tuple[Span | None, dict[str, str]]:
        """Start the caller's span of a function call, and return it with the call's trace headers."""
        parent = trace.get_current_span().get_span_context()
        span = self._start_rpc(parent, method, SpanKind.CLIENT)
        return span, _inject(span)

    def start_serve(self, method: str, headers: Mapping[str, str]) -> Span | None:
        """Make the call's trace current and start the handler's span. Call it in the handler's own context."""
        if span := self._start_rpc(extract(headers), method, SpanKind.SERVER):
            context.attach(trace.set_span_in_context(span))
        return span

    def _start_rpc(self, parent: trace.SpanContext, method: str, kind: SpanKind) -> Span | None:
        if not (tracer := self._tracer_below(parent)):
            return None
        return tracer.start_span(method, kind=kind, attributes={"rpc.system.name": "waybill", "rpc.method": method})


def propagate(headers: dict[str, str]) -> dict[str, str]:
    """Return the headers with the current trace context, unless they have their own."""
    if "traceparent" in headers or not context.get_current():
        return headers
    return {**_inject(None), **headers}


def _inject(span: Span | None) -> dict[str, str]:
    headers: dict[str, str] = {}
    within = trace.set_span_in_context(span) if span else None
    _TRACE_CONTEXT.inject(headers, within)
    if headers:
        _BAGGAGE.inject(headers, within)
    return headers


def extract(headers: Mapping[str, str]) -> trace.SpanContext:
    """Make the trace in the headers current, and return its span."""
    if "traceparent" not in headers:
        return trace.INVALID_SPAN_CONTEXT
    extracted = _BAGGAGE.extract(headers, _TRACE_CONTEXT.extract(headers, Context()))
    context.attach(extracted)
    return trace.get_current_span(extracted).get_span_context()


def end_request(span: Span, result: object) -> None:
    """End the span of a publish or call with its receipt or exception."""
    if isinstance(result, Confirmation):
        span.set_attribute("messaging.message.id", result.message_id)
    elif isinstance(result, BaseException):
        _fail(span, str(result.code) if isinstance(result, WaybillError) else type(result).__name__, str(result))
    span.end()


@contextlib.contextmanager
def ending(span: Span | None) -> Iterator[None]:
    """End the span of a request after a block, with the block's exception."""
    failure = None
    try:
        yield
    except BaseException as error:
        failure = error
        raise
    finally:
        if span:
            end_request(span, failure)


def end_process(span: Span, outcome: Outcome) -> None:
    span.set_attribute("waybill.outcome", outcome.name)
    if outcome.name not in ("acknowledged", "cancelled", "snoozed"):
        _fail(span, outcome.name, without_stack(outcome.error))
    span.end()


def _fail(span: Span, kind: str, text: str) -> None:
    span.set_attribute("error.type", kind)
    span.set_status(trace.StatusCode.ERROR, text[:_MAX_STATUS])
