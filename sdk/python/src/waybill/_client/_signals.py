"""Handlers for SIGINT and SIGTERM that forked children do not inherit."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable

_SIGNALS = signal.SIGINT, signal.SIGTERM

_restorers: list[Callable[[], None]] = []
_forking = threading.local()


def install(handler: Callable[..., object]) -> Callable[[], None]:
    """Handle both signals, and return a function that restores the previous handlers. Call it on the main thread."""
    previous = {number: signal.getsignal(number) for number in _SIGNALS}

    def restore() -> None:
        if restore in _restorers:
            _restorers.remove(restore)
        for number, earlier in previous.items():
            signal.signal(number, signal.SIG_DFL if earlier is None else earlier)

    _restorers.append(restore)
    for number in _SIGNALS:
        signal.signal(number, handler)
    return restore


def _block() -> None:
    # Python discards a signal that reaches a child before the child has restored the handlers.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _restorers else None


def _unblock() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _restore_in_child() -> None:
    try:
        while _restorers:
            _restorers[-1]()
    finally:
        _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore_in_child)
