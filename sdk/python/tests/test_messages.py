"""The requests that a worker sends to a handler process."""

import contextvars
import io
import unittest

from waybill import Delivery
from waybill._client import _tracing
from waybill._worker import _messages

PARENT = f"00-{'a' * 32}-{'b' * 16}"


class RequestTest(unittest.TestCase):
    def test_handler_continues_trace_of_worker(self):
        for headers in (
            {},
            {"traceparent": f"{PARENT}-00"},
            {"traceparent": f"{PARENT}-01", "tracestate": "b=1,a=2", "baggage": "tenant=a%2Cb,user=7"},
        ):
            worker, child = contextvars.Context(), contextvars.Context()
            worker.run(_tracing.extract, headers)
            request = worker.run(_messages.encode_request, 1, 0, "label", Delivery(b""))
            child.run(_messages.read_request, io.BytesIO(request))
            self.assertEqual(child.run(_tracing.propagate, {}), headers)
