"""The step of every send path that moves the large arguments of an application's message to its blob store."""

from __future__ import annotations

import copy

from waybill._client._core import Waiter
from waybill._wire._message import Message

MAX_INLINE_BYTES = 64 << 10
MAX_INLINE_COMPLETION_BYTES = 16 << 10


async def offload(message: Message, waiter: Waiter, limit: int = MAX_INLINE_BYTES) -> Message:
    """Return the message, or a copy with a reference to its stored payload. Raises UNAVAILABLE."""
    if (store := message.to._offload) and len(message.data) > limit:
        message = copy.copy(message)
        message.data = await store(message.data, waiter)
    return message
