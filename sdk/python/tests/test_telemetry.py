import os
import threading
import unittest
from types import SimpleNamespace
from unittest import mock

import waybill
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

    def test_unsupported_protocol_is_refused(self):
        with self.assertRaisesRegex(waybill.WaybillError, "use http/protobuf or grpc"):
            self.export(ENDPOINT | {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json"})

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
