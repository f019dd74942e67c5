"""The error text of a failed delivery: a summary with the chain of causes, and the traceback."""

import logging
import traceback
from collections.abc import Mapping
from typing import Any

from waybill._wire import _labels, _log_fields
from waybill._wire._concurrency import log
from waybill._wire._delivery import Delivery
from waybill._wire._errors import (
    IS_FINAL,
    MAX_ERROR_BYTES,
    Incompatible,
    Reject,
    RetryAfter,
    Snooze,
    error_text,
    milliseconds,
)

STACK_SEPARATOR = "\n\n--- stack ---\n"
_MAX_STACK_BYTES = 4096
_MAX_CAUSES = 8
_DEAD_LETTER = "message is dead-lettered"
_GAP = b"\n[...]\n"


class Failure(Exception):
    """The outcome of a handler's exception. A handler process logs the exception, and passes this to its worker."""

    def __init__(self, outcome: str, text: str, retry_after_ms: int = 0) -> None:
        super().__init__(outcome, text, retry_after_ms)
        self.outcome = outcome
        self.text = text
        self.retry_after_ms = retry_after_ms
        self.signal_grace = 0.0
        """The seconds to wait for a shutdown signal that may have caused the failure."""

    def __str__(self) -> str:
        return without_stack(self.text)

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        if isinstance(error, Incompatible):
            return cls("incompatible", error_text(error))
        if isinstance(error, Snooze):
            return cls("snoozed", str(error), milliseconds("snooze delay", error.delay, minimum=0))
        delay = milliseconds("retry delay", error.delay, minimum=0) if isinstance(error, RetryAfter) else 0
        return cls("rejected" if _is_rejection(error) else "failed", failure_text(error), delay)

    @staticmethod
    def log(error: BaseException, label: str, delivery: Delivery, *, may_requeue: bool = False) -> None:
        if not isinstance(error, (Failure, Snooze, Incompatible)):
            level, event = severity(delivery, is_rejected=_is_rejection(error), may_requeue=may_requeue)
            text = f"{event}: %s message_id=%s attempt=%d%s"
            execution = f" execution={delivery.execution}" if delivery.execution else ""
            fields = _log_fields.of(delivery)
            log.log(level, text, label, delivery.id, delivery.attempt, execution, exc_info=error, extra=fields)


def _is_rejection(error: BaseException) -> bool:
    return isinstance(error, Reject) or IS_FINAL in vars(error)


def severity(delivery: Delivery, *, is_rejected: bool = False, may_requeue: bool = False) -> tuple[int, str]:
    """Return the level and the text with which a failed attempt is logged. The mesh sends the notice of a timeout.

    If a shutdown may still requeue the message, call `log_if_dead` once it has not.
    """
    is_last = is_rejected or 0 < delivery.max_retries <= delivery.attempt
    if is_last and not delivery.cancel_reason and not may_requeue:
        return logging.ERROR, _DEAD_LETTER
    return logging.WARNING, "handler failed"


def log_if_dead(label: str, delivery: Delivery, outcome: str, text: str) -> None:
    """Log the dead letter of a failure that was logged with `may_requeue`, if it was the last."""
    if severity(delivery, is_rejected=outcome == "rejected")[0] == logging.ERROR:
        fields = _log_fields.of(delivery)
        log.error(f"{_DEAD_LETTER}: %s message_id=%s error=%s", label, delivery.id, text, extra=fields)


def log_notice(notice: Mapping[str, Any]) -> None:
    """Log a dead letter that no handler's exception has caused."""
    fields = {"message_id": notice["message_id"], "labels": _labels.encode(notice.get("labels", {}))}
    if function := notice.get("function"):
        fields["job"] = function
    elif notice["queue"].startswith("/queue/"):
        _, _, fields["execution"], fields["stage"] = notice["queue"].split("/", 3)
    text = f"{_DEAD_LETTER}: queue=%s message_id=%s attempt=%d reason=%s error=%s"
    log.error(text, *(notice[name] for name in ("queue", "message_id", "attempt", "reason", "error")), extra=fields)


def failure_text(error: BaseException) -> str:
    """Return the summary of an exception, followed by as much of its traceback as the mesh stores."""
    # The text of a Reject or RetryAfter is the handler's own choice.
    text = error_text(error) if isinstance(error, (Reject, RetryAfter)) else _summary(error)
    try:
        stack = "".join(traceback.format_exception(error))
    except Exception:
        stack = ""
    return with_stack(text, stack)


def with_stack(text: str, full_stack: str) -> str:
    """Return a summary, followed by as much of a stack as the mesh stores."""
    head = text.encode()[:MAX_ERROR_BYTES]
    room = min(_MAX_STACK_BYTES, MAX_ERROR_BYTES - len(head) - len(STACK_SEPARATOR))
    if not full_stack or room <= 2 * len(_GAP):
        return head.decode(errors="ignore")
    stack = full_stack.rstrip().encode(errors="replace")
    if len(stack) > room:  # the root cause is at the start, and the handler's own exception at the end
        half = (room - len(_GAP)) // 2
        stack = stack[:half] + _GAP + stack[-half:]
    return text + STACK_SEPARATOR + stack.decode(errors="ignore")


def without_stack(text: str) -> str:
    """Return the summary in a result of `failure_text`."""
    return text.partition(STACK_SEPARATOR)[0]


def _summary(error: BaseException) -> str:
    """Join the texts of an exception and its causes, so that different root causes give different texts."""
    text, chain = error_text(error), [error]
    for link in chain:  # the list grows during the loop
        causes = [link.__cause__ or (None if link.__suppress_context__ else link.__context__)]
        if isinstance(members := getattr(link, "exceptions", None), tuple):  # an ExceptionGroup
            causes += members
        for cause in causes:
            if isinstance(cause, BaseException) and len(chain) <= _MAX_CAUSES and all(cause is not c for c in chain):
                chain.append(cause)
                if (own := error_text(cause)).removeprefix(f"{type(cause).__name__}: ") not in text:
                    text += f": {own}"
    return text
