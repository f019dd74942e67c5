"""The encoding of the arguments and results of an application's handlers."""

from __future__ import annotations

import base64
import inspect
import json
import typing
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from typing_extensions import NotRequired, TypedDict

from waybill._wire._errors import invalid

if TYPE_CHECKING:
    from pydantic import ConfigDict, TypeAdapter

_CONFIG: ConfigDict = {"extra": "forbid", "ser_json_bytes": "base64", "val_json_bytes": "base64"}
_MAX_FAULTS = 5


class Codec(Protocol):
    """Converts arguments and results to and from bytes in any format.

    The mesh stores a job as JSON, so arguments that are not encoded as a JSON object travel as a base64 string. The
    queue options `group_field` and `priority_field` then do not work: pass `group` and `priority` to `using` instead.

    `annotation` is the handler's return annotation, or a `TypedDict` of its parameters. Both methods raise any
    exception if the value does not fit.
    """

    def encode(self, value: Any, annotation: Any) -> bytes: ...

    def decode(self, data: bytes, annotation: Any) -> Any: ...


class JSONCodec:
    """The default codec. It supports the types of Pydantic, such as dataclasses, models, `datetime` and `UUID`.

    Decoding is strict: it refuses unknown arguments, and does not convert `"1"` to a number. `bytes` are base64.
    """

    def __init__(self) -> None:
        self._adapters: dict[int, tuple[object, TypeAdapter[Any]]] = {}  # by identity; not all annotations have a hash

    def encode(self, value: Any, annotation: Any) -> bytes:
        return self._adapter(annotation).dump_json(value, by_alias=True, round_trip=True, warnings=False)

    def decode(self, data: bytes, annotation: Any) -> Any:
        try:
            return self._adapter(annotation).validate_json(data, strict=True)
        except ValueError as error:
            from pydantic import ValidationError

            if not isinstance(error, ValidationError):
                raise
            # Pydantic's own text quotes the payload, which must not appear in logs.
            faults = [": ".join(filter(None, (".".join(map(str, e["loc"])), e["msg"]))) for e in error.errors()]
            raise ValueError("; ".join(faults[:_MAX_FAULTS])) from None

    def _adapter(self, annotation: Any) -> TypeAdapter[Any]:
        if id(annotation) not in self._adapters:
            from pydantic import PydanticUserError, TypeAdapter  # slow to import, and only applications need it

            try:
                adapter: TypeAdapter[Any] = TypeAdapter(annotation, config=_CONFIG)
            except PydanticUserError:  # the type has its own configuration
                adapter = TypeAdapter(annotation)
            self._adapters[id(annotation)] = annotation, adapter
        return self._adapters[id(annotation)][1]


def to_job_payload(data: bytes) -> bytes:
    """Return a codec's output unchanged if it is a JSON object, and otherwise as a JSON string in base64."""
    try:
        if isinstance(json.loads(data.decode(), parse_int=str, parse_constant=int), dict):  # int refuses NaN
            return data
    except (ValueError, RecursionError):
        pass
    return b'"%b"' % base64.b64encode(data)


def from_job_payload(data: bytes) -> bytes:
    """Reverse `to_job_payload`. Raises ValueError for a string that is not base64."""
    return base64.b64decode(json.loads(data), validate=True) if data.startswith(b'"') else data


def named_signature(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function. Raises INVALID_ARGS unless each argument can be passed by name."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise invalid(f"the handler {function!r:.80} is a generator, whose body would never run: remove its yield")
    signature = inspect.signature(function)
    for p in signature.parameters.values():
        if p.kind not in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY):
            raise invalid(f"the parameter {p} of {function!r:.80} cannot be sent: use only named parameters")
    return signature


def annotations_of(function: Callable[..., object], signature: inspect.Signature) -> tuple[Any, Any]:
    """Return a `TypedDict` of a function's parameters, and its return annotation."""
    hints = typing.get_type_hints(function, include_extras=True)
    fields = {
        name: hints.get(name, Any) if p.default is p.empty else NotRequired[hints.get(name, Any)]
        for name, p in signature.parameters.items()
    }
    arguments = TypedDict("Arguments", fields)  # type: ignore[misc]
    arguments.__pydantic_config__ = _CONFIG  # type: ignore[attr-defined]
    return arguments, hints.get("return", Any)
