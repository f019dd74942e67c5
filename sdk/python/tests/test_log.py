"""Control characters in the worker's log."""

import io
import logging
import unittest
from unittest import mock

from waybill._wire._concurrency import log
from waybill._worker._logging import _Formatter

HOSTILE = "a\x1b[2J\r\nWARNING forged\x9b\u202e"


class LogTest(unittest.TestCase):
    def test_control_characters_are_escaped(self):
        # The SDK's records are safe in any format, and the application's in the worker's default format.
        for logger, formatter in (log, logging.Formatter()), (logging.getLogger("application"), _Formatter()):
            handler = logging.StreamHandler(output := io.StringIO())
            handler.setFormatter(formatter)
            with mock.patch.multiple(logger, handlers=[handler], propagate=False):
                logger.warning("failed: attempt=%d error=%s", 1, ValueError(HOSTILE), exc_info=ValueError(HOSTILE))
            want = [
                r"failed: attempt=1 error=a\x1b[2J\r\nWARNING forged\x9b\u202e",
                r"  ValueError: a\x1b[2J\r",
                r"  WARNING forged\x9b\u202e",
            ]
            self.assertEqual(output.getvalue().splitlines(), want)
