"""Handlers for SIGINT and SIGTERM that forked children do not inherit."""

import concurrent.futures
import os
import signal
import threading
from collections.abc import Callable, Collection
from concurrent.futures import FIRST_COMPLETED, Future
from time import monotonic
from typing import Any

_SIGNALS = signal.SIGINT, signal.SIGTERM
_WAKE_INTERVAL = 0.1
_REPEAT_SECONDS = 1  # for which a signal counts as a copy of the first one

_restorers: list[Callable[[], None]] = []
_forking = threading.local()


def install(handler: Callable[..., object]) -> Callable[[], None]:
    """Handle both signals, and return a function that restores the previous handlers. Call it on the main thread."""
    previous = {number: signal.getsignal(number) for number in _SIGNALS}

    def restore() -> None:
        if restore in _restorers:
            _restorers.remove(restore)
        for number, earlier in previous.items():
            if signal.getsignal(number) is handler:
                signal.signal(number, signal.SIG_DFL if earlier is None else earlier)

    _restorers.append(restore)
    for number in _SIGNALS:
        signal.signal(number, handler)
    return restore


class GracefulStop:
    """A context in which the first SIGINT or SIGTERM calls `begin`. Use it on the main thread.

    A launcher such as `uv run` forwards a signal that the process has also received directly. Further signals are
    therefore ignored for a second, even after the context has ended, and SIGTERM for as long as it lasts. Any other
    signal has its usual effect.
    """

    def __init__(self, begin: Callable[[], object]) -> None:
        self._begin = begin
        self._repeats_until: float | None = None
        self._has_ended = False

    def __enter__(self) -> None:
        self._restore = install(self._handle)

    def __exit__(self, *exception: object) -> None:
        self._has_ended = True
        if self._repeats_until is None or monotonic() >= self._repeats_until:
            self._restore()

    def _handle(self, number: int, frame: object) -> None:
        if self._repeats_until is None:
            self._repeats_until = monotonic() + _REPEAT_SECONDS
            self._begin()
        elif monotonic() >= self._repeats_until and (number == signal.SIGINT or self._has_ended):
            self._restore()
            signal.raise_signal(number)


def wait_first(futures: Collection[Future[Any]]) -> Future[Any]:
    """Return the first future that is done, and let the installed handlers run meanwhile.

    Any thread can receive a signal. Python runs its handler on the main thread, but does not wake that thread.
    """
    interval = _WAKE_INTERVAL if _restorers and threading.current_thread() is threading.main_thread() else None
    while True:
        if done := concurrent.futures.wait(futures, interval, FIRST_COMPLETED).done:
            return done.pop()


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
