"""Tests of the installed package in real processes. `TestPython_WorksInRealApplications` runs them."""

import contextlib
import os
import re
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

import waybill

HERE = Path(__file__).parent
EXAMPLES = HERE.parents[3] / "examples"
TIMEOUT = 180


def until(condition):
    """Return the first true result of a function."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return value


def death(handle):
    """Return the status of a message once it is dead-lettered."""
    with pytest.raises(waybill.MessageDead) as caught:
        handle.result(TIMEOUT)
    return caught.value.status


def fetch(url, data=None):
    """Return the status and the body of a response."""
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, data, TIMEOUT)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


class Program(subprocess.Popen):
    def __init__(self, command, log, cwd, env):
        self.log = log
        with log.open("wb") as output:
            super().__init__(command, stdout=output, stderr=output, cwd=cwd, env=os.environ | env, process_group=0)

    def expect(self, pattern):
        """Wait for output that matches a pattern, and return the match."""

        def search():
            has_exited = self.poll() is not None
            match = re.search(pattern, self.log.read_text())
            assert match or not has_exited, f"{self.args} exited without printing {pattern}"
            return match

        return until(search)


@pytest.fixture
def start(waybill_mesh, tmp_path):
    """Returns a function that starts a program. The program is killed after the test."""
    programs = []

    def start(*command, cwd=HERE, **env):
        programs.append(Program(command, tmp_path / f"{len(programs)}.log", cwd, env))
        return programs[-1]

    yield start
    for program in programs:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(program.pid, signal.SIGKILL)
        program.wait()
        print(program.args, program.log.read_text(), sep="\n")


@pytest.fixture
def worker(start):
    """Returns a function that starts a worker and waits until it is ready."""

    def worker(*arguments, **options):
        program = start("waybill-worker", *arguments, **options)
        program.expect("worker is ready")
        return program

    return worker
