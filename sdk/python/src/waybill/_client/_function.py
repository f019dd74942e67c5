"""Serving and calling functions."""

import asyncio
import re
import secrets
from time import monotonic

from nats.aio.msg import Msg
from opentelemetry.trace import Span

from waybill._client import _tracing
from waybill._client._consumer import Consumer, Runtime
from waybill._client._executor import BoundHandler, Run
from waybill._client._limiter import Limiter
from waybill._wire._call_gate import RETRY_DELAY
from waybill._wire._concurrency import log
from waybill._wire._connection import is_no_responders
from waybill._wire._delivery import Call
from waybill._wire._errors import (
    Cancelled,
    Code,
    Reject,
    WaybillError,
    decode_reply,
    encode_error,
    error_in,
    error_text,
)
from waybill._wire._message import payload

_FLUSH_TIMEOUT = 2
_MAX_REPLY_BYTES = 1024
_CALL_REPLY = re.compile(r"_CALL\.[^.\s*>]+\.[^.\s*>]+")
_TIMEOUT_MS = re.compile(r"[0-9]{1,15}")

_BUILT_IN_EVERYWHERE = {
    "engine::on-functions-changed",
    "engine::on-workers-changed",
    "iii::durable::publish",
    "iii::queue::discard_message",
    "iii::queue::redrive",
    "iii::queue::redrive_message",
    "queue::define",
    "queue::on-engine-change",
    "queue::on-message",
}
_BUILT_IN_BY_DEFAULT = {
    "engine::functions::info",
    "engine::queue::dlq_messages",
    "engine::queue::dlq_topics",
    "engine::queue::enqueue",
    "engine::queue::list_topics",
    "engine::queue::topic_stats",
    "engine::workers::list",
}


def is_safe_reply(subject: str) -> bool:
    """Report whether replying cannot be abused to make this client publish to the mesh or to JetStream."""
    return len(subject.encode()) <= _MAX_REPLY_BYTES and not subject.startswith(("wb.", "$"))


class Function(Consumer):
    """A function that the client serves. As a consumer, it runs the function's jobs."""

    def __init__(self, runtime: Runtime, namespace: str, id: str, handler: BoundHandler, concurrency: int) -> None:
        super().__init__(runtime, {"namespace": namespace, "id": id, "concurrency": concurrency}, id, lambda: handler)
        self.calls_function = True
        self.key = namespace, id
        self.handler = handler
        self.accepts_calls = True
        """False for an application's job, because a call would bypass its queue's options and access restrictions."""
        self.calls: Limiter[Run] = Limiter(runtime.executor, concurrency, self.label)
        self.limiters.append(self.calls)
        self._subject = f"wb.v1.fn.{namespace}.{id}"

    def start(self) -> None:
        if self.accepts_calls:
            self.runtime.call_gate.watch()
        self.runtime.connection.subscribe(self._subject, self._receive_call, queue="fn")

    async def drain(self, timeout: float) -> int:
        await self.runtime.connection.drain(self._subject, _FLUSH_TIMEOUT)
        return sum(await asyncio.gather(super().drain(timeout), self.calls.drain(timeout)))

    def _receive_call(self, message: Msg) -> None:
        reply, is_secured = message.reply, self.runtime.connection.is_secured
        if not is_safe_reply(reply) or (reply and is_secured and not _CALL_REPLY.fullmatch(reply)):
            log.warning("ignoring a call with a forbidden reply subject: function=%s", self.source)
        elif self.accepts_calls:
            self.calls.submit(_CallRun(self, message))
        elif reply:
            refusal = WaybillError(Code.UNSUPPORTED, f"{self.source} is a job: enqueue it instead of calling it")
            body, headers = encode_error(refusal)
            self.runtime.connection.send(reply, body, headers=headers)


class _CallRun(Run):
    """The run of one direct call."""

    __slots__ = ("_function", "_headers", "_reconnects", "_reply", "_result", "_span")

    def __init__(self, function: Function, message: Msg) -> None:
        self._function = function
        self._headers = message.headers or {}
        self._reply = message.reply
        self._reconnects = function.runtime.connection.reconnects
        self._span: Span | None = None
        self._result: bytes | WaybillError = _shutting_down()
        timeout = self._headers.get("Waybill-Timeout-Ms", "")
        timeout_ms = int(timeout) if _TIMEOUT_MS.fullmatch(timeout) else 0
        super().__init__(function.handler, Call(message.data), function.handler.context, timeout_ms, monotonic())

    def begin(self) -> bool:
        if self.argument._reason or monotonic() >= self.deadline:
            return False
        self.has_begun = True
        self._span = self._function.runtime.tracing.start_serve("/".join(self._function.key), self._headers)
        return True

    def end(self, result: object, error: BaseException | None) -> None:
        try:
            self._result = self._error_of(error) if error is not None else b"" if result is None else payload(result)
        except WaybillError as invalid_output:
            self._result = WaybillError(Code.FUNCTION_FAILED, f"invalid output: {invalid_output.message}")
        if self._span:
            _tracing.end_request(self._span, self._result)

    def _error_of(self, error: BaseException) -> WaybillError:
        if isinstance(error, WaybillError):
            return error
        if self.argument._reason and isinstance(error, (asyncio.CancelledError, Cancelled)):
            if self.argument._reason == "timeout":
                return WaybillError(Code.TIMEOUT, "the function timed out")
            return WaybillError(Code.FUNCTION_FAILED, "the function was cancelled because its worker is shutting down")
        if not isinstance(error, Reject):
            log.warning("function failed: function=%s", self._function.source, exc_info=error)
        return WaybillError(Code.FUNCTION_FAILED, error_text(error))

    def report(self) -> None:
        reply, self._reply = self._reply, ""
        if not reply or (not self.has_begun and monotonic() >= self.deadline):
            return
        runtime, result = self._function.runtime, self._result
        if isinstance(result, bytes) and len(result) > runtime.connection.max_payload:
            result = runtime.connection.too_large(len(result))
        body, headers = (result, None) if isinstance(result, bytes) else encode_error(result)
        runtime.call_gate.reply(reply, body, headers, self._reconnects, self.deadline)

    def abandon(self) -> None:
        if not self.has_begun:
            self.report()


def _shutting_down() -> WaybillError:
    return WaybillError(Code.UNAVAILABLE, "the function's worker is shutting down: retry the call")


async def call(
    runtime: Runtime, namespace: str, function: str, data: bytes, headers: dict[str, str], timeout: float
) -> bytes:
    """Call a function and return its output. The call is repeated only if a restart has kept it from every worker."""
    connection, gate, deadline = runtime.connection, runtime.call_gate, monotonic() + timeout
    is_built_in = function in _BUILT_IN_EVERYWHERE or (namespace == "default" and function in _BUILT_IN_BY_DEFAULT)
    subject = f"{connection.prefix if is_built_in else 'wb.v1.'}fn.{namespace}.{function}"
    what = f"function {function} in namespace {namespace}"
    # Workers of a secured mesh cannot publish to inboxes. All of them can publish here, so it must be unguessable.
    private = f"_CALL.{connection.user}.{secrets.token_hex(16)}" if connection.is_secured and not is_built_in else ""
    gate.watch()
    while True:
        if not await gate.wait(deadline):
            raise connection.not_connected()
        with connection.exchange(subject, f"call {what}", private) as (exchange, reply):
            if private:
                connection.subscribe(private, exchange.resolve)
            try:
                headers["Waybill-Timeout-Ms"] = str(max(1, int((deadline - monotonic()) * 1000)))
                connection.send(subject, data, reply, headers)
                message = await exchange.take(deadline - monotonic())
            finally:
                connection.unsubscribe(private)
        has_time = deadline - monotonic() > 2 * RETRY_DELAY
        if not (message and is_no_responders(message) and gate.may_be_restarting and has_time):
            return _output_of(message, what, timeout)
        await asyncio.sleep(RETRY_DELAY)


def _output_of(message: Msg | None, what: str, timeout: float) -> bytes:
    if message is None:
        raise WaybillError(Code.TIMEOUT, f"the call of {what} timed out after {timeout:g} s; the function may have run")
    if is_no_responders(message):
        raise WaybillError(Code.FUNCTION_NOT_FOUND, f"no worker serves {what}: start its worker")
    if message.headers and message.headers.keys() & {"Nats-Service-Error", "Nats-Service-Error-Code"}:
        summary = message.headers.get("Nats-Service-Error", "")
        raise error_in(decode_reply(message.data)) or WaybillError(Code.FUNCTION_FAILED, summary)
    return message.data
