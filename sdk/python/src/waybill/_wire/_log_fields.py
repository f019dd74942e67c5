"""The attributes that identify a delivery on a log record."""

from opentelemetry import trace

from waybill._wire._delivery import Delivery

NAMES = ("execution", "stage", "job", "message_id", "trace_id", "labels")

PLACEHOLDER_MARK = 0xFFFFFFFF << 32
"""The bits that are set in the otherwise random trace id of a message that has no trace and must not get one."""

_NO_TRACE = trace.format_trace_id(0)


def of(delivery: Delivery, span: trace.Span | None = None) -> dict[str, str]:
    """Return the fields, which are empty where they do not apply. `span` defaults to the current one."""
    trace_id = delivery.headers.get("traceparent", "")[3:35]
    trace_id = trace_id or trace.format_trace_id((span or trace.get_current_span()).get_span_context().trace_id)
    return {
        "execution": delivery.execution,
        "stage": delivery.route,
        "job": delivery._function,
        "message_id": delivery.id if any(delivery._id) else "",  # a direct call has no message
        "trace_id": "" if trace_id == _NO_TRACE or trace_id[16:24] == "ffffffff" else trace_id,
        "labels": delivery._labels,
    }
