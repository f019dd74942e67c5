"""What the annotations of a handler declare."""

import inspect
import typing
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

from waybill._application import _codec
from waybill._application._results import Results
from waybill._wire._errors import invalid
from waybill._wire._run_end import RunEnd


class Types(NamedTuple):
    """The resolved annotations of a handler."""

    sent: inspect.Signature
    """The parameters that a sender passes."""
    arguments: Any
    """A `TypedDict` of those parameters."""
    result: Any
    results_parameter: str = ""
    """The name of the parameter with the annotation `Results[T]`, if there is one."""
    member_result: Any = Any
    """That `T`."""
    end_parameter: str = ""
    """The name of a job's only parameter, if its annotation is `RunEnd`. Its value is the whole payload."""
    bound_end: tuple[str, inspect.Signature, Any] | None = None
    """For a job with a `RunEnd` among several parameters: its name, the other parameters and their `TypedDict`."""


def resolve(function: Callable[..., object], signature: inspect.Signature, *, is_stage: bool) -> Types:
    """Resolve a handler's annotations. Raises INVALID_ARGS if it cannot receive the `Results` that it declares."""
    hints = _codec.hints_of(function, signature)
    names = [name for name in signature.parameters if _mentions_results(hints.get(name))]
    sent = signature.replace(parameters=[p for name, p in signature.parameters.items() if name not in names])
    types = Types(sent, _codec.arguments_type(sent, hints), hints.get("return", Any))
    if not is_stage and [hints.get(name) for name in signature.parameters] == [RunEnd]:
        return types._replace(end_parameter=next(iter(signature.parameters)))
    if not names:
        ends = [name for name in signature.parameters if hints.get(name) is RunEnd]
        if is_stage or len(ends) != 1:
            return types
        bound = signature.replace(parameters=[p for name, p in signature.parameters.items() if name not in ends])
        return types._replace(bound_end=(ends[0], bound, _codec.arguments_type(bound, hints)))
    if typing.get_origin(hint := hints[names[0]]) is Annotated:
        hint = typing.get_args(hint)[0]
    if not is_stage or len(names) > 1 or not _is_results(hint):
        raise invalid(
            f"invalid parameter {names[-1]} of {function!r:.80}: only a stage can take Results, in one parameter "
            "whose annotation is exactly Results[T]"
        )
    return types._replace(results_parameter=names[0], member_result=next(iter(typing.get_args(hint)), Any))


def _is_results(hint: object) -> bool:
    return (typing.get_origin(hint) or hint) is Results


def _mentions_results(hint: object) -> bool:
    return _is_results(hint) or any(map(_mentions_results, typing.get_args(hint)))
