import unittest

from waybill._wire._silence import Silence


class SilenceTest(unittest.TestCase):
    def test_pings_only_if_input_is_overdue(self):
        # Each character is a second: the client reads, writes or does both, and then pings or finds the server Hung.
        for name, traffic, expected, is_clustered in (
            ("idle worker", "b....b....b.", "............", True),
            ("idle client", "r.........", "......p..H", True),
            ("unanswered request", "rw...", ".p..H", True),
            ("busy connection", "rr....", "..p..H", True),
            ("answered ping", "rw..r....", ".p.......", True),
            ("single server", "w..............", "p.............H", False),
        ):
            silence, actions = Silence(), ""
            for second in traffic:
                silence.has_read |= second in "rb"
                silence.has_written |= second in "wb"
                actions += "p" if silence.check() else "H" if silence.is_hung(is_clustered) else "."
            self.assertEqual(actions, expected, name)
