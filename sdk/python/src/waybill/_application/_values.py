"""Compares a value with its decoded copy, and names the field in which they differ. No error quotes a value."""

import contextlib
import dataclasses
import pickle
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import datetime, time
from typing import Any

SCALARS = frozenset((str, int, float, bool, bytes, type(None)))
_MAX_STEP_LENGTH = 64


class FieldError(ValueError):
    """A part of a value that cannot be sent or received exactly."""

    def __init__(self, reason: str, path: Iterable[object] = ()) -> None:
        super().__init__(reason)
        self.reason = reason
        self.path = list(path)

    def __str__(self) -> str:
        path = ".".join(str(step)[:_MAX_STEP_LENGTH] for step in self.path).encode(errors="replace").decode()
        return f"{path}: {self.reason}" if path else self.reason


def parts_of(value: Any) -> Mapping[Any, Any] | None:
    """Return the items of a container or the fields of an object, or None if the value has no parts."""
    kind = type(value)
    if isinstance(value, (list, tuple, deque)):
        return dict(enumerate(value))
    if isinstance(value, Mapping):
        return value
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(kind)}
    if hasattr(kind, "model_fields") and hasattr(kind, "model_extra"):  # a Pydantic model
        names = (*kind.model_fields, *kind.__private_attributes__)
        return {name: getattr(value, name, None) for name in names} | (value.model_extra or {})
    return None


def is_flat(value: Any) -> bool:
    """Report whether a value is a scalar, or a built-in container of scalars."""
    kind = type(value)
    if kind in (dict, list, tuple, set):
        return SCALARS.issuperset(map(type, value.values() if kind is dict else value))
    return kind in SCALARS


def check_equal(sent: Any, received: Any) -> None:
    """Raise `FieldError` unless two values are equal, including the fields that their own `==` ignores."""
    if sent is received or _is_flat_and_equal(sent, received):
        return
    if isinstance(sent, (set, frozenset)) and sent == received:
        twins = {member: member for member in received}
        sent, received = list(sent), [twins[member] for member in sent]
    if (parts := parts_of(sent)) is None:
        if not _is_same_leaf(sent, received):
            raise _changed(sent, received)
        return
    # Subclasses such as Counter are equal to their built-in container. That of a model is not equal to its base.
    if _container_of(sent) is not _container_of(received) and sent != received:
        raise _changed(sent, received)
    _check_parts(parts, parts_of(received) or {})


def _check_parts(sent: Mapping[Any, Any], received: Mapping[Any, Any]) -> None:
    for key, part in sent.items():
        if key not in received:
            raise FieldError(f"the {type(key).__name__} key would be lost or changed: annotate it exactly", [key])
        try:
            check_equal(part, received[key])
        except FieldError as error:
            error.path.insert(0, key)
            raise
    if len(received) != len(sent):
        raise FieldError("decoding would add it", [next(key for key in received if key not in sent)])


def _is_flat_and_equal(sent: Any, received: Any) -> bool:
    """Report whether a value consists only of scalars, and is equal to another. This is the fast path."""
    if is_flat(sent):
        return bool(sent == received)
    kind = type(sent)
    is_record = hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_extra")
    if is_record and kind is type(received) and (fields := getattr(sent, "__dict__", None)):
        return _is_flat_and_equal(fields, vars(received)) and sent == received
    return False


def _container_of(value: object) -> type:
    for kind in (list, tuple, Mapping):
        if isinstance(value, kind):
            return kind
    return type(value)


def _is_same_leaf(sent: Any, received: Any) -> bool:
    if isinstance(sent, (datetime, time)) and isinstance(received, (datetime, time)):
        # `==` ignores the offset, and is always false between zones in the hour that daylight saving time repeats.
        return (sent.replace(tzinfo=None), sent.utcoffset()) == (received.replace(tzinfo=None), received.utcoffset())
    with contextlib.suppress(Exception):  # the comparison of two arrays has no truth value
        if sent == received:
            return True
    if type(sent) is not type(received):
        return False
    kind: Any = type(sent)
    if kind.__eq__ is object.__eq__ and getattr(sent, "__dict__", None):
        _check_parts(vars(sent), vars(received))
        return True
    with contextlib.suppress(Exception):  # a custom codec can carry arrays, NaN and other values without an equality
        return pickle.dumps(sent) == pickle.dumps(received)
    return False


def _changed(sent: object, received: object) -> FieldError:
    kind = type(sent).__name__
    if hasattr(sent, "get_secret_value"):
        return FieldError("a secret is not sent, because the mesh stores payloads: send its name instead")
    if type(sent) is type(received):
        return FieldError(f"the {kind} would arrive changed: check its precision, validators and excluded fields")
    return FieldError(f"the {kind} would arrive as {type(received).__name__}: convert it, or annotate its exact type")
