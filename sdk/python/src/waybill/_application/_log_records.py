"""Adds the fields of the running delivery to the records of the standard `logging` module."""

import functools
import logging
from typing import Any

from waybill._application._scope import SCOPE
from waybill._wire import _log_fields

_NO_DELIVERY = dict.fromkeys(_log_fields.NAMES, "")


@functools.cache
def add_fields() -> None:
    """Give every later record of this process the fields, so that any format can name them. It is idempotent."""
    # With a record factory, `extra={"job": ...}` would raise KeyError. A filter would miss later log handlers.
    make_record = logging.Logger.makeRecord

    def make_record_with_fields(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record, scope = make_record(*args, **kwargs), SCOPE.get(None)
        for name, value in (_log_fields.of(scope.delivery) if scope and not scope.has_ended else _NO_DELIVERY).items():
            vars(record).setdefault(name, value)
        return record

    logging.Logger.makeRecord = make_record_with_fields  # type: ignore[method-assign]
