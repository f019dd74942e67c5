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

    def test_hung_collector_delays_only_one_run(self):
        responds = threading.Event()
        self.addCleanup(responds.set)
        flusher = _telemetry.Flusher(responds.wait)
        with mock.patch("concurrent.futures.wait") as wait:
            for _ in range(5):
                flusher.flush()
        self.assertEqual(wait.call_count, 1)
