"""Validation and encoding of names, options and messages."""

import json
import unittest
from datetime import datetime
from pathlib import Path

import waybill
from waybill._client._executor import BoundHandler
from waybill._wire import _names, _options

NAMES = json.loads((Path(__file__).parents[3] / "pkg/scope/testdata/names.json").read_text())
QUEUE = waybill.Queue("E", "r")


class InputTest(unittest.TestCase):
    def assert_fails(self, code, function, *args, **kwargs):
        with self.subTest(args=args, kwargs=kwargs):
            with self.assertRaises(waybill.WaybillError) as caught:
                function(*args, **kwargs)
            self.assertEqual(caught.exception.code, code)

    def test_names_match_shared_examples(self):
        for kind, examples in NAMES["kinds"].items():
            check = _names.topic if kind == "topic" else getattr(_names, kind.upper()).check
            for name in examples["valid"]:
                self.assertEqual(check(name), name)
            for name in [*examples["invalid"], None, b"a"]:
                self.assert_fails("INVALID_NAME", check, name)

    def test_scoped_names_match_shared_examples(self):
        def resolve(execution, name):
            return (waybill.Topic(name) if _names.is_topic(name) else waybill.Queue(execution, name)).name

        for case in NAMES["scoped"]:
            if case["want"]:
                self.assertEqual(resolve(case["execution"], case["name"]), case["want"])
            else:
                self.assert_fails("INVALID_NAME", resolve, case["execution"], case["name"])

    def test_dotted_execution_is_not_split(self):
        self.assert_fails("INVALID_NAME", waybill.Queue, "PY.v2", "tasks")

    def test_observer_options_are_encoded(self):
        options = {"consumer_group": "g", "backoff": 0.07, "timeout": 1.5, "retention": 90, "serial": True, "delay": 0}
        options["filter"] = {"input.a": {"$eq": 1}}
        self.assertEqual(
            _options.subscription_spec("observe", options, topic="t"),
            {
                "kind": "observe",
                "topic": "t",
                "group": "g",
                "backoff_ms": 70,
                "timeout_ms": 1500,
                "retention": "90000ms",
                "type": "fifo",
                "serial": True,
                "delay_ms": 0,
                "filters": {"input.a": {"$eq": 1}},
            },
        )
        self.assertEqual(
            _options.subscription_spec("work", {"type": "concurrent"}), {"kind": "work", "type": "concurrent"}
        )
        patch = _options.option_patch({"group_field": "id"}, ["delay"])
        self.assertEqual(patch, {"group_field": "id", "type": "fifo", "delay_ms": None})

    def test_invalid_options_are_rejected(self):
        for kind, options in [
            ("work", {"max_retry": 3}),
            ("work", {"retention": 1}),
            ("work", {"concurrency": True}),
            ("work", {"timeout": 0}),
            ("work", {"backoff": float("nan")}),
            ("listen", {"backoff": 1}),
            ("observe", {"type": "concurrent", "serial": True}),
            ("observe", {"retention": "1h"}),
        ]:
            self.assert_fails("INVALID_ARGS", _options.subscription_spec, kind, options)
        self.assert_fails("INVALID_ARGS", waybill.connect_sync, "ws://127.0.0.1:1")
        self.assert_fails("INVALID_ARGS", waybill.connect_sync, "nats://127.0.0.1:1", drain=1)
        self.assert_fails("INVALID_ARGS", waybill.Auth, nkey="a.nk", token_file="token")

    def test_invalid_messages_are_rejected(self):
        self.assert_fails("INVALID_ARGS", waybill.Message, QUEUE, {"a": 1})
        self.assert_fails("INVALID_ARGS", waybill.Message, "/queue/E/r", b"")
        self.assert_fails("LIMIT_EXCEEDED", waybill.Message, QUEUE, b"", dedup_id="ü" * 257)
        self.assert_fails("RESERVED_HEADER", waybill.Message, QUEUE, b"", headers={"nats-msg-id": "a"})
        for options in [{"deliver_at": datetime(2030, 1, 1)}, {"delay": -1}, {"group": " a"}, {"headers": {"a": 1}}]:  # noqa: DTZ001 - invalid on purpose
            self.assert_fails("INVALID_ARGS", waybill.Message, QUEUE, b"", **options)

    def test_handlers_that_would_never_run_are_rejected(self):
        def generator(delivery):
            yield

        self.assert_fails("INVALID_ARGS", BoundHandler, generator, None)
        self.assert_fails("INVALID_ARGS", BoundHandler, None, None)

    def test_headers_of_an_expiring_delivery_can_be_forwarded(self):
        delivery = waybill.Delivery(b"", headers={"Waybill-Expires-At": "1500", "tenant": "a"})
        self.assertEqual(delivery.expires_at.timestamp(), 1.5)
        self.assertEqual(delivery.headers, {"tenant": "a"})
        self.assertIsNone(waybill.Delivery(b"").expires_at)
