"""The error text of a failed delivery: a summary with the chain of causes, and the traceback."""

import traceback

from waybill._wire import _log_fields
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
        is_final = isinstance(error, Reject) or IS_FINAL in vars(error)
        return cls("rejected" if is_final else "failed", failure_text(error), delay)

    @staticmethod
    def log(error: BaseException, label: str, delivery: Delivery) -> None:
        if not isinstance(error, (Failure, Snooze, Incompatible)):
            text = "handler failed: %s message_id=%s attempt=%d%s"
            execution = f" execution={delivery.execution}" if delivery.execution else ""
            fields = _log_fields.of(delivery)
            log.warning(text, label, delivery.id, delivery.attempt, execution, exc_info=error, extra=fields)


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
