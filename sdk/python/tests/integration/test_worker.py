"""The worker command."""

import gzip
import os
import signal
import socket
import subprocess
import sys
import time
from collections import Counter

import jobs
import pytest
from conftest import TIMEOUT, death, fetch, until

import waybill


def is_running(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return state.strip()[:1] not in ("", "Z")


def test_handler_that_holds_gil_runs_once(worker, tmp_path):
    worker("jobs", "--concurrency=1"), worker("jobs", "--concurrency=1")
    jobs.block.enqueue(22, tmp_path / "runs").result(TIMEOUT)
    assert (tmp_path / "runs").read_text() == "run\n"


def test_wait_for_process_or_gil_is_not_part_of_timeout(worker, tmp_path):
    worker("jobs", "--concurrency=2")
    holders = [jobs.block.enqueue(4, tmp_path / "runs") for _ in range(2)]
    until(lambda: (tmp_path / "runs").exists() and (tmp_path / "runs").read_text().count("run") == 2)
    for handle in holders + [jobs.compute.enqueue(1.6) for _ in range(4)]:
        handle.result(TIMEOUT)


@pytest.mark.parametrize("flags", [(), ("--in-process",)])
def test_busy_worker_neither_runs_nor_delays_job_of_another_function(worker, tmp_path, flags):
    worker("jobs", "--concurrency=1", *flags)
    holder = jobs.hold.enqueue(tmp_path / "never")
    busy_pid = until(lambda: holder.status().progress)
    worker("jobs", "--concurrency=1", *flags)
    delays = []
    for _ in range(7):
        enqueued_at = time.monotonic()
        assert jobs.pid.enqueue().result(TIMEOUT) != busy_pid
        delays.append(time.monotonic() - enqueued_at)
    assert sorted(delays)[-2] < 0.5, delays  # a wait for the busy worker's process would take 1 s


def test_stall_of_worker_is_not_part_of_timeout(worker, tmp_path):
    program, handle = worker("jobs", "--concurrency=1"), jobs.pause_worker.enqueue()
    until(lambda: "T" in subprocess.check_output(["ps", "-o", "stat=", "-p", str(program.pid)], text=True))
    time.sleep(3.2)  # longer than the timeout
    program.send_signal(signal.SIGCONT)
    handle.result(TIMEOUT)


def test_hung_handler_is_killed_with_its_subprocess_and_alone(worker, tmp_path):
    worker("jobs", "--concurrency=2", "--kill-after=0")
    bystander = jobs.hold.enqueue(tmp_path / "release")
    until(lambda: bystander.status().progress)
    hung, queued = jobs.hang.enqueue(tmp_path / "child"), [jobs.compute.enqueue(0) for _ in range(3)]
    assert death(hung).reason == "timeout"
    until(lambda: not is_running((tmp_path / "child").read_text()))
    assert [handle.result(TIMEOUT) for handle in queued] == [None] * 3
    (tmp_path / "release").touch()
    assert bystander.result(TIMEOUT) == 1


def test_failure_affects_only_its_own_message(worker):
    program = worker("jobs", "--concurrency=1")
    assert "exited with code 3" in death(jobs.crash.enqueue(3, hard=True)).error
    assert "exited with code 0" in death(jobs.crash.enqueue(0, hard=True)).error
    assert death(jobs.crash.enqueue(1, hard=False)).error == "SystemExit: 1"
    failed = death(jobs.fail.enqueue("error"))
    assert (failed.reason, failed.error, "Traceback" in failed.stack) == ("failed", "ValueError: no luck", True)
    program.expect("message is dead-lettered: function=jobs.fail ")
    assert death(jobs.fail.enqueue("reject")).reason == "rejected"
    snoozed = jobs.fail.enqueue("snooze")
    until(lambda: snoozed.status().state == "delayed")
    assert "could not be encoded" in death(jobs.fail.enqueue("object")).error
    with pytest.raises(waybill.WaybillError, match=r"UNSUPPORTED: jobs\.compute is a job"):
        jobs.app.client.call("jobs", "jobs.compute", '{"seconds": 0}', timeout=TIMEOUT)
    for _ in range(3):  # as if the kernel had run out of memory
        os.kill(jobs.pid.enqueue().result(TIMEOUT), signal.SIGKILL)


def test_crash_is_not_blamed_on_prefetched_jobs(worker):
    healthy = [jobs.pid.message()] * 100
    receipts = jobs.app.client.publish_many([*healthy, jobs.crash.message(3, hard=True), *healthy])
    worker("jobs", "--concurrency=1")
    assert "exited with code 3" in death(receipts.pop(100).handle).error
    for receipt in receipts:
        receipt.handle.result(TIMEOUT)


def enqueue_steps(runs, faults, count=600):
    messages = [jobs.step.message(runs, number, faults.get(number, "")) for number in range(count)]
    return [receipt.handle for receipt in jobs.app.client.publish_many(messages)]


def assert_each_step_ran_once(runs, count=600):
    assert sorted(map(int, runs.read_text().split())) == list(range(count))


@pytest.mark.parametrize("concurrency", [1, 2])
def test_killed_blocked_or_recycled_process_costs_its_successors_no_attempt(worker, tmp_path, concurrency):
    handles = enqueue_steps(tmp_path / "runs", {150: "crash", 300: "pause", 400: "leak", 550: "hang"})
    program = worker("jobs", f"--concurrency={concurrency}", "--kill-after=0", "--max-memory=300")
    assert death(handles.pop(550)).reason == "timeout"
    assert "exited with code -9" in death(handles.pop(150)).error
    for handle in handles:
        handle.result(TIMEOUT)  # the queue permits only one attempt
    program.expect("replacing a handler process")
    assert_each_step_ran_once(tmp_path / "runs")


def test_successors_do_not_exceed_max_runs(worker, tmp_path):
    handles = enqueue_steps(tmp_path / "runs", {})
    worker("jobs", "--concurrency=1", "--max-runs=250")
    assert sorted(Counter(handle.result(TIMEOUT) for handle in handles).values()) == [100, 250, 250]
    assert_each_step_ran_once(tmp_path / "runs")


def test_shutdown_neither_loses_nor_repeats_successors(worker, tmp_path):
    runs = tmp_path / "runs"
    handles, program = enqueue_steps(runs, {200: "pause"}), worker("jobs", "--concurrency=2")
    until(lambda: runs.exists() and "\n200\n" in runs.read_text())
    program.terminate()
    assert program.wait(TIMEOUT) == 0
    worker("jobs", "--concurrency=2")
    for handle in handles:
        handle.result(TIMEOUT)
    assert_each_step_ran_once(runs)


def test_large_argument_and_result_cross_processes(worker):
    worker("jobs", "--concurrency=1")
    for _ in range(2):
        assert jobs.measure.enqueue("x" * 1_000_000).result(TIMEOUT) == "1000000 " + "x" * 200_000


def test_processes_are_recycled(worker):
    worker("jobs", "--concurrency=1", "--max-runs=3", "--max-memory=300")
    pids = [jobs.pid.enqueue(leak_mib).result(TIMEOUT) for leak_mib in (0, 0, 0, 300, 0)]
    assert [pids.index(pid) for pid in pids] == [0, 0, 0, 3, 4]


def test_cancellation_reaches_handler_without_kill(worker, tmp_path):
    worker("jobs", "--concurrency=1", "--kill-after=4")
    handle = jobs.hold.enqueue(tmp_path / "never")
    pid = until(lambda: handle.status().progress)
    handle.cancel()
    assert jobs.pid.enqueue().result(TIMEOUT) == pid


def test_stage_emits_publishes_and_keeps_trace(worker):
    first = jobs.relay.using(headers={"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}).enqueue("run", 2)
    jobs.app.client.close_execution("run")
    worker("jobs", "--concurrency=1")
    status = jobs.app.client.wait_execution("run", timeout=TIMEOUT)
    assert (status.state, status.acknowledged, first.result(TIMEOUT)) == ("succeeded", 3, "a" * 32)


@pytest.mark.parametrize("flags", [(), ("--in-process",)])
def test_shutdown_finishes_one_handler_and_requeues_other(worker, tmp_path, flags):
    first = worker("jobs", "--concurrency=2", "--drain-timeout=5", "--health=127.0.0.1:0", *flags)
    health = "http://127.0.0.1:" + first.expect(r"port=(\d+)")[1]
    quick, slow = jobs.hold.enqueue(tmp_path / "quick"), jobs.hold.enqueue(tmp_path / "slow")
    pids = [until(lambda handle=handle: handle.status().progress) for handle in (quick, slow)]
    assert fetch(health + "/readyz") == (200, "ok\n")
    for pid in {first.pid, *pids}:  # as systemd does
        os.kill(pid, signal.SIGTERM)
    until(lambda: fetch(health + "/readyz") == (503, "shutting down\n"))
    first.send_signal(signal.SIGTERM)  # as a launcher such as `uv run` does
    assert fetch(health + "/healthz")[0] == 200
    (tmp_path / "quick").touch()
    assert (quick.result(TIMEOUT), first.wait(TIMEOUT), any(map(is_running, pids))) == (1, 0, False)
    (tmp_path / "slow").touch()
    worker("jobs", "--concurrency=1")
    assert slow.result(TIMEOUT) == 1


@pytest.mark.parametrize("flags", [(), ("--max-runs=2",), ("--in-process",)])
def test_shutdown_keeps_what_handlers_have_buffered(worker, tmp_path, flags):
    program, path = worker("jobs", "--concurrency=1", *flags), tmp_path / "journal"
    for line in "abcde":
        jobs.record.enqueue(path, line).result(TIMEOUT)
    until(lambda: program.send_signal(signal.SIGTERM) or program.poll() is not None)
    assert (program.returncode, sorted(path.read_text().split())) == (0, list("abcde"))
    assert sorted(gzip.decompress(path.with_suffix(".gz").read_bytes()).decode().split()) == list("abcde")


def test_later_interrupt_aborts_shutdown(worker, tmp_path):
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it, and so would the worker
    program, handle = worker("jobs", "--concurrency=1", "--drain-timeout=600"), jobs.hold.enqueue(tmp_path / "never")
    pid, began_at = until(lambda: handle.status().progress), time.monotonic()
    until(lambda: program.send_signal(signal.SIGINT) or program.poll() is not None)
    assert (program.returncode, time.monotonic() - began_at >= 1) == (130, True)
    until(lambda: not is_running(pid))


@pytest.mark.parametrize("flags", [(), ("--in-process",)])
def test_run_has_all_items_of_threads_and_fails_for_those_of_processes(worker, flags):
    worker("jobs", "--concurrency=1", *flags)
    starter = jobs.scatter.using(final=jobs.count)
    for method in "fork", "forkserver", "spawn":
        pytest.raises(waybill.RunFailed, starter.start(method).result, TIMEOUT).match("was not emitted")
    assert starter.start("threads").result(TIMEOUT) == 10


def test_signal_that_another_thread_receives_stops_worker(worker):
    program = worker("jobs", "--in-process")
    jobs.signal_own_thread.enqueue()
    assert program.wait(TIMEOUT) == 0


def test_interrupt_stops_worker_that_is_connecting(start):
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it, and so would the worker
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT)
        url = f"nats://127.0.0.1:{server.getsockname()[1]}"
        program = start("waybill-worker", "jobs", "--in-process", WAYBILL_NATS=url)
        with server.accept()[0]:
            program.send_signal(signal.SIGINT)
            assert program.wait(TIMEOUT) == 130


def test_handler_process_dies_with_worker(worker, tmp_path):
    program, handle = worker("jobs", "--concurrency=1"), jobs.hold.enqueue(tmp_path / "never")
    pid = until(lambda: handle.status().progress)
    program.kill()
    until(lambda: not is_running(pid))


@pytest.mark.skipif(sys.platform != "linux", reason="other systems need the GIL to end the process")
def test_handler_that_holds_gil_dies_with_worker(worker, tmp_path):
    program, file = worker("jobs", "--concurrency=1"), tmp_path / "pids"
    jobs.hang_with_gil.enqueue(file)
    pids = until(lambda: file.exists() and file.read_text().split())
    program.kill()
    until(lambda: not any(map(is_running, pids)))


@pytest.mark.parametrize(
    ("fault", "error"),
    [("raises", "broken on purpose"), ("hangs", "has not loaded within"), ("renames", "no longer declares")],
)
def test_health_reports_application_that_no_longer_loads(worker, tmp_path, fault, error):
    flags = "--concurrency=1", "--max-runs=1", "--health=127.0.0.1:0"
    program = worker("jobs", *flags, BROKEN_IF=str(tmp_path / "x"), FAULT=fault)
    (tmp_path / "x").touch()
    jobs.pid.enqueue().result(TIMEOUT)
    waiting = jobs.pid.enqueue()
    until(lambda: fetch("http://127.0.0.1:" + program.expect(r"port=(\d+)")[1] + "/healthz")[0] == 503)
    program.expect(error)
    (tmp_path / "x").unlink()
    waiting.result(TIMEOUT)


def test_health_reports_hung_threads(worker, tmp_path):
    program = worker("jobs", "--in-process", "--concurrency=1", "--health=127.0.0.1:0")
    jobs.hang.enqueue(tmp_path / "child")
    health = "http://127.0.0.1:" + program.expect(r"port=(\d+)")[1]
    until(lambda: "after their timeout" in fetch(health + "/healthz")[1])


@pytest.mark.parametrize(
    ("arguments", "error", "code"),
    [
        (["jobs:once"], "is not a waybill.App", 1),
        (["missing.jobs:app"], "INVALID_ARGS: no module named 'missing.jobs'", 1),
        (["jobs.py"], "without .py", 1),
        (["jobs", "--in-process", "--only=pid,typo"], "no job or stage 'typo'", 1),
        (["jobs", "--in-process", "--max-runs=1"], "omit --in-process", 2),
        (["jobs", "--concurrency=1", "--max-memory=1"], r"INVALID_ARGS: .* \d+ MiB to load .* --max-memory", 1),
        (["jobs", "--concurrency=1", "--drain-timeout=-1"], "--drain-timeout: .* must not be negative", 2),
    ],
)
def test_invalid_command_is_refused(start, arguments, error, code):
    program = start(sys.executable, "-m", "waybill", "worker", *arguments)
    program.expect(error)
    assert program.wait(TIMEOUT) == code
