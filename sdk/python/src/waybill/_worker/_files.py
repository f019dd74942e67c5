"""Closes the application's files when a process that has run handlers ends.

A handler process is killed, because an ordinary exit would wait for the application's threads. Even an ordinary exit
finalizes files in any order, which can discard a buffer.
"""

import contextlib
import gc
import io
import sys

from waybill._wire._concurrency import log

_BUFFERS = io.BufferedWriter, io.BufferedRandom, io.BufferedRWPair


def close_all() -> None:
    """Close every writable file that can hold a buffer, except stderr, where it logs the failures."""
    gc.unfreeze()
    # Unlike isinstance, this evaluates no lazy proxy.
    files = [value for value in gc.get_objects() if issubclass(type(value), (io.TextIOBase, io.BufferedIOBase))]
    # Text goes into a compressor such as GzipFile, and that into a plain buffer, so they are closed in this order.
    files.sort(key=lambda file: (not isinstance(file, io.TextIOBase), isinstance(file, _BUFFERS)))
    for file in files:
        if _is_writable(file) and file is not sys.stderr and file is not getattr(sys.stderr, "buffer", None):
            try:
                file.close()
            except Exception:
                log.exception("failed to close a file: name=%s", getattr(file, "name", ""))
    sys.stderr.flush()


def _is_writable(file: io.IOBase) -> bool:
    with contextlib.suppress(Exception):  # it is closed, detached or not initialized
        return file.writable()
    return False
