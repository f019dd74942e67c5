import subprocess
import unittest
from time import monotonic

from waybill._client._interruption import Detector


class DetectorTest(unittest.TestCase):
    def test_only_failure_after_subprocess_or_signal_waits(self):
        detector, began_at, error = Detector(), monotonic(), ValueError()
        self.assertEqual(detector.grace(error, began_at), 0)
        subprocess.run(["sh", "-c", "exit 255"], check=False)
        concurrent_runs = [detector.grace(error, began_at) for _ in range(2)]
        self.assertEqual((concurrent_runs, detector.grace(error, monotonic())), ([0.25, 0.25], 0))
        detector.record_signal()
        self.assertEqual((detector.grace(error, began_at), detector.grace(error, monotonic())), (1, 0))
