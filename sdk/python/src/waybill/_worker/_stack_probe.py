"""Reads the stack of a handler from its process."""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Callable

END = b"\0"
"""Follows a stack that the process has formatted itself."""

_READ_BYTES = 64 << 10
_INTERVAL = 0.25
_MAX_CHECKS = 4  # with --kill-after, the wait stays within the 5 s that a client waits for a cancelled handler


def dump_signal() -> int:
    """Return the signal for `faulthandler`. Applications rarely use real-time signals, but macOS has none."""
    return signal.SIGRTMIN + 7 if hasattr(signal, "SIGRTMIN") else signal.SIGUSR2


class StackProbe:
    """Waits on the I/O thread for a stack, and passes it to a callback exactly once. It is empty if none has arrived.

    A thread of the process answers the caller's request, unless native code holds the GIL. A signal then makes
    `faulthandler` write the stack, which needs no GIL but cannot follow awaits, and does not mark the end.
    """

    def __init__(self, pid: int, stacks: socket.socket, on_stack: Callable[[str], None]) -> None:
        self._pid = pid
        self._stacks = stacks
        self._on_stack = on_stack
        self._loop = asyncio.get_running_loop()
        self._receive()  # discards a late answer to an earlier request
        self._text = b""
        self._loop.add_reader(stacks.fileno(), self._read)
        self._timer = self._loop.call_later(_INTERVAL, self._check, 1)

    def finish(self) -> None:
        """Stop waiting, and pass on what has arrived."""
        self._timer.cancel()
        self._loop.remove_reader(self._stacks.fileno())
        self._on_stack((self._text + self._receive()).replace(END, b"").decode(errors="replace"))

    def _receive(self) -> bytes:
        received = b""
        with contextlib.suppress(OSError):
            while data := self._stacks.recv(_READ_BYTES):
                received += data
        return received

    def _read(self) -> None:
        data = self._receive()
        self._text += data
        if not data or END in data:
            self.finish()

    def _check(self, count: int) -> None:
        if self._text or count == _MAX_CHECKS:
            self.finish()
            return
        if count == 1 and self._pid:
            with contextlib.suppress(OSError):
                os.kill(self._pid, dump_signal())
        self._timer = self._loop.call_later(_INTERVAL, self._check, count + 1)
