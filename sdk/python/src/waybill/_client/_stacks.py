"""The stack of a handler that is still running."""

import asyncio
import sys
import traceback
from types import FrameType
from typing import Any


def capture(thread_id: int, task: asyncio.Task[Any] | None) -> str:
    """Return where a handler's task is suspended, or else what its thread executes. Call it on another thread."""
    frames = _suspended_frames(task.get_coro()) if task else []
    if not frames and (innermost := sys._current_frames().get(thread_id)):
        frames = [frame for frame, _ in traceback.walk_stack(innermost)][::-1]
    # The frames before the SDK's first one only start the thread, the process or the event loop.
    start = next((i for i, frame in enumerate(frames) if frame.f_globals.get("__name__", "").startswith("waybill.")), 0)
    lines = traceback.StackSummary.extract((frame, frame.f_lineno or 0) for frame in frames[start:]).format()
    return "".join(["Stack (most recent call last):\n", *lines]) if lines else ""


def _suspended_frames(coroutine: Any) -> list[FrameType]:
    """Follow a chain of awaits. `Task.get_stack` returns only its first frame."""
    frames = []
    while (frame := getattr(coroutine, "cr_frame", None)) and not coroutine.cr_running:
        frames.append(frame)
        coroutine = coroutine.cr_await
    return frames
