"""Recognizes failures that a shutdown signal may have caused.

A service manager signals all processes of a worker in no fixed order. A handler can therefore fail, because its
subprocess has died, before the worker receives its own signal. The worker holds such a failure for a grace period, and
requeues the message if it is shutting down by then.
"""

import os
import signal
import sys
from time import monotonic

_LIKELY_GRACE = 1.0
_POSSIBLE_GRACE = 0.25  # a program can handle the signal and exit with any code, and a handler can raise any error
_SIGNAL_CODES = (-signal.SIGINT, -signal.SIGTERM, 128 + signal.SIGINT, 128 + signal.SIGTERM)  # a shell adds 128


def grace_after_exit(code: object) -> float:
    """Return the grace period in seconds for the exit code of a process, or 0."""
    return _LIKELY_GRACE if code in _SIGNAL_CODES else 0


def is_likely(grace: float) -> bool:
    """Report whether a failure with this grace period was caused by a signal that also stops workers."""
    return grace >= _LIKELY_GRACE


class Detector:
    """Observes the signals and subprocesses of the process that runs handlers. A successful run costs nothing."""

    def __init__(self) -> None:
        self._usage = _usage_of_ended_subprocesses()
        self._ended_at = 0.0  # when the end of a subprocess was last noticed
        self._signalled_at = 0.0

    def record_signal(self, *_: object) -> None:
        self._signalled_at = monotonic()

    def grace(self, error: BaseException, began_at: float) -> float:
        """Return the grace period in seconds for a handler's exception, or 0 if no signal can have caused it."""
        if (usage := _usage_of_ended_subprocesses()) != self._usage:
            self._ended_at = monotonic()
            self._usage = usage
        if self._signalled_at >= began_at or grace_after_exit(getattr(error, "returncode", None)):
            return _LIKELY_GRACE
        # The application's own signal handler may raise these.
        is_exit = isinstance(error, (SystemExit, KeyboardInterrupt))
        return _POSSIBLE_GRACE if is_exit or self._ended_at >= began_at or _has_subprocess() else 0


def _usage_of_ended_subprocesses() -> object:
    if sys.platform == "win32":
        return None
    import resource

    return resource.getrusage(resource.RUSAGE_CHILDREN)


def _has_subprocess() -> bool:
    if not hasattr(os, "waitid"):  # Windows lacks it
        return False
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True
