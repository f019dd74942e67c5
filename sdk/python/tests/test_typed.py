"""The forms in which options, flags, variables and files can give a value."""

import contextlib
import io
import json
import os
import tempfile
import unittest
from datetime import timedelta
from pathlib import Path
from unittest import mock

import waybill
from waybill._client._wait import Wait
from waybill._wire import _options, _typed
from waybill._wire._auth import Login
from waybill._worker._command import _parse

VECTORS = json.loads((Path(__file__).parents[3] / "pkg/x/typed/testdata/vectors.json").read_bytes())
PARSERS = {  # the SDK takes a time only as a datetime
    "duration": (lambda text: _typed.duration(text) * 1000, "ms"),
    "size": (_typed.size, "bytes"),
    "integer": (_typed.integer, "value"),
    "rate": (_typed.rate, "wire"),
    "boolean": (_typed.boolean, "value"),
    "choice": (_typed.choice("concurrent", "fifo"), "value"),
}
MINUTE = timedelta(minutes=1)


class TypedTest(unittest.TestCase):
    def test_texts_match_shared_vectors(self):
        for kind, (parser, key) in PARSERS.items():
            for vector in VECTORS[kind]["accepted"]:
                with self.subTest(kind, **vector):
                    self.assertEqual(parser(vector["text"]), vector[key])
            for vector in VECTORS[kind]["refused"]:
                with self.subTest(kind, **vector):
                    self.assertRaisesRegex(ValueError, vector["cause"], parser, vector["text"])

    def test_options_send_the_canonical_form(self):
        got = _options.option_patch({"type": "FIFO", "rate_limit": "10/s", "retention": "Forever"}, ())
        self.assertEqual(got, {"type": "fifo", "rate_limit": "10/1s", "retention": "forever"})
        with self.assertRaisesRegex(waybill.WaybillError, "INVALID_ARGS: invalid rate_limit '10/M': months"):
            _options.option_patch({"rate_limit": "10/M"}, ())

    def test_timedelta_is_a_duration(self):
        names = "timeout", "delay", "backoff", "backoff_max", "incompatible_grace", "result_ttl", "retention"
        self.assertEqual(*(_options.option_patch(dict.fromkeys(names, value), ()) for value in (MINUTE, 60)))
        headers = waybill.Message(waybill.Topic("t"), b"", delay=MINUTE, ttl=MINUTE)._headers
        self.assertEqual(headers, {"Waybill-Delay-Ms": "60000", "Waybill-Ttl-Ms": "60000"})
        self.assertEqual(_options.milliseconds_in_year("deadline", MINUTE), 60_000)
        seconds = waybill.Snooze(MINUTE).delay, waybill.RetryAfter(MINUTE).delay, Wait("message", "", MINUTE)._timeout
        self.assertEqual(seconds, (60, 60, 60))
        self.assertFalse(waybill.Delivery(b"").wait_cancelled(timedelta(0)))
        for value in -MINUTE, timedelta(days=366):
            self.assertRaisesRegex(waybill.WaybillError, "one year", _options.milliseconds_in_year, "deadline", value)

    def test_flags_take_units_and_plain_numbers(self):
        for flag, texts, want in [
            ("drain_timeout", ["90", "90.0", "1m30s", "1.5 min"], 90),
            ("kill_after", ["0.5", "500ms"], 0.5),
            ("max_memory", ["2048", "2GiB", "2,048 Mi"], 2 << 30),
            ("max_runs", ["01000", "1,000"], 1000),
            ("only", ["a,b", "a, b"], ["a", "b"]),
        ]:
            got = [getattr(_parse(["app", f"--{flag.replace('_', '-')}", text]), flag) for text in texts]
            self.assertEqual(got, [want] * len(texts))

    def test_refused_flag_has_its_cause(self):
        for flag, cause in [
            ("--max-memory=512MB", "ambiguous: use MiB"),
            ("--kill-after=1m", "at most 4s"),
            ("--drain-timeout=nan", "with a unit"),
            ("--concurrency=0", "from 1 to"),
        ]:
            with contextlib.redirect_stderr(io.StringIO()) as output:
                self.assertRaises(SystemExit, _parse, ["app", flag])
            self.assertIn(cause, output.getvalue())

    def test_variable_from_crlf_file_is_refused(self):
        for name in "WAYBILL_NATS", "WAYBILL_USER", "NATS_NKEY":
            with mock.patch.dict(os.environ, {name: "secret\r"}), self.assertRaises(waybill.WaybillError) as caught:
                waybill.App("a")._settings()
            self.assertRegex(caught.exception.message, f"{name}.*U.000D.*CRLF")
            self.assertNotIn("secret", caught.exception.message)

    def test_files_can_begin_with_byte_order_mark_and_blank_line(self):
        path, seed = Path(self.enterContext(tempfile.TemporaryDirectory())) / "file", "SU" + "A" * 56
        path.write_bytes(f"\ufeff\r\n# waybill-user: alice\r\n{seed}\r\n".encode())
        login = Login(waybill.Auth(nkey=path), None, [])
        self.assertEqual((login.user, login.nats_options()), ("alice", {"nkeys_seed_str": seed}))
        path.write_bytes("\ufeff\n a token \r\n".encode())
        self.assertEqual(Login(waybill.Auth(token_file=path), None, []).nats_options(), {"token": " a token "})
