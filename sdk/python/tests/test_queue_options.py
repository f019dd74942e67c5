"""The SDK accepts the same queue options as the mesh."""

import json
import unittest
from pathlib import Path

import waybill
from waybill._wire import _options

LIMITS = json.loads((Path(__file__).parents[3] / "pkg/protocol/testdata/option_limits.json").read_bytes())


def encode(kind: str, wire_name: str, value: object) -> object:
    """Validate and encode an option that is given in its wire form."""
    if wire_name.endswith("_ms") or (wire_name == "retention" and value != "forever"):
        value = int(str(value).removesuffix("ms")) / 1000
    return _options.subscription_spec(kind, {wire_name.removesuffix("_ms"): value})[wire_name]


class QueueOptionsTest(unittest.TestCase):
    def test_options_have_the_limits_of_the_mesh(self) -> None:
        for limit in LIMITS:
            for option in limit["options"]:
                for value in limit["accepted"]:
                    with self.subTest(limit["kind"], option=option, value=value):
                        self.assertEqual(encode(limit["kind"], option, value), value)
                for value in limit["refused"]:
                    with (
                        self.subTest(limit["kind"], option=option, value=value),
                        self.assertRaisesRegex(waybill.WaybillError, "INVALID_ARGS: .*: (must|use) "),
                    ):
                        encode(limit["kind"], option, value)

    def test_on_end_job_can_have_a_group_field_unless_it_is_fifo(self) -> None:
        app = waybill.App("a")

        @app.job(type="standard", group_field="tenant")
        def finished(end: waybill.RunEnd) -> None: ...

        @app.stage()
        def first() -> None: ...

        first.using(on_end=finished)

    def test_type_standard_turns_fifo_order_off(self) -> None:
        options = {"type": "standard", "group_field": "a"}
        self.assertEqual(_options.option_patch(options, ()), options)
        with self.assertRaisesRegex(waybill.WaybillError, "remove one of them"):
            _options.option_patch({"type": "standard", "serial": True}, ())
