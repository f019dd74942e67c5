import multiprocessing
import subprocess
import unittest
from concurrent.futures import ProcessPoolExecutor
from time import monotonic

from waybill._client._interruption import Detector


class DetectorTest(unittest.TestCase):
    def test_only_failure_after_subprocess_or_signal_waits(self):
        # Other tests leave this process with a permanent subprocess, the resource tracker of multiprocessing.
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
            executor.submit(self.check_grace_periods).result()

    @classmethod
    def check_grace_periods(cls):
        equal = cls().assertEqual
        detector, began_at, error = Detector(), monotonic(), ValueError()
        equal(detector.grace(error, began_at), 0)
        subprocess.run(["sh", "-c", "exit 255"], check=False)
        concurrent_runs = [detector.grace(error, began_at) for _ in range(2)]
        equal((concurrent_runs, detector.grace(error, monotonic())), ([0.25, 0.25], 0))
        detector.record_signal()
        equal((detector.grace(error, began_at), detector.grace(error, monotonic())), (1, 0))
