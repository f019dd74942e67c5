"""A Waybill client and worker that depends only on nats-py (Python 3.11 or later).

    mesh = await connect("nats://127.0.0.1:4222")
    mesh.work("run-1", "tasks", handler, concurrency=4)    # competing consumer of a queue
    mesh.observe("orders.created", handler, observer_id="billing")
    mesh.serve("text::upper", handler)                     # handles calls and jobs
    await mesh.start()
    await mesh.publish_queue("run-1", "tasks", b"...")
    await mesh.enqueue("turns", "text::upper", {"text": "a"})
    await mesh.stop(timeout=10)

A handler is a coroutine function that takes a Delivery. Returning acknowledges the message. Raising an exception fails
the attempt; Reject, Retry and Incomplete select a specific outcome. A function handler's return value is sent as the
JSON reply to a call and is discarded for a job. A handler is cancelled when it times out.

Handlers must not block the event loop. A worker that is unresponsive for 15 s is considered lost, and its deliveries
are reassigned to other workers.

For a secured mesh, run `pip install nkeys`, set NATS_NKEY to the user's key file and set NATS_CA to the mesh's ca.pem.
nats-py uses TLS only if the server's greeting requires it, so NATS_CA alone does not rule out a plaintext connection.
"""

import asyncio
import contextlib
import functools
import json
import logging
import os
import re
import secrets
import socket
import ssl
import string
import sys
import time
from dataclasses import dataclass

import nats
import nats.errors

log = logging.getLogger("waybill")

REQUEST_TIMEOUT_S = 10  # timeout of each request
LEASE_S = 5  # how long a revalidation reply remains usable
OUTCOME_RETENTION_S = 60  # how long outcomes are kept for in-flight reports
MAX_ERROR_BYTES = 8192  # the mesh truncates longer error texts
TRANSIENT_ERRORS = (nats.errors.Error, asyncio.TimeoutError, OSError)  # transient NATS client errors
UNRESERVED_REPLY = re.compile(r"(?!wb\.|\$).*")
CALL_REPLY = re.compile(r"(_CALL\.[^.]+\.[^.]+)?")  # the only safe reply subject of a call on a secured mesh


def _guard(callback, valid=UNRESERVED_REPLY):
    """Wraps a request callback so that it drops requests with an invalid or oversized reply subject."""
    async def guarded(msg):
        if len(msg.reply.encode()) <= 1024 and valid.fullmatch(msg.reply):
            await callback(msg)
    return guarded


class WaybillError(Exception):
    """An error returned by the mesh. A request that gets no reply has the code UNAVAILABLE."""

    def __init__(self, code, message):
        super().__init__(f"{code}: {message}")
        self.code, self.message = code, message


class Reject(Exception):
    """Raised by a handler to dead-letter the message immediately."""


class Retry(Exception):
    """Raised by a handler to fail the attempt and delay the next one by at least after_ms milliseconds."""

    def __init__(self, text="", after_ms=0):
        super().__init__(text)
        self.after_ms = after_ms


class Incomplete(Exception):
    """Raised by a handler to have the message redelivered after a delay without consuming an attempt."""

    def __init__(self, outcome="pending", text=""):
        super().__init__(text)
        self.outcome = outcome


@dataclass
class Delivery:
    data: bytes
    headers: dict
    id: str  # stable across retries and redrives; empty for a call
    attempt: int
    max_retries: int
    timeout_ms: int
    generation: int


@dataclass
class Running:
    task: asyncio.Task = None
    expired: bool = False  # cancelled because it timed out
    revoked: bool = False  # no longer assigned to this worker
    requeued: bool = False  # already reported as cancelled, so the handler's result is ignored


@dataclass
class Finished:
    at: float
    outcome: str
    error: str
    retry_after_ms: int


async def connect(url="nats://127.0.0.1:4222"):
    """Connects with the key file in NATS_NKEY and the CA in NATS_CA, if set. Raises FORBIDDEN if either is rejected."""
    mesh, options = Mesh(), {}
    if path := os.environ.get("NATS_NKEY"):
        with open(path) as file:
            lines = file.read().strip().splitlines()
        options["nkeys_seed_str"], mesh.call_reply = lines[-1], CALL_REPLY
        if lines[0].startswith("# waybill-user:"):
            mesh.user = lines[0].partition(":")[2].strip()
            mesh.prefix, options["inbox_prefix"] = f"wb.v1.user.{mesh.user}", f"_INBOX_{mesh.user}"
    if path := os.environ.get("NATS_CA"):
        options["tls"] = ssl.create_default_context(cafile=path)
    # Ping frequently to detect a dead connection before the 15 s keepalive timeout.
    mesh.nc = await nats.connect(
        url, max_reconnect_attempts=-1, reconnect_time_wait=0.5, ping_interval=4, max_outstanding_pings=2,
        disconnected_cb=mesh._on_disconnected, reconnected_cb=mesh._on_reconnected, error_cb=mesh._on_error, **options)
    return mesh


class Mesh:
    def __init__(self):
        self.worker_id = "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(22))
        # The name omits the pid because only a worker with the same name can reclaim an observer id after a restart.
        self.name = f"{socket.gethostname()}/{os.path.basename(sys.argv[0]) or 'python'}"[:256]
        self.nc, self.revision, self.keepalive_s = None, 0, 5
        self.user, self.prefix, self.call_reply = "local", "wb.v1", UNRESERVED_REPLY  # replaced for a key file
        self.requests = {}  # task of each pending request -> its subject in lowercase, or None once it is denied
        self.specs, self.handlers, self.slots = [], {}, {}  # subscription specs; handlers and free slots by ref
        self.functions, self.call_subs, self.calls = {}, [], set()  # specs by ref; call subscriptions; running calls
        self.subjects = set()  # delivery subjects already subscribed to
        self.epochs = {}  # shard -> the highest epoch seen
        self.running, self.finished = {}, {}  # reply subject -> Running, Finished
        self.flushed_at = 0.0  # outcomes from before this time have reached the server
        self.disconnects = 0  # number of times the connection was lost
        self.started = self.draining = self.requeueing = False
        self.register_lock, self.tasks, self.inbox = asyncio.Lock(), set(), None

    # -- publishing

    async def publish_queue(self, execution, route, data, **options):
        return await self._publish(f"{self.prefix}.pub.queue.{execution}.{route}", data, **options)

    async def publish_topic(self, topic, data, **options):
        return await self._publish(f"{self.prefix}.pub.topic.{topic}", data, **options)

    async def define(self, queue, **config):
        """Creates or updates a named queue and returns whether its definition changed."""
        body = json.dumps({"queue": queue, "config": config}).encode()
        response = await self._request(f"{self.prefix}.registry.define", body)
        for warning in response.get("warnings", []):
            log.warning("registry warning: %s", warning)
        return response["changed"]

    async def enqueue(self, queue, function, data, namespace="default", receipt=None, headers=None, dedup_id=None):
        """Enqueues a job for a function. data is the function's input and can be any JSON value."""
        headers = {**(headers or {}), "Waybill-Function": function}
        if receipt:
            headers["Waybill-Receipt"] = receipt
        subject = f"{self.prefix}.pub.job.{namespace}.{queue}"
        return await self._publish(subject, json.dumps(data).encode(), headers, dedup_id)

    async def call(self, function, data, namespace="default"):
        """Calls a worker's function with a JSON value and returns its result. Raises UNAVAILABLE if none serves it."""
        return await self._request(f"wb.v1.fn.{namespace}.{function}", json.dumps(data).encode(), send=self._send_call)

    async def _send_call(self, subject, data, timeout, headers):
        """Is like nc.request, but uses a reply subject that workers may publish to and cannot guess."""
        sub = await self.nc.subscribe(f"_CALL.{self.user}.{secrets.token_hex(16)}")
        try:
            await self.nc.publish(subject, data, reply=sub.subject, headers=headers)
            response = await sub.next_msg(timeout)
        finally:
            await sub.unsubscribe()
        if not response.data and (response.headers or {}).get("Status") == "503":
            raise nats.errors.NoRespondersError
        return response

    async def _publish(self, subject, data, headers=None, dedup_id=None):
        # Always set a deduplication id, so that a publish with an unknown result is safe to retry.
        headers = {**(headers or {}), "Nats-Msg-Id": dedup_id or secrets.token_hex(16)}
        for delay in (0.25, 0.5, 1, 2, 4, None):
            try:
                return await self._request(subject, data, headers)
            except WaybillError as e:
                if e.code != "UNAVAILABLE" or delay is None:
                    raise
            await asyncio.sleep(delay)

    async def _request(self, subject, data, headers=None, send=None):
        """Returns the decoded reply. No responders, timeouts and connection errors all raise UNAVAILABLE."""
        task = asyncio.create_task((send or self.nc.request)(subject, data, timeout=REQUEST_TIMEOUT_S, headers=headers))
        self.requests[task] = subject.lower()
        try:
            response = await task
        except asyncio.CancelledError:
            if self.requests[task] is not None or asyncio.current_task().cancelling():
                raise
            raise WaybillError("FORBIDDEN", f"user {self.user} may not send to {subject}; nothing was stored") from None
        except nats.errors.MaxPayloadError as e:
            raise WaybillError("PAYLOAD_TOO_LARGE", str(e)) from e
        except (nats.errors.BadSubjectError, ValueError) as e:
            raise WaybillError("INVALID_NAME", subject) from e
        except TRANSIENT_ERRORS as e:
            raise WaybillError("UNAVAILABLE", repr(e)) from e
        finally:
            del self.requests[task]
        body = json.loads(response.data or b"{}")
        if isinstance(body, dict) and "code" in body and "error" in body:
            raise WaybillError(body["code"], body.get("message", ""))
        return body

    # -- registration

    def work(self, execution, route, handler, **options):
        self._declare(handler, kind="work", execution=execution, route=route, **options)

    def observe(self, topic, handler, **options):
        self._declare(handler, kind="observe", topic=topic, **options)

    def listen(self, topic, handler, **options):
        self._declare(handler, kind="listen", topic=topic, **options)

    def serve(self, function, handler, namespace="default", concurrency=10):
        """Handles calls and jobs for a function. concurrency limits the jobs in flight per queue."""
        ref = f"{namespace}.{function}"
        self.functions[ref] = {"namespace": namespace, "id": function, "concurrency": concurrency}
        self.handlers[ref] = handler
        self.slots[ref] = float("inf")  # the limit is per queue, and the number of queues is unknown here

    def _declare(self, handler, **spec):  # spec holds SubscriptionSpec fields under their protocol names
        ref = str(len(self.specs))
        self.specs.append({"ref": ref, **spec})
        self.handlers[ref] = handler
        self.slots[ref] = spec.get("concurrency", 10)

    async def start(self):
        """Registers the worker. Raises WaybillError if the mesh rejects the registration or any subscription."""
        await self.nc.subscribe(f"{self.prefix}.worker.{self.worker_id}.probe", cb=_guard(self._on_probe))
        await self.nc.subscribe(f"{self.prefix}.worker.{self.worker_id}.inflight", cb=_guard(self._on_inflight))
        self.inbox = self.nc.new_inbox()
        await self.nc.subscribe(self.inbox, cb=self._on_keepalive_reply)
        for ref in self.functions:
            on_call = _guard(functools.partial(self._on_call, ref), self.call_reply)
            self.call_subs.append(await self.nc.subscribe(f"wb.v1.fn.{ref}", queue="fn", cb=on_call))
        refused = await self._register()
        self.started = True
        for r in refused:
            await self.stop()
            raise WaybillError(r["error"]["code"], r["error"]["message"])
        self._spawn(self._keep_alive())

    async def _register(self):
        """Sends the registration, retrying transient errors, and returns the rejected subscriptions."""
        async with self.register_lock:
            delay = 0.25
            while True:
                self.revision += 1
                registration = {"worker_id": self.worker_id, "name": self.name, "revision": self.revision,
                                "subscriptions": [{**spec, "draining": self.draining} for spec in self.specs],
                                "functions": [] if self.draining else list(self.functions.values()),
                                "jobs": not self.draining}
                try:
                    body = json.dumps(registration).encode()
                    response = await self._request(f"{self.prefix}.registry.register", body)
                    break
                except WaybillError as e:
                    # CONFLICT: the registry has a later registration or a deregistration; the next revision is newer.
                    if e.code not in ("UNAVAILABLE", "CONFLICT"):
                        raise
                    log.warning("registration failed: %s", e)
                await asyncio.sleep(delay)
                delay = min(delay * 2, 10)
            refs_by_subject = {entry["deliver"]: entry["ref"] for entry in response.get("subscriptions", [])}
            for entry in response.get("functions", []):
                refs_by_subject[entry["deliver"]] = f"{entry['namespace']}.{entry['id']}"
            for deliver, ref in refs_by_subject.items():
                if deliver not in self.subjects:
                    self.subjects.add(deliver)
                    await self.nc.subscribe(deliver, cb=functools.partial(self._on_delivery, ref))
            for warning in response.get("warnings", []):
                log.warning("registry warning: %s", warning)
            self.keepalive_s = response["keepalive_ms"] / 1000
        await self._send_keepalive()
        return response.get("refused", [])

    async def _register_again(self):
        if self.register_lock.locked():
            return  # the registration in progress already includes every subscription
        try:
            refused = await self._register()
        except WaybillError as e:
            log.error("registration failed: %s", e)  # the next keepalive reply triggers a retry
            return
        for r in refused:
            log.error("subscription rejected, will retry: %s", r)
        if refused:
            await asyncio.sleep(10)
            self._spawn(self._register_again())

    # -- keepalive

    async def _keep_alive(self):
        while True:
            await asyncio.sleep(self.keepalive_s)
            for reply, run in self.running.items():
                self._spawn(self._cancel_if_revoked(reply, run))
            await self._send_keepalive()

    async def _send_keepalive(self):
        now, disconnects = time.monotonic(), self.disconnects
        keepalive = json.dumps({"revision": self.revision, "in_flight": len(self.running)}).encode()
        try:
            await self.nc.publish(f"{self.prefix}.keepalive.{self.worker_id}", keepalive, reply=self.inbox)
            await self.nc.flush(REQUEST_TIMEOUT_S)
        except TRANSIENT_ERRORS:
            return
        if disconnects == self.disconnects:  # after a reconnect, the flush does not confirm earlier outcomes
            self.flushed_at = now
        for reply, f in list(self.finished.items()):
            if f.at < min(self.flushed_at, now - OUTCOME_RETENTION_S):
                del self.finished[reply]

    async def _on_probe(self, msg):
        await msg.respond(b"")

    async def _on_keepalive_reply(self, msg):
        # Ignore an empty 503 status from NATS, which only means that no registry is currently running.
        if msg.data and json.loads(msg.data).get("known") is False:
            self._spawn(self._register_again())

    async def _on_error(self, e):
        text = str(e).lower()  # nats-py reports some server errors in lowercase
        if denied := re.search(r'permissions violation for publish to "(.*)"', text):
            for task, subject in self.requests.items():
                if subject == denied[1]:
                    self.requests[task] = None
                    task.cancel()
        elif "authorization violation" in text or isinstance(e, ssl.SSLCertVerificationError):
            if self.nc is None:  # raising ends the first connect, which would otherwise be retried forever
                raise WaybillError("FORBIDDEN", f"failed to log in: {e}; check NATS_NKEY and NATS_CA") from e
            log.warning("failed to log in; retrying: %s", e)
        else:
            log.info("nats: %r", e)  # the NATS client retries these errors itself

    async def _on_disconnected(self):
        self.disconnects += 1

    async def _on_reconnected(self):
        if self.started:
            self._spawn(self._resume())

    async def _resume(self):
        """Resends unconfirmed outcomes and registers again. The NATS client has already restored the subscriptions."""
        for reply, f in list(self.finished.items()):
            if f.at >= self.flushed_at:
                await self._send_outcome(reply, f)
        await self._register_again()

    # -- deliveries

    async def _on_delivery(self, ref, msg):
        headers = dict(msg.headers or {})
        reply = msg.reply
        if not reply.startswith("wb.v1.outcome.") or "Waybill-Message-Id" not in headers:
            return
        if not self._is_current(reply.split(".")[3], int(headers.get("Waybill-Epoch", 0))):
            return  # from a router that has lost the shard
        if reply in self.running:
            return  # duplicate; the running handler will report the outcome
        if self.requeueing:
            await self._finish(reply, "cancelled")
            return
        previous = self.finished.get(reply)
        if previous and previous.outcome != "cancelled":
            await self._send_outcome(reply, previous)
            return
        if self.slots[ref] <= 0:
            # The mesh enforces the concurrency limit but does not count handlers that keep running after their timeout.
            # Requeue the excess delivery, because its timeout would keep running in a local queue.
            await self._finish(reply, "cancelled")
            return
        self.slots[ref] -= 1
        numbers = "x-delivery-attempt", "Waybill-Max-Retries", "Waybill-Timeout-Ms", "Waybill-Generation"
        delivery = Delivery(
            msg.data, headers, headers["Waybill-Message-Id"], *(int(headers.get(name, 0)) for name in numbers))
        self.finished.pop(reply, None)  # a requeued delivery must be reported only as running
        run = self.running[reply] = Running()
        run.task = self._spawn(self._run(ref, reply, run, delivery))

    def _is_current(self, shard, epoch):
        if epoch < self.epochs.get(shard, 0):
            return False
        self.epochs[shard] = epoch
        return True

    async def _revalidate(self, reply):
        """Returns True if the delivery is assigned to this worker, False if it is revoked, None if undecided."""
        shard, token = reply.split(".")[3:]
        request = {"worker_id": self.worker_id, "tokens": [token]}
        for _ in range(5):
            sent = time.time()
            with contextlib.suppress(WaybillError):
                result = await self._request(f"{self.prefix}.revalidate.{shard}", json.dumps(request).encode())
                if result.get("revoked"):
                    return False
                if result.get("valid") and time.time() - sent < LEASE_S:
                    return True
            await asyncio.sleep(1)
        return None

    async def _cancel_if_revoked(self, reply, run):
        if await self._revalidate(reply) is False and self.running.get(reply) is run and not run.revoked:
            run.revoked = True
            run.task.cancel()

    async def _run(self, ref, reply, run, delivery):
        def expire():
            run.expired = True
            run.task.cancel()

        limit = asyncio.get_running_loop().call_later((delivery.timeout_ms or 1800000) / 1000, expire)
        try:
            if await self._revalidate(reply):
                await self.handlers[ref](delivery)
            else:
                run.revoked = True
            outcome = "acknowledged", "", 0
        except Reject as e:
            outcome = "rejected", str(e), 0
        except Incomplete as e:
            outcome = e.outcome, str(e), 0
        except Retry as e:
            outcome = "failed", str(e), e.after_ms
        except asyncio.CancelledError:
            # The mesh records the timeout itself, and treats it as a failed attempt.
            outcome = ("failed", "handler timed out", 0) if run.expired else ("cancelled", "", 0)
        except Exception as e:
            outcome = "failed", f"{type(e).__name__}: {e}", 0
        finally:
            self.slots[ref] += 1  # free the slot first, because the outcome triggers the next delivery
            limit.cancel()
        if run.revoked:
            self.running.pop(reply, None)
            await self._send_outcome(reply, Finished(0, "revoked", "", 0))
        elif not run.requeued:
            await self._finish(reply, *outcome)

    async def _finish(self, reply, outcome, error="", retry_after_ms=0):
        error = error.encode("utf-8", "replace")[:MAX_ERROR_BYTES].decode("utf-8", "ignore")
        f = self.finished[reply] = Finished(time.monotonic(), outcome, error, retry_after_ms)
        self.running.pop(reply, None)  # no await in between: an in-flight report must find it in one of the maps
        await self._send_outcome(reply, f)

    async def _send_outcome(self, reply, f):
        headers = None if f.outcome == "acknowledged" else {"Waybill-Outcome": f.outcome}
        if f.outcome == "failed" and f.retry_after_ms:
            headers["Waybill-Retry-After-Ms"] = str(int(f.retry_after_ms))
        try:
            await self.nc.publish(reply, f.error.encode(), headers=headers)
        except TRANSIENT_ERRORS as e:
            log.info("failed to send outcome, will resend after reconnecting: %r", e)

    async def _on_inflight(self, msg):
        """Reports a shard's running and completed deliveries. Running ones take priority if the reply is too large."""
        request = json.loads(msg.data)
        self._is_current(request["shard"], request["epoch"])
        prefix = f"wb.v1.outcome.{request['shard']}."
        remaining = self.nc.max_payload // 2 - 64  # keep the reply under half of the maximum payload
        items = [("running", reply.removeprefix(prefix)) for reply in self.running if reply.startswith(prefix)]
        for reply, f in reversed(self.finished.items()):  # the newest outcomes are the most likely to be lost
            if reply.startswith(prefix):
                items.append(("completed", {"token": reply.removeprefix(prefix), "outcome": f.outcome, "error": f.error,
                                          "retry_after_ms": int(f.retry_after_ms)}))
        report = {"running": [], "completed": []}
        for field, item in items:
            remaining -= len(json.dumps(item)) + 2
            if remaining < 0:
                break
            report[field].append(item)
        await msg.respond(json.dumps(report).encode())

    # -- calls

    async def _on_call(self, ref, msg):
        task = self._spawn(self._handle_call(ref, msg))
        self.calls.add(task)
        task.add_done_callback(self.calls.discard)

    async def _handle_call(self, ref, msg):
        headers = dict(msg.headers or {})
        limit = int(headers.get("Waybill-Timeout-Ms", 0))
        error_headers = None
        try:
            async with asyncio.timeout(limit / 1000 if limit else None):
                body = json.dumps(await self.handlers[ref](Delivery(msg.data, headers, "", 1, 1, limit, 0)))
        except Exception as e:
            coded = e if isinstance(e, WaybillError) else WaybillError("FUNCTION_FAILED", f"{type(e).__name__}: {e}")
            error_headers = {"Nats-Service-Error": coded.code, "Nats-Service-Error-Code": "502"}
            body = json.dumps({"code": coded.code, "message": coded.message,
                               "error": {"code": 502, "description": str(coded)}})
        with contextlib.suppress(*TRANSIENT_ERRORS):
            await self.nc.publish(msg.reply, body.encode(), headers=error_headers)

    # -- stopping

    async def stop(self, timeout=10):
        """Stops accepting work, waits up to timeout seconds for handlers, requeues the rest, and deregisters."""
        if self.started:
            deadline = time.monotonic() + timeout
            self.draining = True
            try:
                await asyncio.wait_for(self._register(), max(timeout, 1))
            except (WaybillError, asyncio.TimeoutError) as e:
                log.warning("failed to notify the registry of draining: %r", e)
            for sub in self.call_subs:
                with contextlib.suppress(*TRANSIENT_ERRORS):
                    await sub.unsubscribe()
            while (self.running or self.calls) and time.monotonic() < deadline:
                pending = [run.task for run in self.running.values()] + list(self.calls)
                await asyncio.wait(pending, timeout=max(0, deadline - time.monotonic()))
            self.requeueing = True
            for reply, run in list(self.running.items()):
                run.requeued = True  # report now, because the handler may ignore cancellation
                await self._finish(reply, "cancelled")
                run.task.cancel()
            request = json.dumps({"worker_id": self.worker_id, "revision": self.revision}).encode()
            try:
                await self.nc.flush(5)
                await asyncio.wait_for(self._request(f"{self.prefix}.registry.deregister", request), 5)
            except (WaybillError, *TRANSIENT_ERRORS) as e:
                log.warning("deregistration failed: %r", e)  # the keepalive timeout removes the worker
        for task in self.tasks:
            task.cancel()
        with contextlib.suppress(*TRANSIENT_ERRORS):
            await self.nc.close()

    def _spawn(self, coro):
        task = asyncio.create_task(coro)
        self.tasks.add(task)  # the event loop keeps only weak references to tasks
        task.add_done_callback(self.tasks.discard)
        return task
