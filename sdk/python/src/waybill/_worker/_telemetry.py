"""Tracing from the standard OTEL_ variables. This module works without the OpenTelemetry SDK."""

import importlib.metadata
import os
import queue
import signal
import threading
from collections.abc import Callable

from opentelemetry import trace

from waybill._application._app import App
from waybill._wire._concurrency import log
from waybill._wire._errors import error_text

SpanSink = Callable[[bytes], None]
"""Receives an encoded span of a handler process."""

_OTLP_EXPORTERS = {"http/protobuf": "otlp_proto_http", "grpc": "otlp_proto_grpc"}

FLUSH_TIMEOUT = 1
"""The seconds that a handler process has to export its spans before it ends."""


def provider_of(app: App) -> trace.TracerProvider | None:
    """Return the tracer provider that the application has chosen or installed, if any."""
    provider = app._options.get("tracer_provider") or trace.get_tracer_provider()
    return None if isinstance(provider, trace.ProxyTracerProvider) else provider


def export(app: App) -> SpanSink | None:
    """Install a provider if the variables request traces and the application has none. Otherwise return None.

    It logs the packages that are missing and the settings that it cannot use, so tracing never stops a worker.
    """
    if provider_of(app) or not (names := _exporter_names()):
        return None
    installed = importlib.metadata.entry_points(group="opentelemetry_traces_exporter")
    # The console exporter is part of the SDK, so it also shows whether that is installed.
    missing = [_package_of(name) for name in dict.fromkeys(["console", *names]) if name not in installed.names]
    if missing:
        log.warning("a trace exporter is off, because packages are missing: run `pip install %s`", " ".join(missing))
    if "console" not in installed.names or not (names := [name for name in names if name in installed.names]):
        return None
    try:
        from waybill._worker import _spans

        return _spans.export(app.name, [installed[name].load()() for name in names])
    except Exception as error:
        log.warning("failed to set up tracing; not exporting spans: %s: check the OTEL_ variables", error_text(error))
        return None


def _exporter_names() -> list[str]:
    if os.environ.get("OTEL_SDK_DISABLED", "").lower() == "true":
        return []
    setting = os.environ.get("OTEL_TRACES_EXPORTER") or ("otlp" if _otlp_setting("ENDPOINT") else "none")
    names = setting.lower().replace(",", " ").split()
    return [_otlp_exporter() if name == "otlp" else name for name in names if name != "none"]


def _otlp_setting(name: str) -> str | None:
    return os.environ.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or os.environ.get(f"OTEL_EXPORTER_OTLP_{name}")


def _otlp_exporter() -> str:
    protocol = (_otlp_setting("PROTOCOL") or "http/protobuf").strip().lower()
    if protocol not in _OTLP_EXPORTERS:  # a collector accepts both encodings at its HTTP endpoint
        log.warning("unsupported OTLP protocol %r in the OTEL_ variables; using http/protobuf", protocol)
        protocol = "http/protobuf"
    return _OTLP_EXPORTERS[protocol]


def _package_of(exporter: str) -> str:
    return "opentelemetry-sdk" if exporter == "console" else f"opentelemetry-exporter-{exporter.replace('_', '-')}"


def flush_signal() -> int:
    """Return the signal that makes a handler wait for an export. macOS has no real-time signals."""
    return signal.SIGRTMIN + 8 if hasattr(signal, "SIGRTMIN") else signal.SIGURG


class Flusher:
    """Exports the spans in the application's own provider before a handler process exits or is killed."""

    def __init__(self, force_flush: Callable[[], object]) -> None:
        self._force_flush = force_flush
        self._requests: queue.SimpleQueue[threading.Lock] = queue.SimpleQueue()
        # The OpenTelemetry SDK ignores the timeout of a flush, so the export needs a thread of its own.
        threading.Thread(target=self._serve, name="waybill-flush", daemon=True).start()

    def flush(self, timeout: float = FLUSH_TIMEOUT) -> None:
        """Start an export, and wait up to `timeout` seconds for it. A signal handler can call this method."""
        done = threading.Lock()
        done.acquire()
        self._requests.put(done)
        done.acquire(timeout=timeout)

    def _serve(self) -> None:
        while done := self._requests.get():
            try:
                self._force_flush()
            except Exception:
                log.exception("failed to export the spans of a handler process")
            done.release()
