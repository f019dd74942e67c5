import sys
import types
import unittest
from unittest import mock

import pydantic

import waybill
from waybill._worker._child import load


class LoadTest(unittest.TestCase):
    def load(self, function):
        app = waybill.App("test")
        handler = app.job()(function)
        sys.modules["loaded"] = types.SimpleNamespace(app=app)
        self.addCleanup(sys.modules.pop, "loaded")
        with mock.patch("logging.basicConfig"):
            self.assertIs(load("loaded:app"), app)
        return handler

    def test_first_run_builds_no_validator(self):
        def double(number: int) -> list[int]:
            return [number, number]

        with mock.patch("pydantic.TypeAdapter", wraps=pydantic.TypeAdapter) as build:
            handler = self.load(double)
            build.reset_mock()
            self.assertEqual(handler._run(waybill.Delivery(b'{"number":2}')), b"[2,2]")
        build.assert_not_called()

    def test_unsupported_result_type_does_not_prevent_start(self):
        def connect() -> unittest.TestCase:
            return self

        self.load(connect)
