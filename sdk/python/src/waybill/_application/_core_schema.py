"""Makes Pydantic's JSON exact. This is the only module that relies on its internals, and `_pydantic` tests it first.

A nested model has its own configuration, which by default drops unknown fields and writes bytes as text. This module
therefore compiles a modified copy of the whole core schema. The application's classes stay unchanged.

Containers are validated in lax mode, because strict mode refuses JSON once a "before" validator has converted it to
Python objects. Each scalar is strict instead.
"""

import base64
import math
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, NamedTuple

import pydantic
from pydantic_core import (
    PydanticCustomError,
    PydanticOmit,
    PydanticUseDefault,
    SchemaSerializer,
    SchemaValidator,
    core_schema,
)

from waybill._application._traits import Traits
from waybill._wire._errors import Reject

_CONFIG: core_schema.CoreConfig = {
    "strict": False,
    "ser_json_bytes": "utf8",  # only for the output of serializers such as that of Base64Bytes
    "val_json_bytes": "utf8",
    "ser_json_temporal": "iso8601",
    "ser_json_inf_nan": "constants",  # decoding then refuses them with their path
    "validate_by_alias": True,
    "validate_by_name": True,
}

_DATE = r"\d{4}-\d\d-\d\d"
_FRACTION = r"(?:\.\d{1,6}(?P<excess>\d+)?)?"
_TIME = rf"\d\d:\d\d:\d\d{_FRACTION}(?:Z|[+-]\d\d:\d\d)?"
_BEYOND_MICROSECONDS = re.compile(r"(?<=\.\d{6})\d+")
_TEXT_FORMS = {
    "date": (_DATE, "an RFC 3339 date"),
    "time": (_TIME, "an RFC 3339 time"),
    "datetime": (f"{_DATE}T{_TIME}", "an RFC 3339 timestamp"),
    "timedelta": (rf"[+-]?P[\dYMWDTH]*{_FRACTION}S?", "an ISO 8601 duration"),
}

# Reduces a JSON text to what identifies its numbers: 0 for a digit, e for an exponent, and a space for a delimiter.
_OUTLINE = bytes(
    ord("0" if c in "0123456789" else "e" if c in "eE" else " " if c in "[]{},: \t\r\n" else "x")
    for c in map(chr, range(256))
)
_LARGE_EXPONENT = re.compile(rb"e000+ ")
_INEXACT_DIGITS = 16  # from which a float may not represent an integer
_INFINITE_DIGITS = 200  # with fewer, a number needs an exponent of three digits to exceed the largest float


class _Rules(NamedTuple):
    unknown: str
    checks_numbers: bool = True


def validator(adapter: pydantic.TypeAdapter[Any], unknown: str) -> Callable[[bytes], Any]:
    """Return the exact form of `adapter.validate_json`. `unknown` is `forbid` or `ignore`, for unknown fields.

    Checking each float and each value without an annotation takes longer than parsing it. Those checks therefore run
    only for a text with a number that could fail them.
    """

    def build(rules: _Rules) -> Callable[[bytes], Any]:
        return SchemaValidator(_rewrite(adapter.core_schema, rules), _CONFIG, _use_prebuilt=False).validate_json

    checked, traits = build(_Rules(unknown)), Traits(adapter.core_schema)
    if not traits.reads_numbers_directly or not traits.kinds & {"float", "any"}:
        return checked
    unchecked = build(_Rules(unknown, checks_numbers=False))
    long_number = b" " + b"0" * (_INEXACT_DIGITS if "float" in traits.kinds else _INFINITE_DIGITS)

    def validate(data: bytes) -> Any:
        outline = b" %b " % data.translate(_OUTLINE, b"+-")
        if long_number in outline or _LARGE_EXPONENT.search(outline) or b"NaN" in data or b"Infinity" in data:
            return checked(data)
        return unchecked(data)

    return validate


def serializer(adapter: pydantic.TypeAdapter[Any]) -> Callable[..., bytes]:
    """Return the exact form of `adapter.dump_json`."""
    return SchemaSerializer(_rewrite(adapter.core_schema, _Rules("forbid")), _CONFIG, _use_prebuilt=False).to_json


def _rewrite(node: Any, rules: _Rules, is_key: bool = False) -> Any:
    """Return the exact form of a core schema, or of a list of them. `is_key` marks the keys of a dict."""
    if isinstance(node, (list, tuple)):
        return type(node)(_rewrite(item, rules, is_key) for item in node)
    if not isinstance(node, Mapping) or _has_own_bytes_form(node):
        return node
    schema = {key: value for key, value in node.items() if key not in ("ref", "strict")}
    for key, child in schema.items():
        if key in ("fields", "choices") and isinstance(child, dict):
            schema[key] = {name: _rewrite(item, rules, is_key) for name, item in child.items()}
        elif key.endswith("schema") or key in ("fields", "choices", "steps", "definitions", "serialization"):
            is_serializer_output = key == "return_schema" or (key == "serialization" and child["type"] == "any")
            schema[key] = child if is_serializer_output else _rewrite(child, rules, is_key or key == "keys_schema")
    if schema.get("type") == "call":  # Pydantic 2.13 would write a NamedTuple without the annotations of its fields
        items = [field["schema"] for field in schema["arguments_schema"].get("arguments_schema", ())]
        schema.setdefault("serialization", core_schema.tuple_schema(items))
    exact = _make_exact(schema, rules, is_key)
    return {**exact, "ref": node["ref"]} if "ref" in node else exact


def _has_own_bytes_form(node: Mapping[str, Any]) -> bool:
    """Report whether a schema converts between bytes and text itself, as that of Base64Bytes does."""
    return node.get("type") == "function-after" and "serialization" in node and node["schema"]["type"] == "bytes"


def _make_exact(schema: Any, rules: _Rules, is_key: bool) -> Any:
    """Modify or wrap one schema, whose children are already exact."""
    before = core_schema.no_info_before_validator_function
    match schema.get("type"):
        case "model" | "dataclass" | "typed-dict":
            return _make_class_exact(schema, rules)
        case "int" | "bool" | "str":
            return {**schema, "strict": not is_key}  # a JSON key is always a string
        case "float":
            schema = {**schema, "strict": not is_key, "allow_inf_nan": False}
            return before(_check_float, schema) if rules.checks_numbers else schema
        case "decimal":
            return before(_check_decimal, {**schema, "allow_inf_nan": False})
        case "bytes":
            serialization = core_schema.plain_serializer_function_ser_schema(_encode_bytes, when_used="json")
            return before(_decode_bytes, {"serialization": serialization, **schema})
        case "enum" if not is_key:
            return before(_enum_checker(schema["members"]), schema)
        case kind if kind in _TEXT_FORMS:
            return before(_text_checker(*_TEXT_FORMS[kind]), schema)
        case "set" | "frozenset" | "dict" if schema.get("keys_schema", {}).get("type") not in ("str", "any"):
            return core_schema.no_info_wrap_validator_function(_check_distinct, schema)
        case "generator":  # it would be validated lazily, inside the handler
            return {**schema, "type": "list"}
        case "any" if rules.checks_numbers and not is_key:
            return core_schema.no_info_after_validator_function(_check_finite, schema)
        case _ if isinstance(function := schema.get("function"), dict):
            return {**schema, "function": {**function, "function": _guarded(function["function"])}}
    return schema


def _make_class_exact(schema: Any, rules: _Rules) -> Any:
    config = schema.get("config", {})
    allows_extra = "allow" in (config.get("extra_fields_behavior"), schema.get("extra_behavior"))
    extra = "allow" if allows_extra and schema["type"] != "dataclass" else rules.unknown
    schema["config"] = {**config, **_CONFIG, "extra_fields_behavior": extra}
    schema.pop("extra_behavior", None)
    if schema.pop("custom_init", False):  # `__init__` would pass the JSON to the class's own validator
        schema = core_schema.no_info_after_validator_function(_guarded(_call_init), schema)
    if allows_extra and rules.checks_numbers:
        return core_schema.no_info_after_validator_function(_check_finite, schema)
    return schema


def _call_init(model: pydantic.BaseModel) -> pydantic.BaseModel:
    aliases = {name: field.alias for name, field in type(model).model_fields.items()}
    return type(model)(**{aliases.get(name) or name: getattr(model, name) for name in model.model_fields_set})


def _expected(form: str) -> PydanticCustomError:
    return PydanticCustomError("inexact", "Input should be {form}", {"form": form})


def _check_float(value: object) -> object:
    if type(value) is int:
        nearest = float(Decimal(value))
        # Go and JavaScript write a large float as its shortest digits followed by zeros.
        if value not in (nearest, Decimal(repr(nearest))):
            raise _expected("a number that a float represents exactly")
    return value


def _check_decimal(value: object) -> object:
    if type(value) is float:  # the parser may have rounded it
        raise _expected("a decimal number in a string")
    return value


def _encode_bytes(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _decode_bytes(value: object) -> object:
    try:
        # A bytearray is only a lax match, so a union never takes a `str` for `bytes`.
        return bytearray(base64.b64decode(value, validate=True)) if isinstance(value, str) else value
    except ValueError:
        raise _expected("standard base64 with padding") from None


def _enum_checker(members: list[Any]) -> Callable[[object], object]:
    foreign_types = {str, bool} - {type(member.value) for member in members}

    def check_enum(value: object) -> object:
        if type(value) in foreign_types:
            raise _expected("a value of the enumeration")
        return value

    return check_enum


def _text_checker(pattern: str, form: str) -> Callable[[object], object]:
    matches = re.compile(pattern, re.ASCII | re.IGNORECASE).fullmatch

    def check_text(value: object) -> object:
        if isinstance(value, str) and (parts := matches(value)):
            # Pydantic would round a duration.
            return _BEYOND_MICROSECONDS.sub("", value) if parts.lastgroup else value
        if isinstance(value, (str, int, float)):
            raise _expected(form)
        return value

    return check_text


def _check_distinct(value: Any, validate: Callable[[Any], Any]) -> Any:
    if len(result := validate(value)) != len(value):
        raise _expected("free of duplicates")
    return result


def _check_finite(value: object, path: tuple[object, ...] = ()) -> object:
    """Check the parts of a value that have no annotation."""
    if isinstance(value, (list, dict)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            if type(item) not in (str, int):
                _check_finite(item, (*path, key))
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise PydanticCustomError("inexact", "Input should be a finite number", {"subpath": path})
    elif extra := getattr(value, "model_extra", None):
        _check_finite(extra, path)
    return value


def _guarded(function: Callable[..., object]) -> Callable[..., object]:
    """Make any exception of an application's validator a validation error, which has a path."""

    def validate(*arguments: object) -> object:
        try:
            return function(*arguments)
        except ValueError, PydanticOmit, PydanticUseDefault, Reject:
            raise
        except Exception as error:
            raise ValueError from error

    return validate
