"""The labels of runs and messages, and their form in the header `Waybill-Labels`."""

import re
from collections.abc import Mapping
from urllib.parse import parse_qsl, urlencode

from waybill._wire._errors import Code, WaybillError, invalid

HEADER = "Waybill-Labels"

_MAX_LABELS, _MAX_BYTES = 8, 256
_NAME = re.compile(r"[A-Za-z0-9_.-]{1,63}")
_VALUE = re.compile(r"[^\0-\x1f\x7f-\x9f\ud800-\udfff]+")


def check(labels: object) -> dict[str, str]:
    """Return a copy of valid labels. Raises INVALID_ARGS or LIMIT_EXCEEDED."""
    if not isinstance(labels, Mapping):
        raise invalid(f"invalid labels of type {type(labels).__name__}: use a dict of strings")
    for name, value in labels.items():
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise invalid(f"invalid label name {name!r:.80}: use 1 to 63 letters, digits, _, - or .")
        if not isinstance(value, str) or not _VALUE.fullmatch(value):
            remedy = "use a str that is not empty and has no control characters"
            raise invalid(f"invalid value {value!r:.80} of the label {name}: {remedy}")
    size = sum(len(name) + len(value.encode()) for name, value in labels.items())
    if len(labels) > _MAX_LABELS or size > _MAX_BYTES:
        text = f"{len(labels)} labels of {size} bytes exceed the limit of {_MAX_LABELS} labels and {_MAX_BYTES} bytes"
        raise WaybillError(Code.LIMIT_EXCEEDED, f"{text}: keep other data in the payload")
    return dict(labels)


def encode(labels: object) -> str:
    """Validate labels, and return the value of their header."""
    return urlencode(sorted(check(labels).items()))


def decode(text: str) -> dict[str, str]:
    return dict(parse_qsl(text))
