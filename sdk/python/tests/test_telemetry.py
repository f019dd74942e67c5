import os
import threading
import unittest
from types import SimpleNamespace
from unittest import mock

from opentelemetry import trace

import waybill
from waybill._client import _tracing
from waybill._worker import _telemetry

ENDPOINT = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318"}


class TelemetryTest(unittest.TestCase):
    def export(self, variables, installed=()):
        with (
            mock.patch.dict(os.environ, variables, clear=True),
            mock.patch("importlib.metadata.entry_points", return_value=SimpleNamespace(names=installed)),
        ):
            self.assertIsNone(_telemetry.export(waybill.App("shop")))

    def test_missing_packages_are_named(self):
        with self.assertLogs("waybill", "WARNING") as logs:
            self.export(ENDPOINT)
            self.export(ENDPOINT | {"OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "grpc"}, ["console", "otlp_proto_http"])
        self.assertIn("`pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http`", logs.output[0])
        self.assertIn("`pip install opentelemetry-exporter-otlp-proto-grpc`", logs.output[1])

    def test_disabled_tracing_needs_no_package(self):
        for variables in {}, ENDPOINT | {"OTEL_SDK_DISABLED": "TRUE"}, ENDPOINT | {"OTEL_TRACES_EXPORTER": "none"}:
            with self.assertNoLogs("waybill"):
                self.export(variables)

    def test_unsupported_protocol_selects_protobuf(self):
        with self.assertLogs("waybill", "WARNING") as logs:
            self.export(ENDPOINT | {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json"}, ["console"])
        self.assertIn("'http/json' in the OTEL_ variables; using http/protobuf", logs.output[0])
        self.assertIn("`pip install opentelemetry-exporter-otlp-proto-http`", logs.output[1])

    def test_unusable_exporter_does_not_stop_worker(self):
        with self.assertLogs("waybill", "WARNING") as logs:
            self.export({"OTEL_TRACES_EXPORTER": "zipkin, Console"}, ["console"])  # which the mock cannot load
        self.assertIn("`pip install opentelemetry-exporter-zipkin`", logs.output[0])
        self.assertIn("failed to set up tracing", logs.output[1])

    def test_each_unsampled_handler_has_its_own_trace_id(self):
        def read_twice():
            first, second = (trace.get_current_span().get_span_context() for _ in range(2))
            self.assertEqual((first, first.is_valid, _tracing._is_placeholder(first)), (second, True, True))
            return first.trace_id

        template = _tracing.handler_context(unsampled=True)
        self.assertEqual(len({template.copy().run(read_twice) for _ in range(3)}), 3)

    def test_flush_returns_although_collector_hangs(self):
        exporting, responds = threading.Event(), threading.Event()
        self.addCleanup(responds.set)
        _telemetry.Flusher(lambda: exporting.set() or responds.wait()).flush(0.01)
        self.assertTrue(exporting.wait(60))

    def test_failed_export_does_not_prevent_next_one(self):
        force_flush = mock.Mock(side_effect=[OSError, True])
        flusher = _telemetry.Flusher(force_flush)
        with self.assertLogs("waybill", "ERROR"):
            flusher.flush(60)
        flusher.flush(60)
        self.assertEqual(force_flush.call_count, 2)
