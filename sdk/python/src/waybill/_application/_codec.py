"""The encoding of the arguments and results of an application's handlers."""

import base64
import codecs
import copy
import inspect
import json
import types
import typing
from annotationlib import Format
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NotRequired, Protocol, Self, TypedDict

from waybill._application._blobs import refuse_reference
from waybill._application._values import check_equal
from waybill._wire._errors import Reject, invalid

if TYPE_CHECKING:
    from waybill._application._pydantic import Converter


class Codec(Protocol):
    """Converts arguments and results to and from bytes in any format.

    The mesh stores a job as JSON, so arguments that are not encoded as a JSON object travel as a base64 string. The
    queue options `group_field` and `priority_field` then do not work: pass `group` and `priority` to `using` instead.

    `annotation` is the handler's return annotation, or a `TypedDict` of its parameters. Both methods raise any
    exception if the value does not fit. A worker then hands the message back and logs the exception's text, unless it
    is `Reject`, which dead-letters the message. The sender decodes its own output, and refuses a changed value.
    """

    def encode(self, value: Any, annotation: Any) -> bytes:
        """Return the bytes of a value."""

    def decode(self, data: bytes, annotation: Any) -> Any:
        """Return the value whose bytes `encode` has returned."""


class JSONCodec:
    """The default codec. It supports the types of Pydantic, such as dataclasses, models, `datetime` and `UUID`.

    `bytes` are standard base64, and a `datetime` is RFC 3339: it keeps its UTC offset, but not the name of its zone.
    Decoding refuses NaN, `"1"` for a number, digits that the type would lose, and unknown fields at any depth, except
    in a model with `extra="allow"` and in the result that a handle reads. It truncates times to microseconds. A value
    without an annotation must consist of JSON's own types. The application's validators run in the receiver too, and
    can normalize what a sender without them has sent.

    A model's unset field stays unset, because it is not sent. The exceptions are a `Literal` with one value, and a
    value that the receiver's default would not reproduce, such as one from a `default_factory`.
    """

    _ignores_unknown = False

    def __init__(self) -> None:
        self._converters: dict[int, tuple[object, Converter]] = {}  # by identity; not all annotations have a hash

    def encode(self, value: Any, annotation: Any) -> bytes:
        """Return the JSON form of a value. Raises ValueError with the path of a field that has none."""
        return self._converter(annotation).encode(value)

    def decode(self, data: bytes, annotation: Any) -> Any:
        """Return the value in a JSON text. Raises ValueError with the paths of the fields that do not fit."""
        return self._converter(annotation).decode(data.removeprefix(codecs.BOM_UTF8))

    def _for_handles(self) -> Self:
        """Return a copy that ignores unknown fields. Unlike a worker, a caller cannot hand a value back."""
        other = copy.copy(self)
        other._converters, other._ignores_unknown = {}, True
        return other

    def _converter(self, annotation: Any) -> Converter:
        if id(annotation) not in self._converters:
            from waybill._application._pydantic import Converter  # slow to import, and only applications need it

            self._converters[id(annotation)] = annotation, Converter(annotation, self._ignores_unknown)
        return self._converters[id(annotation)][1]


def encode_exactly(codec: Codec, value: Any, annotation: Any) -> bytes:
    """Encode a value. Raises the codec's error, or ValueError with a field's path, unless it would arrive equal."""
    if type(codec) is JSONCodec and (data := codec._converter(annotation).encode_if_equal(value)):
        return refuse_reference(data)
    data = refuse_reference(codec.encode(value, annotation))
    check_equal(value, codec.decode(data, annotation))
    return data


def decode_json_arguments(codec: Codec, data: bytes, annotation: Any) -> Any:
    """Decode arguments with the default codec. Raises `Reject` if no version of the handler could decode them."""
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        return codec.decode(data, annotation)
    except Exception:
        if data.strip() in (b"", b"null"):  # a schedule or a final stage can have no data
            return codec.decode(b"{}", annotation)
        if (arguments := _parse_object(data)) is None:
            raise Reject("the payload is not a JSON object") from None
        codec.encode(arguments, Any)  # unlike the parser, it names the field of a string with invalid Unicode
        raise


def _parse_object(data: bytes) -> dict[str, Any] | None:
    """Return a JSON object with its integers as strings, or None if the data is anything else."""
    try:
        value = json.loads(data.decode(), parse_int=str, parse_constant=int)  # int refuses NaN
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, dict) else None


def to_job_payload(data: bytes) -> bytes:
    """Return a codec's output unchanged if it is a JSON object, and otherwise as a JSON string in base64."""
    return b'"%b"' % base64.b64encode(data) if _parse_object(data) is None else data


def from_job_payload(data: bytes) -> bytes:
    """Reverse `to_job_payload`. Raises ValueError for a string that is not base64."""
    return base64.b64decode(json.loads(data), validate=True) if data.startswith(b'"') else data


def named_signature(function: Callable[..., object], signature: inspect.Signature) -> inspect.Signature:
    """Return the `signature` of a function. Raises INVALID_ARGS unless each argument can be passed by name."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise invalid(f"the handler {function!r:.80} is a generator, whose body would never run: remove its yield")
    for p in signature.parameters.values():
        if p.kind not in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY):
            raise invalid(f"the parameter {p} of {function!r:.80} cannot be sent: use only named parameters")
    return signature


def hints_of(function: Callable[..., object], signature: inspect.Signature) -> dict[str, Any]:
    """Return the resolved annotations of a function's parameters, and that of its result as `return`."""
    # Evaluate the annotations again, because they can use names that were undefined when the signature was read.
    current = inspect.signature(function, annotation_format=Format.FORWARDREF)
    # The parameter of a set-up hook is not in the signature. Its type may be imported only under TYPE_CHECKING.
    declared = {name: current.parameters[name].annotation for name in signature.parameters}
    declared["return"] = current.return_annotation
    sent = types.SimpleNamespace(
        __annotations__={name: hint for name, hint in declared.items() if hint is not signature.empty},
        __type_params__=getattr(function, "__type_params__", ()),
        __wrapped__=function,  # provides the global names
    )
    return typing.get_type_hints(sent, include_extras=True)


def arguments_type(signature: inspect.Signature, hints: dict[str, Any]) -> Any:
    """Return a `TypedDict` of a function's parameters."""
    fields = {
        name: hints.get(name, Any) if p.default is p.empty else NotRequired[hints.get(name, Any)]
        for name, p in signature.parameters.items()
    }
    return TypedDict("Arguments", fields)  # type: ignore[operator]
