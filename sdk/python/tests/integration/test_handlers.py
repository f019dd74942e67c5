"""Set-up hooks, timeout stacks, shutdown signals, log fields, traces and reloading under the worker command."""

import http.server
import os
import signal
import sys
import threading
import time

import models
import pytest
from conftest import TIMEOUT, death, fetch, until
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

TRACE = "a" * 32
TRACED = {"traceparent": f"00-{TRACE}-{'b' * 16}-01"}
both_modes = pytest.mark.parametrize("mode", ["--kill-after=0", "--in-process"])


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("STATE", str(tmp_path))
    (tmp_path / "loads").touch()
    return tmp_path


@pytest.fixture
def collector():
    """An OTLP receiver. Its `spans` holds the service name and the content of each span."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
            for batch in request.resource_spans:
                service = next(a.value.string_value for a in batch.resource.attributes if a.key == "service.name")
                server.spans += [(service, span) for scope in batch.scope_spans for span in scope.spans]
            self.send_response(200)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.spans = []
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def loads(state):
    return [int(pid) for pid in (state / "loads").read_text().split()]


def probe(program, path):
    return fetch("http://127.0.0.1:" + program.expect(r"port=(\d+)")[1] + path)


@both_modes
def test_hook_runs_once_and_logs_identify_delivery(worker, state, mode):
    program = worker("models", "--concurrency=2", "--only=embed,rank,query", mode)
    handles = [models.embed.using(headers=TRACED).enqueue("run", "x") for _ in range(8)]
    model, query = models.rank.enqueue().result(TIMEOUT), models.query.enqueue()
    assert [handle.result(TIMEOUT) for handle in handles] == [f"{model} x"] * 8
    assert (query.result(TIMEOUT), loads(state)) == (True, [model])
    program.expect(f"embedding execution=run stage=models.embed message_id={handles[0].id[-36:]} trace_id={TRACE}\n")
    program.expect(f"querying job=models.query message_id={query.id[-36:]}\n")


def test_slow_or_failing_hook_costs_no_attempt_and_reload_delays_no_other_handler(start, state):
    waiting = 503, "waiting for the set-up hook load_model\n"
    (state / "slow").touch()
    program = start("waybill-worker", "models", "--concurrency=1", "--only=embed,plain", "--health=127.0.0.1:0")
    first = models.embed.enqueue("run", "x")
    until(lambda: loads(state))
    assert (probe(program, "/readyz"), probe(program, "/healthz")[0]) == (waiting, 200)
    (state / "slow").unlink()
    assert first.result(TIMEOUT) == f"{loads(state)[0]} x"

    (state / "slow").touch()
    os.kill(loads(state)[0], signal.SIGKILL)
    until(lambda: probe(program, "/readyz") == waiting)
    second = models.embed.enqueue("run", "y")
    models.plain.enqueue().result(TIMEOUT)
    time.sleep(1.5)  # longer than the timeout
    (state / "broken").touch()
    (state / "slow").unlink()
    until(lambda: probe(program, "/healthz") == (503, "no handler process can run the set-up hook load_model\n"))
    (state / "broken").unlink()
    assert second.result(TIMEOUT) == f"{loads(state)[-1]} y"
    assert probe(program, "/readyz") == (200, "ok\n")


@both_modes
def test_hook_that_fails_at_start_ends_worker(start, state, mode):
    (state / "broken").touch()
    handle, program = models.rank.enqueue(), start("waybill-worker", "models", "--concurrency=1", "--only=rank", mode)
    program.expect("waybill-worker: UNAVAILABLE: the set-up hook load_model failed: OSError: no weights")
    assert (program.wait(TIMEOUT), handle.status().state) == (1, "ready")


def test_hook_that_exceeds_max_memory_ends_worker(start, state):
    (state / "large").touch()
    handle = models.rank.enqueue()
    program = start("waybill-worker", "models", "--concurrency=1", "--only=rank", "--max-memory=300")
    program.expect(r"waybill-worker: INVALID_ARGS: .* set-up hook, which exceeds --max-memory \(300 MiB\)")
    assert (program.wait(TIMEOUT), handle.status().state, len(loads(state))) == (1, "ready", 1)


@both_modes
def test_shutdown_does_not_wait_for_hook(start, state, mode):
    (state / "slow").touch()
    program = start("waybill-worker", "models", "--only=embed", mode)
    until(lambda: loads(state))
    program.terminate()
    assert program.wait(TIMEOUT) == 0


@both_modes
def test_timeout_records_stack(worker, mode):
    worker("models", "--concurrency=1", "--only=sleeps,awaits,blocks_loop", mode)
    lines = {models.awaits: "asyncio.sleep(600)", models.blocks_loop: "wait_cancelled()", models.sleeps: "sleep(600)"}
    for job, line in lines.items():
        status = death(job.enqueue())
        assert status.reason == "timeout"
        assert f"in {job.name}\n" in status.stack
        assert line in status.stack


@pytest.mark.parametrize(
    ("mode", "variables", "service"),
    [
        ("--kill-after=0", {}, "models"),
        ("--kill-after=0", {"OWN_PROVIDER": "1"}, "own"),
        ("--in-process", {"OTEL_SERVICE_NAME": "named"}, "named"),
    ],
)
def test_spans_are_exported_although_next_handler_is_killed(worker, collector, mode, variables, service):
    endpoint = f"http://127.0.0.1:{collector.server_port}"
    variables = {**variables, "OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "OTEL_BSP_SCHEDULE_DELAY": "600000"}
    program = worker("models", "--concurrency=1", "--only=plain,holds_gil", mode, **variables)
    models.plain.using(headers=TRACED).enqueue().result(TIMEOUT)
    if mode != "--in-process":
        assert "in holds_gil\n" in death(models.holds_gil.enqueue()).stack
        program.expect(r"killing a handler: .* job=models.holds_gil trace_id=\w{32}\n")
    program.terminate()
    assert program.wait(TIMEOUT) == 0
    assert {name for name, _ in collector.spans} == {service}
    inner, outer = sorted((s for _, s in collector.spans if s.trace_id.hex() == TRACE), key=lambda span: span.name)
    assert (inner.name, inner.parent_span_id, outer.name) == ("inner", outer.span_id, "process models.plain")
    assert [part.attributes[0].key for part in (inner, *inner.events, *inner.links)] == ["rows", "row", "kind"]


def test_own_provider_is_flushed_only_before_exit_or_kill(worker, collector):
    def count_exported():
        return sum(span.name == "inner" for _, span in collector.spans)

    endpoint = f"http://127.0.0.1:{collector.server_port}"
    variables = {"OWN_PROVIDER": "1", "OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "OTEL_BSP_SCHEDULE_DELAY": "600000"}
    worker("models", "--concurrency=1", "--only=plain,sleeps", "--max-runs=4", **variables)
    run_plain = models.plain.using(headers=TRACED).enqueue
    (pid,) = {run_plain().result(TIMEOUT) for _ in range(3)}
    assert count_exported() == 0
    assert [run_plain().result(TIMEOUT) == pid for _ in range(2)] == [True, False]
    assert count_exported() == 4
    assert death(models.sleeps.enqueue()).reason == "timeout"
    run_plain().result(TIMEOUT)  # follows the kill
    assert count_exported() == 5


@both_modes
def test_subprocess_that_is_signalled_before_worker_costs_no_attempt(worker, state, mode):
    arguments = "models", "--concurrency=1", "--only=convert", mode
    program = worker(*arguments)
    handle = models.convert.enqueue("test -e killed || { touch killed; kill $$; }")
    program.expect("handler failed")
    program.terminate()
    assert (program.wait(TIMEOUT), handle.status().state) == (0, "ready")
    assert "dead-lettered" not in program.log.read_text()
    successor = worker(*arguments)
    assert handle.result(TIMEOUT) == 1
    assert "SIGTERM" in death(models.convert.enqueue("kill $$")).error  # no shutdown follows
    successor.expect(r"ERROR.* message is dead-lettered: function=models.convert .*SIGTERM")


def test_watchfiles_reloads_worker(start, tmp_path):
    source = "import waybill\napp = waybill.App('models')\napp.job(name='plain', result_ttl=60)(lambda: {})\n"
    (tmp_path / "edited.py").write_text(source.format(1))
    command = "waybill-worker edited --concurrency 1 --drain-timeout 1"
    program = start(sys.executable, "-m", "watchfiles", "--filter", "python", command, cwd=tmp_path)
    assert models.plain.enqueue().result(TIMEOUT) == 1
    (tmp_path / "edited.py").write_text(source.format(22))
    program.expect("(?s)worker is ready.*worker is ready")
    assert models.plain.enqueue().result(TIMEOUT) == 22
    assert "SIGKILL" not in program.log.read_text()
