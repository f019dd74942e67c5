"""The worker command, `waybill-worker MODULE:NAME` or `python -m waybill worker MODULE:NAME`."""

import argparse
import atexit
import contextlib
import http.server
import math
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from waybill._client._client import connect_sync
from waybill._client._core import Core
from waybill._wire import _typed
from waybill._wire._concurrency import log, run_inline
from waybill._wire._errors import WaybillError, invalid
from waybill._worker import _files, _groups, _telemetry
from waybill._worker._child import Target, load

_HEALTH_TIMEOUT = 5
_DEFAULT_KILL_AFTER = 2
_MAX_KILL_AFTER = 4  # a client waits 5 s for a cancelled handler


class _Health:
    """The state that /healthz and /readyz report."""

    def __init__(self) -> None:
        self.core: Core | None = None  # set once all handlers are subscribed
        self.groups: list[_groups.Group] = []

    def fault(self, path: str) -> str:
        """Return why the worker is not alive or not ready, or an empty string."""
        for group in self.groups:
            if fault := group.fault(readiness=path == "/readyz"):
                return fault
        if (core := self.core) is None:
            return "starting" if path == "/readyz" else ""

        async def inspect() -> str:
            if source := core.session.hung_source():
                return f"all handlers of {source} are still running after their timeout"
            return core.session.unready_reason() if path == "/readyz" else ""

        try:
            return core.submit(inspect).result(_HEALTH_TIMEOUT)
        except WaybillError:
            return "shutting down" if path == "/readyz" else ""
        except TimeoutError:
            return "the connection's thread does not respond"

    @contextlib.contextmanager
    def serve(self, address: tuple[str, int]) -> Iterator[None]:
        health = self

        class Handler(http.server.BaseHTTPRequestHandler):
            timeout = _HEALTH_TIMEOUT

            def do_GET(self) -> None:
                if self.path not in ("/healthz", "/readyz"):
                    self.send_error(404)
                    return
                fault = health.fault(self.path)
                self.send_response(503 if fault else 200)
                self.send_header("Content-Type", "text/plain; charset=utf-8")
                self.end_headers()
                self.wfile.write(f"{fault or 'ok'}\n".encode())

            def log_message(self, format: str, *args: Any) -> None:
                pass

        class Server(http.server.ThreadingHTTPServer):
            address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET

        try:
            server = Server(address, Handler)
        except OSError as error:
            raise invalid(f"failed to listen for health checks: {error}") from None
        with server:
            log.info("serving health checks: port=%d", server.server_port)
            threading.Thread(target=server.serve_forever, name="waybill-health", daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()


def _number(
    parser: Callable[[str], float], minimum: float = 0, maximum: float = math.inf, limits: str = ""
) -> Callable[[str], float]:
    def number(text: str) -> float:
        try:
            value = parser(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(f"invalid value {text!r}: {error}") from None
        if not minimum <= value <= maximum:
            raise argparse.ArgumentTypeError(f"invalid value {text!r}: must be {limits}")
        return value

    return number


def _address(text: str) -> tuple[str, int]:
    host, colon, port = text.strip().rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise argparse.ArgumentTypeError(f"{text!r} is not HOST:PORT")
    return host.strip("[]"), int(port)


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="waybill-worker", description="Run the jobs and stages of a waybill.App.")
    add = parser.add_argument
    add("app", metavar="MODULE:NAME", help="The application. NAME defaults to app.")
    add(
        "--concurrency",
        type=_number(_typed.integer, 1, 65536, "from 1 to 65536"),
        metavar="N",
        help="Number of handler processes, and the most for each set-up hook; default one per CPU. "
        "With --in-process, the most runs of all handlers together; default 10, or the highest that a handler sets.",
    )
    add(
        "--in-process",
        action="store_true",
        help="Run handlers on threads and one event loop of this process. They cannot be killed, and share the GIL.",
    )
    add(
        "--kill-after",
        type=_number(_typed.seconds, 0, _MAX_KILL_AFTER, f"at most {_MAX_KILL_AFTER}s"),
        metavar="DURATION",
        help="Kill a handler this long after its timeout or cancellation. Default 2s, at most 4s.",
    )
    add(
        "--max-runs",
        type=_number(_typed.integer, 1, limits="at least 1"),
        metavar="N",
        help="Replace a handler process after this many runs.",
    )
    add(
        "--max-memory",
        type=_number(lambda text: _typed.size(text, "MiB"), 1 << 20, limits="at least 1MiB"),
        metavar="SIZE",
        help="Replace a handler process whose memory exceeds this size, such as 2GiB. A plain number is MiB.",
    )
    add(
        "--drain-timeout",
        type=_number(_typed.seconds),
        metavar="DURATION",
        help="Wait this long for handlers at shutdown, such as 2m. A plain number is seconds. Default 25s.",
    )
    add(
        "--only",
        type=lambda names: [name.strip() for name in names.split(",")],
        action="extend",
        default=[],
        metavar="NAME,...",
        help="Run only these jobs and stages.",
    )
    add("--health", type=_address, metavar="HOST:PORT", help="Serve /healthz and /readyz; port 0 picks a free port.")
    flags = parser.parse_args(arguments)
    if flags.in_process and (flags.kill_after, flags.max_runs, flags.max_memory) != (None, None, None):
        parser.error("--kill-after, --max-runs and --max-memory need handler processes: omit --in-process")
    if not flags.in_process and os.name != "posix":
        parser.error("handler processes need a POSIX system: pass --in-process")
    return flags


def _run(flags: argparse.Namespace) -> None:
    app, health = load(flags.app), _Health()
    handlers = _groups.select(app, flags.only)
    url, options = app._settings()
    if flags.drain_timeout is not None:
        options["drain_timeout"] = flags.drain_timeout
    concurrency = flags.concurrency or (_groups.default_local_size(handlers) if flags.in_process else _cpu_count())
    with contextlib.ExitStack() as stack:
        if flags.health:
            stack.enter_context(health.serve(flags.health))
        if flags.in_process:
            health.groups = [_groups.Local(handlers, concurrency, lambda: _telemetry.export(app))]
        else:
            from waybill._worker._pool import Pool  # needs a POSIX system

            kill_after = _DEFAULT_KILL_AFTER if flags.kill_after is None else flags.kill_after
            max_runs, max_bytes = flags.max_runs or 0, flags.max_memory or 0
            on_span = _telemetry.export(app)
            for members, size in _groups.partition(handlers, concurrency):
                labels, has_hook = [handler._label for handler in members], members[0]._hook is not None
                target = Target(flags.app, labels, has_hook, on_span is not None, max_runs, max_bytes)
                pool = stack.enter_context(contextlib.closing(Pool(target, size, kill_after, on_span)))
                health.groups.append(_groups.Pooled(members, size, pool))
        # Handlers publish through the application's own client, which must outlast this one.
        client = stack.enter_context(connect_sync(url, **options))
        core = run_inline(client._wrapped._connector.open(client._wrapped._waiter))
        # A handler can start before the registration is confirmed.
        with _exiting_on_interrupt(), core.closing_on_signal():
            try:
                _groups.serve(app, client, health.groups)
            except WaybillError:
                if not core.is_closing:
                    raise
            else:
                health.core = core
                log.info("worker is ready: handlers=%d concurrency=%d", len(handlers), concurrency)
            client.wait_closed()
            signal.signal(signal.SIGTERM, signal.SIG_IGN)  # exit handlers have yet to run, and files to be closed


@contextlib.contextmanager
def _exiting_on_interrupt() -> Iterator[None]:
    """Abort a shutdown. Unwinding would close the client, which waits for the running handlers again."""
    try:
        yield
    except KeyboardInterrupt:
        log.warning("aborting the shutdown; the running messages will be delivered again")
        os._exit(128 + signal.SIGINT)


def _cpu_count() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a worker until SIGINT or SIGTERM. Returns the exit code."""
    flags = _parse(arguments)
    sys.path.insert(0, str(Path.cwd()))
    atexit.register(_files.close_all)  # runs after the application's exit handlers
    try:
        _run(flags)
    except WaybillError as error:
        print(f"waybill-worker: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:  # before the worker is connected, or after its last handler
        return 128 + signal.SIGINT
    return 0
