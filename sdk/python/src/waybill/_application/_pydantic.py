"""JSON for Pydantic's types, through its public API.

`_core_schema` makes that JSON exact, if it passes a test with the installed version. Otherwise this module uses
Pydantic's strict mode, and refuses `bytes`, which Pydantic would not exchange as base64.
"""

import contextlib
import dataclasses
import functools
import json
import typing
from collections.abc import Callable, Collection, Mapping
from datetime import date
from typing import Any, Literal, NamedTuple

import pydantic
from pydantic.fields import FieldInfo

from waybill._application._exact_types import compile_check
from waybill._application._traits import Traits
from waybill._application._values import SCALARS, FieldError, check_equal, is_flat, parts_of
from waybill._wire._concurrency import log

_MAX_FAULTS = 5
_MAX_PATH_STEPS = 16
_MAX_DECODED_BYTES = 2 << 10  # of a value whose copy costs less than a check of its types
_EMPTY_FACTORIES = list, dict, set, frozenset, tuple, str

# The errors whose own text can quote the payload, or does not name the cause.
_REASONS = {
    "value_error": "Input fails a validator",
    "union_tag_invalid": "Input has an unknown tag",
    "uuid_parsing": "Input should be a valid UUID",
    "extra_forbidden": "Unknown field",
    "unexpected_keyword_argument": "Unknown field",
}


class Converter:
    """Encodes and decodes the values of one annotation. Its errors are ValueErrors that name the field."""

    def __init__(self, annotation: Any, ignores_unknown: bool = False) -> None:
        adapter = pydantic.TypeAdapter(annotation)
        adapter.rebuild()  # a model can defer its schema
        # Ignoring unknown fields at once would select the wrong member of a union.
        modes = ["forbid", "ignore"] if ignores_unknown else ["forbid"]
        validators, dump = (_compile_exact if _supports_exact() else _compile_public)(adapter, modes)
        self._validators = validators
        self._dump = functools.partial(dump, by_alias=True, round_trip=True, warnings=False)
        self._traits = Traits(adapter.core_schema) if _supports_exact() else None
        self._has_exact_types = compile_check(adapter.core_schema)
        fields = (
            [field for model in self._traits.models for field in model.model_fields.values()] if self._traits else []
        )
        omissions = {_may_omit(field) for field in fields if not field.is_required()}
        self._omits_some_defaults, self._omits_all_defaults = True in omissions, omissions == {True}

    def encode_if_equal(self, value: Any) -> bytes | None:
        """Return the output of `encode` if its types or `==` prove that it arrives equal. See `check_equal`."""
        if not self._traits or not self._traits.has_exact_equality():
            return None
        with contextlib.suppress(Exception):
            if self._omits_some_defaults and not self._omits_all_defaults:
                data = self._dump(value, exclude=_unset_fields(value, only_none=False))
            else:
                data = self._dump(value, exclude_unset=self._omits_all_defaults)
            if (len(data) > _MAX_DECODED_BYTES and self._has_exact_types(value)) or value == self.decode(data):
                return data
        return None

    def encode(self, value: Any) -> bytes:
        try:
            data = self._dump(value)
        except ValueError as error:
            raise self._locate_unencodable(value) from error
        if not (unset := _unset_fields(value, only_none=False)):
            return data
        with contextlib.suppress(ValueError):
            check_equal(value, self.decode(data := self._dump(value, exclude=unset)))
            return data
        # A union can need a default to identify its member.
        return self._dump(value, exclude=_unset_fields(value, only_none=True))

    def decode(self, data: bytes) -> Any:
        for validate in self._validators:
            try:
                return validate(data)
            except pydantic.ValidationError as error:
                faults = error.errors()[:_MAX_FAULTS]
        raise ValueError("; ".join(map(_describe, faults)))

    def _locate_unencodable(self, root: Any) -> FieldError:
        """Return the error for a value that `encode` refuses. Pydantic reports no path, so this bisects the value."""
        path: list[object] = []
        value = root
        while len(path) < _MAX_PATH_STEPS and (parts := parts_of(value)) and self._can_encode(root, path, []):
            keys = list(parts)
            while middle := len(keys) // 2:
                keys = keys[middle:] if self._can_encode(root, path, keys[:middle]) else keys[:middle]
            path.append(keys[0])
            value = parts[keys[0]]
        remedy = "use valid Unicode" if isinstance(value, str) else "convert it, or annotate its exact type"
        return FieldError(f"the {type(value).__name__} has no JSON form: {remedy}", path)

    def _can_encode(self, root: Any, path: list[object], keys: list[object]) -> bool:
        include: Any = set(keys)
        for step in reversed(path):
            include = {step: include}
        try:
            self._dump(root, include=include)
        except ValueError, TypeError:
            return False
        return True


def _describe(error: Mapping[str, Any]) -> str:
    path = [step for step in error["loc"] if not str(step).endswith("]")]  # those describe the choices of a union
    path += error.get("ctx", {}).get("subpath", ())
    is_foreign = "url" not in error and error["type"] != "inexact"  # its text can be anything
    return str(FieldError(_REASONS.get("value_error" if is_foreign else error["type"], error["msg"]), path))


def _unset_fields(value: Any, *, only_none: bool) -> dict[Any, Any]:
    """Return the `exclude` argument for the unset fields of all models in a value, which the receiver would fill."""
    if is_flat(value):
        return {}
    if not (fields := _fields_of(value.__class__)):
        return _unset_in_parts(parts_of(value) or {}, only_none)
    if value.__pydantic_root_model__:
        return _unset_fields(value.root, only_none=only_none)
    parts = {name: getattr(value, name, None) for name in fields.names} | (value.model_extra or {})
    unset = _unset_in_parts(parts, only_none)
    for name in fields.omittable.keys() - value.model_fields_set:
        field, part = fields.omittable[name], parts[name]
        if (not part if field.default_factory else part == field.default) and (part is None or not only_none):
            unset[name] = True
    return unset


def _unset_in_parts(parts: Mapping[Any, Any], only_none: bool) -> dict[Any, Any]:
    return {
        key: inner
        for key, part in parts.items()
        if type(part) not in SCALARS and (inner := _unset_fields(part, only_none=only_none))
    }


class _Fields(NamedTuple):
    names: list[str]
    omittable: dict[str, FieldInfo]


@functools.lru_cache(maxsize=1024)
def _fields_of(cls: Any) -> _Fields | None:
    """Return the fields of a model, or None for any other class."""
    if not issubclass(cls, pydantic.BaseModel):
        return None
    fields = cls.model_fields
    return _Fields(list(fields), {name: field for name, field in fields.items() if _may_omit(field)})


def _may_omit(field: FieldInfo) -> bool:
    """Report whether every receiver can fill in a field's default."""
    if typing.get_origin(field.annotation) is Literal and len(typing.get_args(field.annotation)) == 1:
        return False  # a tag, which a receiver with other types needs
    return not field.default_factory or field.default_factory in _EMPTY_FACTORIES


_Compiled = tuple[list[Callable[[bytes], Any]], Callable[..., bytes]]


def _compile_exact(adapter: pydantic.TypeAdapter[Any], modes: Collection[str]) -> _Compiled:
    from waybill._application import _core_schema

    return [_core_schema.validator(adapter, mode) for mode in modes], _core_schema.serializer(adapter)


def _compile_public(adapter: pydantic.TypeAdapter[Any], modes: Collection[Any]) -> _Compiled:
    schema = json.dumps(adapter.json_schema(), default=str)
    if '"format": "binary"' in schema or '"format": "base64url"' in schema:
        raise ValueError(
            f"bytes are not supported with Pydantic {pydantic.VERSION}: use Base64Bytes, or upgrade waybill"
        )
    validate = functools.partial(adapter.validate_json, strict=True, by_alias=True, by_name=True)
    return [functools.partial(validate, extra=mode) for mode in modes], adapter.dump_json


@functools.cache
def _supports_exact() -> bool:
    """Report whether `_core_schema` has its effects on the types in a nested model."""
    model = pydantic.create_model("Model", data=(bytes, b""), n=(int, 0), at=(date, date.min))
    record = dataclasses.make_dataclass("Record", [("m", model)])
    try:
        (validate,), dump = _compile_exact(pydantic.TypeAdapter(record), ["forbid"])
        text = b'{"m":{"data":"+/8=","n":1,"at":"2030-01-02"}}'
        if (value := validate(text)).m.data != b"\xfb\xff" or dump(value) != text:
            raise ValueError("bytes are not base64")
        for text in b'{"m":{},"new":1}', b'{"m":{"new":1}}', b'{"m":{"n":"1"}}', b'{"m":{"at":0}}':
            with contextlib.suppress(pydantic.ValidationError):
                validate(text)
                raise AssertionError("an inexact value was accepted")
    except Exception as error:
        message = "this version of Pydantic needs a newer waybill; using its strict mode: version=%s error=%s"
        log.warning(message, pydantic.VERSION, error)
        return False
    return True
