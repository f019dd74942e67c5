"""The step of every send path that moves the large arguments of an application's message to its blob store."""

import copy
from collections.abc import Iterable

from waybill._client._core import Waiter
from waybill._client._recording import RECORDER
from waybill._wire._message import Message

MAX_INLINE_BYTES = 64 << 10
MAX_INLINE_FINAL_BYTES = 16 << 10
_MAX_INLINE_NEAR_LIMIT = 2 << 10
MAX_INPUT_BYTES = 512 << 10


def max_inline_after(used: int, limit: int) -> int:
    """Return the largest inline size for the next value of an acknowledgment or start that has used some bytes."""
    return _MAX_INLINE_NEAR_LIMIT if used > limit // 2 else MAX_INLINE_BYTES


async def offload(message: Message, waiter: Waiter, limit: int = MAX_INLINE_BYTES) -> Message:
    """Return the message, or a copy with a reference to its stored payload. Raises UNAVAILABLE."""
    if (store := message.to._offload) and len(message.data) > limit and not RECORDER.get():
        message = copy.copy(message)
        message.data = await store(message.data, waiter)
    return message


async def offload_inputs(inputs: Iterable[Message], waiter: Waiter) -> list[Message]:
    """Offload the input of a start. Headers do not count, so that a repetition in another trace is equal."""
    messages, used = [], 0
    for message in inputs:
        messages.append(await offload(message, waiter, max_inline_after(used, MAX_INPUT_BYTES)))
        used += len(messages[-1].data)
    return messages
