"""The logging of a worker process."""

import logging
from typing import Any

from waybill._application._log_records import add_fields
from waybill._wire import _log, _log_fields

__all__ = ["add_fields", "configure_default"]


class _Formatter(logging.Formatter):
    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - the base class names it
        line = _log.escape(super().formatMessage(record))
        fields = [f" {name}={value}" for name in _log_fields.NAMES if (value := getattr(record, name, ""))]
        return line + "".join(field for field in fields if f"{field} " not in f"{line} ")

    def formatException(self, ei: Any) -> str:  # noqa: N802
        return _log.format_exception(ei)


def configure_default() -> None:
    """Log to stderr with the fields, unless the application has configured logging."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter("%(asctime)s %(levelname)s %(name)s[%(process)d] %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
