"""Checks that deliveries are still assigned to this worker after a pause or a reconnect."""

import asyncio
from time import monotonic

from waybill._client._consumer import Attempt, Runtime
from waybill._client._tracker import Shard
from waybill._wire._concurrency import log
from waybill._wire._connection import CONTACT_SECONDS
from waybill._wire._delivery import CancelReason
from waybill._wire._errors import WaybillError

_RUNNING_INTERVAL = 5
_RETRY_INTERVAL = 1
_MAX_TOKENS = 1024


async def revalidate_forever(runtime: Runtime, worker_id: str) -> None:
    """Revalidate parked attempts at once, and the others every few seconds and after a loss of contact."""
    while True:
        await runtime.needs_revalidation.wait(_RETRY_INTERVAL)
        runtime.needs_revalidation.clear()
        now, term = monotonic(), runtime.connection.term
        checks = []
        for shard in runtime.tracker.shards.values():
            due = [
                attempt
                for attempt in shard.running.values()
                if attempt.is_parked
                or (
                    not attempt.argument._reason
                    and (attempt.term != term or now - attempt.checked_at >= _RUNNING_INTERVAL)
                )
            ]
            batches = (due[start : start + _MAX_TOKENS] for start in range(0, len(due), _MAX_TOKENS))
            checks += [_revalidate(runtime, worker_id, shard, batch) for batch in batches]
        await asyncio.gather(*checks)


async def _revalidate(runtime: Runtime, worker_id: str, shard: Shard[Attempt], attempts: list[Attempt]) -> None:
    connection, sent_at = runtime.connection, monotonic()
    term = connection.term if sent_at < connection.contact_until else -1
    body = {
        "worker_id": worker_id,
        "tokens": [attempt.token.decode() for attempt in attempts],
        "unstarted": [attempt.token.decode() for attempt in attempts if not attempt.has_begun],
    }
    try:
        reply = await connection.request(f"revalidate.{shard.name}", body, "revalidate deliveries", CONTACT_SECONDS)
    except WaybillError as error:
        log.debug("failed to revalidate deliveries: shard=%s error=%s", shard.name, error)
        reply = {}
    valid, revoked = set(reply.get("valid") or ()), set(reply.get("revoked") or ())
    for attempt in attempts:
        if shard.running.get(attempt.token) is not attempt:
            continue
        token = attempt.token.decode()
        if token in revoked:
            log.info(
                "delivery was revoked: %s message_id=%s",
                attempt.consumer.label,
                attempt.delivery.id,
                extra=attempt.log_fields(),
            )
            stop(attempt, "revoked")
        elif token in valid:
            attempt.term, attempt.checked_at, attempt.valid_until = term, sent_at, sent_at + CONTACT_SECONDS
            if attempt.is_parked:
                attempt.is_parked = False
                attempt.consumer.limiter.submit(attempt)
        elif attempt.is_parked and connection.is_slow:  # no confirmation arrives in time, so another worker must run it
            stop(attempt, "revoked")


def stop(attempt: Attempt, reason: CancelReason) -> None:
    """Cancel an attempt's handler, or prevent it from starting."""
    if attempt.argument._reason != "cancelled":
        attempt.consumer.runtime.executor.cancel(attempt, reason)
    if attempt.is_parked:
        attempt.report()
