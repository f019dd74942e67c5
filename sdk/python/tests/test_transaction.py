"""Publishing in a transaction."""

import unittest
import uuid
from unittest import mock

import waybill


class MessageIdTest(unittest.TestCase):
    def test_follows_clock_that_was_set_back(self):
        for milliseconds in 4_000_000_000_000, 1_700_000_000_000:
            with mock.patch("time.time_ns", return_value=milliseconds * 1_000_000):
                handle = waybill.publish_tx(mock.Mock(), waybill.Queue("run", "route"), b"")
            id = uuid.UUID(text := handle.rpartition(".")[2])
            self.assertEqual((id.version, id.time, str(id)), (7, milliseconds, text))
