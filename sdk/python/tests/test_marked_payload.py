"""Payloads that start with a byte-order mark."""

import unittest

from waybill._application._codec import JSONCodec, decode_json_arguments


class MarkedPayloadTest(unittest.TestCase):
    def test_decode_ignores_only_a_leading_mark(self) -> None:
        data = '\ufeff{"text": "\ufeff"}'.encode()
        self.assertEqual(JSONCodec().decode(data, dict[str, str]), {"text": "\ufeff"})
        self.assertEqual(decode_json_arguments(JSONCodec(), data, dict[str, str]), {"text": "\ufeff"})
