"""The payload of a task.

Like that of any job, it is an object of named arguments, so the mesh can read a `group_field` and a schedule can
enqueue the task. The optional member `*` holds the details that restore Django's `args` and `kwargs`.
"""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import contextlib
import dataclasses
import functools
import inspect
import itertools
import json
from annotationlib import Format
from collections.abc import Callable
from typing import Any

from django.tasks.base import Task
from django.utils.json import normalize_json

_DETAILS = "*"
_UNCHANGED_TYPES = frozenset((str, int, float, bool, type(None)))  # by `normalize_json` and by JSON


@dataclasses.dataclass
class Arguments:
    """The arguments, queue and priority of one enqueued task."""

    args: list[Any]
    kwargs: dict[str, Any]
    names: list[str] = dataclasses.field(default_factory=list)
    """The names that the producer's version of the task has for the first `args`."""
    defaults: dict[str, Any] = dataclasses.field(default_factory=dict)
    """Default values that only the mesh reads."""
    queue: str | None = None
    priority: int | None = None
    payload: bytes = b"{}"
    """The JSON that a worker has received."""

    def named(self) -> dict[str, Any]:
        """Return the values that have a name."""
        return self.defaults | dict(zip(self.names, self.args, strict=False)) | self.kwargs

    def normalize(self) -> None:
        """Convert the values as Django does, such as a tuple to a list. Raises TypeError with the argument's name."""
        names = itertools.chain(self.names, itertools.repeat("args"))
        self.args = [_normalize(name, value) for name, value in zip(names, self.args, strict=False)]
        self.kwargs = {name: _normalize(name, value) for name, value in self.kwargs.items()}
        self.defaults = {name: _normalize(name, value) for name, value in self.defaults.items()}

    def to_payload(self) -> dict[str, Any]:
        if _DETAILS in self.kwargs:
            raise TypeError(f"the keyword {_DETAILS!r} is reserved")
        details = {
            "positional": self.names,
            "unnamed": self.args[len(self.names) :],
            "defaults": list(self.defaults),
            "queue": self.queue,
            "priority": self.priority,
        }
        return self.named() | {_DETAILS: {key: value for key, value in details.items() if value not in ([], None)}}

    @classmethod
    def from_payload(cls, payload: dict[str, Any]) -> Arguments:
        kwargs = dict(payload)
        details = kwargs.pop(_DETAILS, {})
        names = details.get("positional", [])
        args = [kwargs.pop(name) for name in names] + details.get("unnamed", [])
        defaults = {name: kwargs.pop(name) for name in details.get("defaults", [])}
        return cls(args, kwargs, names, defaults, details.get("queue"), details.get("priority"))


class Signature:
    """The parameters of a task, without its `context`. Methods raise TypeError for arguments that do not fit."""

    def __init__(self, task: Task[..., Any]) -> None:
        function = inspect.unwrap(task.func, stop=_has_own_parameters)
        parameters = _own_parameters(function)
        if task.takes_context and parameters[0].kind is not inspect.Parameter.VAR_POSITIONAL:
            del parameters[0]
        self._signature = inspect.Signature(parameters)
        self._positional = [p.name for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
        self._is_decorated = function is not task.func
        self._check_shape = functools.lru_cache(maxsize=32)(self._bind_shape)

    def accepts(self, name: str) -> bool:
        """Report whether an argument can have this name."""
        return any(p.name == name or p.kind is p.VAR_KEYWORD for p in self._signature.parameters.values())

    def bind(self, args: list[Any], kwargs: dict[str, Any], group_field: str | None) -> Arguments:
        """Name and normalize a producer's arguments, including the default value of the parameter `group_field`."""
        arguments = Arguments(args, kwargs)
        is_complete = self._check(arguments)
        if is_complete:
            arguments.names = list(itertools.takewhile(lambda name: name not in kwargs, self._positional[: len(args)]))
        parameter = self._signature.parameters.get(group_field or "")
        if parameter and parameter.name not in arguments.named():
            if not is_complete:
                raise TypeError(f"{group_field}: pass the group by keyword, because a decorator adds arguments")
            arguments.defaults[parameter.name] = parameter.default
        arguments.normalize()
        if group_field and isinstance(arguments.named().get(group_field), bool | list | dict):
            raise TypeError(f"{group_field}: a group must be a string or a number")
        return arguments

    def match(self, arguments: Arguments) -> Arguments:
        """Return the arguments for this version of the task, whose parameters may have another order."""
        if arguments.names != self._positional[: len(arguments.names)]:
            if len(arguments.args) > len(arguments.names):
                raise TypeError(f"the first parameters are not {', '.join(arguments.names)}")
            kwargs = dict(zip(arguments.names, arguments.args, strict=True)) | arguments.kwargs
            arguments = dataclasses.replace(arguments, args=[], names=[], kwargs=kwargs)
        self._check(arguments)
        return arguments

    def _check(self, arguments: Arguments) -> bool:
        """Report whether the arguments are complete. Otherwise, the task has a decorator that may add the rest."""
        return self._check_shape(len(arguments.args), tuple(arguments.kwargs), bool(arguments.names))

    def _bind_shape(self, count: int, keywords: tuple[str, ...], has_names: bool) -> bool:
        args, kwargs = [None] * count, dict.fromkeys(keywords)
        self._signature.bind_partial(*args, **kwargs)
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError:
            if has_names or not self._is_decorated:  # names show that the producer's decorator has added none
                raise
            return False
        return True


def json_forms(value: object) -> tuple[Any, Any]:
    """Return what `normalize_json` makes of a value, and a copy as JSON restores it. Raises TypeError or ValueError.

    The copy has an enumeration's member as its value, and each key as a string.
    """
    if type(value) in _UNCHANGED_TYPES:
        return value, value
    with contextlib.suppress(TypeError, ValueError):
        if (plain := json.loads(json.dumps(value))) == value:  # `normalize_json` is several times slower
            return value, plain
    normalized = normalize_json(value)
    return normalized, json.loads(json.dumps(normalized))


def _normalize(name: str, value: object) -> Any:
    try:
        normalized, plain = json_forms(value)
    except (TypeError, ValueError) as error:
        raise TypeError(f"{name}: {error}") from error
    return plain if plain == normalized else normalized  # the codec refuses a value that would change


def _has_own_parameters(wrapper: Callable[..., object]) -> bool:
    """Report whether a decorator's function takes more than `*args` and `**kwargs`."""
    kinds = [p.kind for p in _own_parameters(wrapper)]
    return kinds != [inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD]


def _own_parameters(function: Callable[..., object]) -> list[inspect.Parameter]:
    """Return a function's parameters, not those of one that it wraps. Their annotations may use undefined names."""
    signature = inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)
    return list(signature.parameters.values())
