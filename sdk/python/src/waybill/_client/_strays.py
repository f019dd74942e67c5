"""Reports a refused `emit` to the process that runs the stages, from any of its threads or descendant processes.

Pools discard the exceptions that no code reads, so the refusal alone would let a stage succeed without its messages.
The report is a file, because a spawned process inherits no memory. The variable _VARIABLE holds its path.
"""

import atexit
import contextlib
import os
import secrets
import tempfile
from pathlib import Path

from waybill._wire._errors import Code, WaybillError

REMEDY = "emit from the stage or from a thread or task that it starts, and let other processes return their values"
_VARIABLE = "_WAYBILL_STRAY_EMITS"


def listen() -> None:
    """Make this process the receiver of its own reports, and of those of the processes that it starts later."""
    directory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir()  # noqa: S108 - a random name
    os.environ[_VARIABLE] = str(Path(directory) / f"waybill-{secrets.token_hex(16)}")
    atexit.register(take)


def report(cause: str) -> WaybillError:
    """Report a message that belongs to no running stage, and return the error for its sender."""
    if path := os.environ.get(_VARIABLE):
        with contextlib.suppress(OSError):
            Path(path).touch(0o600, exist_ok=False)
    return WaybillError(Code.UNSUPPORTED, f"{cause}, so the message was not emitted: {REMEDY}")


def take() -> bool:
    """Remove the reports, and return whether there was one."""
    if not os.access(path := os.environ.get(_VARIABLE, ""), os.F_OK):
        return False
    Path(path).unlink(missing_ok=True)
    return True
