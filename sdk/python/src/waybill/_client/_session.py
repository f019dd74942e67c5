"""The client as a worker of the mesh: registration, keepalives and requests from routers. It runs on the I/O thread."""

import asyncio
import itertools
import json
import random
import secrets
from time import monotonic
from typing import Any

from nats.aio.msg import Msg

from waybill._client import _revalidator
from waybill._client._consumer import Consumer, Runtime
from waybill._client._executor import BoundHandler
from waybill._client._function import Function, is_safe_reply
from waybill._client._tracker import OUTCOME_PREFIX
from waybill._wire import _frames
from waybill._wire._concurrency import Flag, Mailbox, Tasks, log
from waybill._wire._connection import is_no_responders
from waybill._wire._errors import Code, WaybillError, closed, decode_reply
from waybill._wire._failure import log_notice

_BEST_EFFORT_TIMEOUT = 5  # for requests at shutdown; the registry detects a departed worker without them
_MIN_BACKOFF, _MAX_BACKOFF = 0.25, 5
_MIN_RENEWAL_TIMEOUT, _MAX_RENEWAL_TIMEOUT = 2, 10
_BLOCKED_SECONDS = 3  # a stall from which a slow round trip is not evidence of a slow link
_MAX_KEEPALIVE_SECONDS = 5.0  # below CONTACT_SECONDS, because each keepalive renews the contact
_BLOCKED_LOOP_SECONDS = 5
_STALL_SECONDS = 10  # after which NATS can disconnect a process
_MAX_LIVENESS_MS = 600_000  # the mesh's default limit


class Session:
    """Keeps the client's subscriptions and functions registered, and routes deliveries to them."""

    def __init__(self, runtime: Runtime, name: str, namespace: str, liveness_ms: int) -> None:
        self._runtime = runtime
        self._connection = runtime.connection
        self._id = secrets.token_hex(11)
        self._identity = {"worker_id": self._id, "name": name, "namespace": namespace, "sdk": "python"}
        self.application: dict[str, Any] | None = None
        """The name and queues of the application that this worker serves. Set it before adding a consumer. `add` then
        leaves the registration to `register_application`."""
        self._accepts_jobs = True
        self._started_at = monotonic()
        self._liveness_ms = liveness_ms
        self._learned_liveness_ms = 0
        self._consumers: dict[Consumer, str] = {}  # with their refs
        self._by_id: dict[bytes, Consumer] = {}
        self._functions: dict[tuple[str, str], Function] = {}
        self._refs = itertools.count(1)
        self._revision = 0
        self._registering = asyncio.Lock()
        self._deliver_subject = ""
        self._keepalive_inbox = self._connection.new_inbox()
        self._keepalive_interval = _MAX_KEEPALIVE_SECONDS
        self._renew = Flag()
        self._warnings: set[str] = set()
        self._loop_checks: dict[Mailbox, int] = {}  # the number of checks that each event loop has not answered
        self._tasks = Tasks()
        self._stops = Tasks()
        self._is_started = self._is_closed = False

    def find_function(self, key: tuple[str, str]) -> BoundHandler | None:
        function = self._functions.get(key)
        return function.handler if function and not function.limiter.is_closed else None

    def hung_source(self) -> str:
        """Return a queue or function that can start no handler because all of its handlers hang, or an empty string."""
        for consumer in self._consumers:
            lane = consumer.limiter
            if lane.count_hung() and (lane.is_hung or lane.line.is_hung):
                return consumer.source
        return ""

    def unready_reason(self) -> str:
        """Return why the worker receives no deliveries, or an empty string."""
        if self._is_closed:
            return "shutting down"
        if not self._connection.is_connected:
            return "not connected to the mesh"
        if self._renew.is_set or self._registering.locked():
            return "not registered"
        return next((str(consumer.refusal) for consumer in self._consumers if consumer.refusal), "")

    async def add(self, consumer: Consumer) -> None:
        """Register a consumer. A failure does not affect the others."""
        if isinstance(consumer, Function) and (previous := self._functions.get(consumer.key)) and previous.stopping:
            await asyncio.shield(previous.stopping)
        async with self._registering:
            if self._is_closed:
                raise self._connection.failure or closed()
            if isinstance(consumer, Function) and self._functions.setdefault(consumer.key, consumer) is not consumer:
                raise WaybillError(Code.CONFLICT, f"this client already serves {consumer.source}: stop it first")
            self._start()
            self._consumers[consumer] = str(next(self._refs))
            consumer.start()
            if self.application:
                return
            try:
                await self._confirm([consumer])
            except BaseException:
                self._consumers.pop(consumer, None)
                self._begin_stop(consumer)  # the registry may have accepted the request anyway
                raise

    async def register_application(self) -> None:
        """Register all consumers in one request. Raises the first refusal, after which the client must be closed."""
        async with self._registering:
            if self._is_closed:
                raise self._connection.failure or closed()
            self._accepts_jobs = False  # a job that preceded its subscription id would be overtaken by later ones
            await self._confirm(list(self._consumers))
            self._accepts_jobs = True
            await self._confirm([])

    async def _confirm(self, consumers: list[Consumer]) -> None:
        await self._register()
        for consumer in consumers:
            if consumer.refusal:
                raise consumer.refusal
        await self._connection.flush(self._connection.default_timeout)
        if self._is_closed:
            raise closed()

    async def stop(self, consumer: Consumer) -> None:
        if error := await asyncio.shield(self._begin_stop(consumer)):
            raise error

    async def close(self) -> WaybillError | None:
        """Drain all consumers and deregister. Returns an error if handlers did not end."""
        self._is_closed = True
        for consumer in self._consumers:
            self._begin_stop(consumer)
        stops = self._stops.pending()
        if self._consumers:
            await self._try_register()
        errors = [error for error in await asyncio.gather(*stops) if error]
        await self._stops.close()
        await self._tasks.close()
        if self._deliver_subject:
            await self._connection.drain(self._deliver_subject, _BEST_EFFORT_TIMEOUT)
            self._runtime.tracker.flush()
            await self._deregister()
        return WaybillError(Code.TIMEOUT, "; ".join(error.message for error in errors)) if errors else None

    def _begin_stop(self, consumer: Consumer) -> asyncio.Task[WaybillError | None]:
        if not consumer.stopping:
            consumer.limiter.close()
            consumer.stopping = self._stops.spawn(self._stop(consumer))
        return consumer.stopping

    async def _stop(self, consumer: Consumer) -> WaybillError | None:
        was_accepted = consumer in self._consumers
        if was_accepted and not self._is_closed:
            await self._try_register()  # announces that the consumer is draining
        stuck = await consumer.drain(self._runtime.drain_timeout)
        self._runtime.tracker.flush()
        self._consumers.pop(consumer, None)
        if self._by_id.get(consumer.id.encode()) is consumer:
            del self._by_id[consumer.id.encode()]
        if isinstance(consumer, Function):
            del self._functions[consumer.key]
        elif was_accepted and not self._is_closed:
            await self._try_register()
        if not was_accepted and self._deliver_subject:
            self._renew.set()
        if not stuck:
            return None
        return WaybillError(Code.TIMEOUT, f"{stuck} handlers of {consumer.source} are still running after cancellation")

    def _start(self) -> None:
        if self._is_started:
            return
        self._is_started = True
        worker = f"{self._connection.prefix}worker.{self._id}"
        self._connection.subscribe(f"{worker}.probe", lambda message: self._respond(message, b""))
        self._connection.subscribe(f"{worker}.inflight", self._report_in_flight)
        self._connection.subscribe(f"{worker}.cancel", self._cancel)
        self._connection.subscribe(f"{worker}.resend", self._resend)
        self._connection.subscribe(f"{worker}.dead-letter", lambda message: log_notice(json.loads(message.data)))
        self._connection.subscribe(f"{worker}.warn", lambda message: self._warn(str(message.data, "utf-8", "replace")))
        self._connection.subscribe(self._keepalive_inbox, self._receive_keepalive_reply)
        self._connection.on_reconnect.append(self._resume)
        self._tasks.spawn(self._keep_alive())
        self._tasks.spawn(self._keep_registered())
        self._tasks.spawn(self._watch_event_loops())
        self._tasks.spawn(_revalidator.revalidate_forever(self._runtime, self._id))

    def _warn(self, warning: str) -> None:
        if warning not in self._warnings:
            self._warnings.add(warning)
            log.warning("registry warning: warning=%s", warning)

    async def _register(self, timeout: float | None = None, repeats: bool = True) -> None:
        """Send the complete registration and apply the reply. The caller must hold the registration lock."""
        self._revision += 1
        subscriptions = {
            ref + c.spec.get("ref", ""): c for c, ref in self._consumers.items() if not isinstance(c, Function)
        }
        functions = {c.key: c for c in self._consumers if isinstance(c, Function) and not c.stopping}
        request: dict[str, Any] = {
            **self._identity,
            "revision": self._revision,
            "liveness_timeout_ms": self._liveness_ms or self._learned_liveness_ms,
            "frames": True,
            "jobs": self._accepts_jobs,
            "enforces_timeouts": True,
            "outcomes": ["acknowledged", "failed", "rejected", "cancelled", "declined", "timeout"],
            "subscriptions": [{**c.spec, "ref": ref, "draining": bool(c.stopping)} for ref, c in subscriptions.items()],
            "functions": [function.spec for function in functions.values()],
        }
        if self.application:
            request["application"] = {**self.application, "uptime_ms": int((monotonic() - self._started_at) * 1000)}
            request["outcomes"].append("incompatible")
        reply = await self._connection.request(
            "registry.register", request, "register as a worker", timeout, repeats=repeats
        )
        for entry in reply.get("subscriptions") or ():
            self._bind(subscriptions[entry["ref"]], entry["id"])
        for entry in reply.get("functions") or ():
            self._bind(functions[entry["namespace"], entry["id"]], entry["deliver"].rpartition(".")[2])
        for entry in reply.get("refused") or ():
            consumer = subscriptions[entry["ref"]]
            consumer.refusal = WaybillError(Code(entry["error"]["code"]), entry["error"]["message"])
            if consumer.id:  # no caller is waiting for this error
                log.warning("registry refused a subscription; retrying: error=%s", consumer.refusal)
        self._apply_settings(reply)

    def _bind(self, consumer: Consumer, id: str) -> None:
        if consumer in self._consumers:
            consumer.id, consumer.refusal = id, None
            self._by_id[id.encode()] = consumer

    def _apply_settings(self, reply: dict[str, Any]) -> None:
        if (subject := reply.get("deliver", "")) and subject != self._deliver_subject:
            self._connection.unsubscribe(self._deliver_subject)
            self._connection.subscribe(subject, self._receive)
            self._deliver_subject = subject
        for warning in reply.get("warnings") or ():
            self._warn(warning)
        self._keepalive_interval = min(reply.get("keepalive_ms", 5000) / 1000, _MAX_KEEPALIVE_SECONDS)
        self._send_keepalive()  # makes the routers repeat deliveries that arrived too early

    async def _try_register(self) -> None:
        """Update the registration if the mesh responds promptly, and otherwise in the background."""
        if not self._connection.is_connected:
            return  # a reconnect is always followed by a registration
        await asyncio.wait([self._tasks.spawn(self._register_or_renew())], timeout=_BEST_EFFORT_TIMEOUT)

    async def _register_or_renew(self) -> None:
        try:
            async with self._registering:
                await self._register()
        except WaybillError:
            self._renew.set()

    async def _keep_registered(self) -> None:
        backoff: float = _MIN_BACKOFF
        while await self._renew.wait() and not self._connection.failure:
            # Each attempt sends one request, because a whole fleet may be registering. It can be lost with a node.
            timeout = min(_MIN_RENEWAL_TIMEOUT * backoff / _MIN_BACKOFF, _MAX_RENEWAL_TIMEOUT)
            try:
                async with self._registering:
                    self._renew.clear()
                    await self._register(timeout, repeats=False)
                backoff = _MIN_BACKOFF
            except WaybillError as error:
                log.warning("registration failed; retrying: error=%s", error)
                if error.code is Code.INVALID_ARGS:  # the mesh may have a lower limit
                    self._learned_liveness_ms = 0
                self._renew.set()
                await asyncio.sleep(random.uniform(backoff / 2, backoff))
                backoff = min(2 * backoff, _MAX_BACKOFF)

    async def _deregister(self) -> None:
        await self._connection.flush(_BEST_EFFORT_TIMEOUT)
        if self._connection.is_connected:
            request = {"worker_id": self._id, "revision": self._revision}
            try:
                await self._connection.request("registry.deregister", request, "deregister", _BEST_EFFORT_TIMEOUT)
            except WaybillError as error:
                log.debug("failed to deregister: error=%s", error)

    def _resume(self) -> None:
        if self._deliver_subject:
            self._runtime.tracker.resend()
            self._send_keepalive()
            self._renew.set()
            self._runtime.needs_revalidation.set()

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(self._keepalive_interval)
            self._send_keepalive()
            self._runtime.tracker.expire()
            if any(consumer.refusal for consumer in self._consumers):
                self._renew.set()

    def _send_keepalive(self) -> None:
        if self._deliver_subject:
            in_flight = sum(len(shard.running) for shard in self._runtime.tracker.shards.values())
            body = {"revision": self._revision, "in_flight": in_flight, "reconnects": self._connection.reconnects}
            if self._connection.is_slow:
                body["slow"] = True
            subject = f"{self._connection.prefix}keepalive.{self._id}"
            self._connection.send(subject, json.dumps(body).encode(), self._keepalive_inbox)
            self._connection.renew_contact()

    def _receive_keepalive_reply(self, message: Msg) -> None:
        if not is_no_responders(message) and not self._registering.locked():
            reply = decode_reply(message.data)
            if isinstance(reply, dict) and not reply.get("known"):
                self._renew.set()

    async def _watch_event_loops(self) -> None:
        """Warn about a blocked event loop, and stop the consumers of a closed one, whose handlers cannot run."""
        while True:
            slept_at = monotonic()
            await asyncio.sleep(1)
            self._check_stall(monotonic() - slept_at)
            mailboxes = set()
            for consumer in list(self._consumers):
                for limiter in consumer.limiters if consumer.stopping else ():
                    limiter.finish_orphans()
                if (handler := consumer.find_handler()) and handler.is_async and handler.mailbox:
                    if not handler.is_orphaned:
                        mailboxes.add(handler.mailbox)
                    elif not consumer.stopping:
                        log.error("the handler's event loop is closed; stopping: %s", consumer.label)
                        self._begin_stop(consumer)
            self._loop_checks = {mailbox: self._loop_checks.get(mailbox, 0) + 1 for mailbox in mailboxes}
            for mailbox, unanswered in self._loop_checks.items():
                if unanswered == 1:
                    mailbox.post(self._answer_loop_check, mailbox)
                elif unanswered == _BLOCKED_LOOP_SECONDS + 1:
                    log.warning("the event loop is blocked; move blocking code from `async def` to a `def` handler")

    def _check_stall(self, seconds: float) -> None:
        """Raise an unset liveness timeout after a stall, or a handler that holds the GIL would never finish."""
        if seconds > _BLOCKED_SECONDS:
            self._connection.slow_round_trips = 0
        if seconds < max(_STALL_SECONDS, (self._liveness_ms or self._learned_liveness_ms) / 1000 - _STALL_SECONDS):
            return
        if not self._liveness_ms:
            self._learned_liveness_ms = min(int(1000 * (2 * seconds + _STALL_SECONDS)), _MAX_LIVENESS_MS)
            self._renew.set()
        log.error(
            "the process was blocked, so its messages may run twice; run handlers that hold the GIL with "
            "waybill-worker, or set a longer liveness_timeout: blocked=%.0fs liveness_timeout=%.0fs",
            seconds,
            (self._liveness_ms or self._learned_liveness_ms) / 1000,
        )

    def _answer_loop_check(self, mailbox: Mailbox) -> None:
        """Report from the application's event loop that it is running."""
        self._runtime.executor.io.post(lambda answered: self._loop_checks.pop(answered, 0), mailbox)

    def _receive(self, message: Msg) -> None:
        if not message.reply.startswith(OUTCOME_PREFIX):
            log.warning("ignoring deliveries without a valid reply subject: subject=%s", message.subject)
            return
        epoch, items = _frames.decode_deliveries(message.data)
        tracker, now = self._runtime.tracker, monotonic()
        shard = tracker.shard(message.reply.split(".")[3], epoch)
        if epoch < shard.epoch:
            return  # sent by a previous owner of the shard
        self._runtime.creates_spans = self._runtime.tracing.is_enabled()
        for item in items:
            if tracker.is_duplicate(shard, item[1]):
                continue
            if consumer := self._by_id.get(item[0]):
                consumer.receive(shard, item, now)
            else:  # the reply to the registration has not arrived yet
                subject = f"{OUTCOME_PREFIX}{shard.name}.{item[1].decode()}"
                self._connection.send(subject, b"", headers={"Status": "503"})

    def _respond(self, message: Msg, body: bytes) -> None:
        if message.reply and is_safe_reply(message.reply):
            self._connection.send(message.reply, body)

    def _report_in_flight(self, message: Msg) -> None:
        request, tracker = json.loads(message.data), self._runtime.tracker
        report = tracker.report(tracker.shard(request["shard"], request.get("epoch", 0)))
        self._respond(message, json.dumps(report).encode())

    def _resend(self, message: Msg) -> None:
        request, tracker = json.loads(message.data), self._runtime.tracker
        tracker.resend_requested(tracker.shard(request["shard"]), [token.encode() for token in request["tokens"]])

    def _cancel(self, message: Msg) -> None:
        signal, tracker = json.loads(message.data), self._runtime.tracker
        shard, token = tracker.shard(signal["shard"]), signal["token"].encode()
        if attempt := shard.running.get(token):
            log.info(
                "cancelling the handler of a cancelled message: message_id=%s",
                attempt.delivery.id,
                extra=attempt.log_fields(),
            )
            _revalidator.stop(attempt, "cancelled")
        elif token not in shard.finished:  # the signal has overtaken its delivery
            tracker.answer(shard, token, _frames.REVOKED)
