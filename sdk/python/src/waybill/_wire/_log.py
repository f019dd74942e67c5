"""Keeps the text of payloads and errors from forging log lines or controlling a terminal."""

import logging
import re
from typing import Any

_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def escape(text: str) -> str:
    """Replace control characters, line breaks and changes of the text's direction with their escape sequences."""
    return _CONTROLS.sub(lambda match: ascii(match[0])[1:-1], text)


def format_exception(info: Any) -> str:
    """Return a traceback whose lines are escaped and indented, so that none looks like a record."""
    return "\n".join(f"  {escape(line)}" for line in logging.Formatter().formatException(info).split("\n"))


def escape_record(record: logging.LogRecord) -> bool:
    """Escape the arguments and the traceback of a record. As a logger's filter, it applies to any log format."""
    if isinstance(record.args, tuple):
        record.args = tuple(escape(text) if _CONTROLS.search(text := str(value)) else value for value in record.args)
    if record.exc_info:
        record.exc_text = format_exception(record.exc_info)
    return True
