"""Follow-ups that a thread emits after its stage has ended."""

import os
import runpy
import subprocess
from types import SimpleNamespace

import pytest
from conftest import HERE, TIMEOUT, until

import waybill


@pytest.mark.parametrize("flag", ["--concurrency=2", "--in-process"])
def test_late_emits_fail_their_run_until_a_redrive(waybill_mesh, worker, tmp_path, monkeypatch, flag):
    monkeypatch.setenv("STRAY_GATES", str(tmp_path))
    s = SimpleNamespace(**runpy.run_path(HERE / "stray.py"))
    program = worker("stray:app", flag)
    rejected, run = (s.split.using(final=s.total).start(fails) for fails in (True, False))
    assert rejected.wait(TIMEOUT).state == "failed"
    until((tmp_path / "acknowledged").exists)
    (tmp_path / "emit").touch()

    error = pytest.raises(waybill.RunFailed, run.result, TIMEOUT).value
    assert (error.status.failed, "after its handler had returned" in error.cause) == (3, True)
    program.expect("emitted after its handler had returned")
    until((tmp_path / "emitted-True").exists)
    assert rejected.status().failed == 1

    subprocess.run([os.environ["WAYBILL_PROGRAM"], "dlq", "redrive", "--execution", run.id], check=True)
    until(lambda: run.status().state == "succeeded")
    assert run.result(TIMEOUT) == 100_003
