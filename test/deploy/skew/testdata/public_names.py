"""Print the SDK's exports with their members, parameters and literal values, one per line."""

import inspect
import re
import typing

import waybill


def members(cls):
    for base in cls.__mro__:
        if base.__module__.startswith("waybill"):
            yield from vars(base)
            yield from getattr(base, "__members__", ())
            yield from inspect.get_annotations(base)
            yield from re.findall(r"self\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(base))


def describe(name, value):
    print(name)
    if inspect.isfunction(value):
        for p in inspect.signature(value).parameters.values():
            if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY) and p.name != "self":
                print(f"{name}({p.name})")
    elif typing.get_origin(value) is typing.Literal:
        for literal in typing.get_args(value):
            print(f"{name}={literal}")


for name in waybill.__all__:
    value = getattr(waybill, name)
    describe(name, value)
    if inspect.isclass(value):
        for member in members(value):
            if not member.startswith("_"):
                describe(f"{name}.{member}", getattr(value, member, None))
