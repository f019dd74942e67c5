"""The text forms of typed values. See docs/reference/value-formats.md; the Go package pkg/x/typed has the same rules.

A parser raises ValueError with the cause, and `parse` adds the name of the setting.
"""

import os
import re
from collections.abc import Callable
from fractions import Fraction

from waybill._wire._errors import invalid

_MAX_INTEGER = (1 << 63) - 1
_NUMBER = r"([0-9]+\.?[0-9]*|\.[0-9]+)"
_INTEGER = re.compile(r"[+-]?([0-9]+(_[0-9]+)*|[1-9][0-9]{0,2}(,[0-9]{3})+)")
_DURATION_TERM = re.compile(rf"{_NUMBER}\s*([a-zµμ]+)\s*", re.IGNORECASE)
_WIRE_RATE = re.compile(r"[1-9][0-9]{0,6}/[1-9][0-9]{0,4}[smh](,burst=[1-9][0-9]{0,5})?")
_INVISIBLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ufeff]")

_SECONDS_OF_UNIT = {
    unit: seconds
    for units, seconds in (
        ("ns", Fraction(1, 10**9)),
        ("us µs μs", Fraction(1, 10**6)),
        ("ms", Fraction(1, 1000)),
        ("s sec second seconds", Fraction(1)),
        ("m min minute minutes", Fraction(60)),
        ("h hour hours", Fraction(3600)),
        ("d day days", Fraction(86_400)),
        ("w week weeks", Fraction(7 * 86_400)),
    )
    for unit in units.split()
}
_CALENDAR_UNITS = "mo", "month", "months", "y", "year", "years"
_SIZE_PREFIXES = "kmgtpe"
_TRUE, _FALSE = ("true", "t", "1", "yes", "on"), ("false", "f", "0", "no", "off")


def parse[T](setting: str, text: object, parser: Callable[[str], T]) -> T:
    """Return the value of a setting, or raise INVALID_ARGS."""
    if not isinstance(text, str):
        raise invalid(f"invalid {setting} {text!r:.80}: must be a string")
    try:
        return parser(text)
    except ValueError as error:
        raise invalid(f"invalid {setting} {text!r:.80}: {error}") from None


def environment(name: str) -> str | None:
    """Return a variable unless it is empty. Raises for an invisible character, without quoting a possible secret."""
    text = os.environ.get(name, "")
    if match := _INVISIBLE.search(text):
        remedy = "save the file that sets it with LF instead of CRLF line endings" if match[0] == "\r" else "remove it"
        raise invalid(
            f"invalid environment variable {name}: it contains {match[0]!a} (U+{ord(match[0]):04X}): {remedy}"
        )
    return text or None


def integer(text: str) -> int:
    """Parse a decimal number, such as `010`, `1,000` or `1_000`."""
    text = text.strip()
    if _INTEGER.fullmatch(text):
        if abs(value := int(text.replace(",", ""))) > _MAX_INTEGER:
            raise ValueError("the number is too large")
        return value
    if "," in text:
        raise ValueError("a comma can only separate groups of three digits, as in 1,000")
    raise ValueError("must be a whole, decimal number")


def duration(text: str) -> Fraction:
    """Parse a sum of numbers with units, such as `1h30m` or `7 days`, or `0`, and return the seconds."""
    rest = _unsigned(text)
    if "," in rest:
        raise ValueError("a comma in a duration is ambiguous: use a decimal point, and no thousands separator")
    total = Fraction(0)
    if rest == "0":
        return total
    while True:
        term = _DURATION_TERM.match(rest)
        if term and (term[2] == "M" or term[2].lower() in _CALENDAR_UNITS):
            raise ValueError("months and years have no fixed length: use days, or a lowercase m for minutes")
        if not term or term[2].lower() not in _SECONDS_OF_UNIT:
            raise ValueError("must be a duration with a unit (ms, s, m, h, d or w), such as 30s, 1h30m or 7d")
        total += Fraction(term[1]) * _SECONDS_OF_UNIT[term[2].lower()]
        if not (rest := rest[term.end() :]):
            break
    if total * 10**9 > _MAX_INTEGER:
        raise ValueError("the duration is too long")
    return total


def seconds(text: str) -> float:
    """Parse a duration, or a number of seconds."""
    return float(duration(f"{text}s" if re.fullmatch(_NUMBER, _unsigned(text)) else text))


def size(text: str, default_unit: str = "") -> int:
    """Parse a size such as `256MiB` or `1.5 Gi`, and round it down to bytes."""
    parts = re.fullmatch(r"([0-9.][0-9.,_]*)\s*([a-z]*)", _unsigned(text).lower())
    unit = (parts[2] or default_unit.lower()) if parts else "?"
    if re.fullmatch(f"[{_SIZE_PREFIXES}]b?", unit):
        raise ValueError(f"the unit is ambiguous: use {unit[0].upper()}iB, or a number of bytes")
    if not parts or not re.fullmatch(f"|b|bytes?|[{_SIZE_PREFIXES}]ib?", unit):
        raise ValueError("must be a size with the unit B, KiB, MiB, GiB or TiB, such as 256MiB")
    if "i" not in unit:
        return integer(parts[1])
    number = Fraction(parts[1]) if re.fullmatch(_NUMBER, parts[1]) else integer(parts[1])
    if (value := int(number * (1024 << 10 * _SIZE_PREFIXES.index(unit[0])))) > _MAX_INTEGER:
        raise ValueError("the size is too large")
    return value


def rate(text: str) -> str:
    """Parse a rate limit such as `10/s` or `1,000/day,burst=30`, and return the form that every mesh reads."""
    text = text.strip()
    if text.lower() == "none":
        return "none"
    parts = re.fullmatch(r"([^/]*)/\s*(.+?)(?:,\s*burst\s*=(.*))?", text, re.IGNORECASE)
    if not parts:
        raise ValueError('must be a count and a period, such as 10/s or 1000/24h,burst=30, or "none"')
    count = _bounded(parts[1], 1, 1_000_000, "the count must be a whole number from 1 to 1000000")
    period = duration(f"1{parts[2]}" if parts[2][0].isalpha() else parts[2])
    if not period.is_integer() or not 1 <= period <= 86_400:
        raise ValueError("the period must be a whole number of seconds from 1s to 24h")
    burst = ""
    if parts[3] is not None:
        burst = f",burst={_bounded(parts[3], 2, count // 2, 'the burst must be from 2 to half the count')}"
    unit = next(unit for unit in "hms" if period % _SECONDS_OF_UNIT[unit] == 0)
    # The mesh compares the text, so a form that it reads must not change.
    return text if _WIRE_RATE.fullmatch(text) else f"{count}/{period // _SECONDS_OF_UNIT[unit]}{unit}{burst}"


def boolean(text: str) -> bool:
    """Parse `true`, `yes`, `on`, `t` or `1`, or their opposites."""
    if (word := text.strip().lower()) not in _TRUE + _FALSE:
        raise ValueError("must be true or false")
    return word in _TRUE


def choice(*choices: str) -> Callable[[str], str]:
    """Return a parser of some lowercase words, which ignores their case."""

    def parser(text: str) -> str:
        if (word := text.strip().lower()) not in choices:
            raise ValueError(f"must be one of {', '.join(choices)}")
        return word

    return parser


def _unsigned(text: str) -> str:
    if (text := text.strip()).startswith("-"):
        raise ValueError("must not be negative")
    return text.removeprefix("+")


def _bounded(text: str, minimum: int, maximum: int, rule: str) -> int:
    try:
        if minimum <= (value := integer(text)) <= maximum:
            return value
    except ValueError:
        pass
    raise ValueError(rule)
