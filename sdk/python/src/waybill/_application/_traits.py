"""Decides once per type which checks its values need. A schema that this module does not know needs all of them."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

import pydantic

_LEAVES = "any none bool int float decimal str bytes date time datetime timedelta uuid url enum literal"
_CONTAINERS = "list tuple set frozenset dict nullable union tagged-union default definitions definition-ref"
_RECORDS = "typed-dict typed-dict-field model model-fields model-field dataclass dataclass-args dataclass-field"
_VALIDATORS = frozenset(("function-before", "function-wrap", "function-after"))
_KNOWN = _VALIDATORS.union(f"{_LEAVES} {_CONTAINERS} {_RECORDS}".split())
# A validator could change these in a way that `==` ignores, such as the UTC offset. A reference may lead to them.
_LOOSELY_COMPARED = frozenset(("any", "time", "datetime", "definition-ref"))


class Traits:
    """The properties of a type, from its core schema."""

    def __init__(self, schema: Mapping[str, Any]) -> None:
        nodes = list(_nodes(schema))
        self.kinds = _kinds(schema)
        """The types of all nested schemas, such as `float`."""
        self.models: set[type[pydantic.BaseModel]] = {node["cls"] for node in nodes if node.get("type") == "model"}
        self.reads_numbers_directly = self.kinds <= _KNOWN - {"function-before", "function-wrap"}
        """Whether each decoded number is a number in the JSON text, and not the output of a conversion."""
        self._classes = {node["cls"] for node in nodes if node.get("type") in ("model", "dataclass")}
        self._is_comparable = (
            self.kinds <= _KNOWN
            and all(map(_compares_all_fields, self._classes))
            and not any(_kinds(node) & _LOOSELY_COMPARED for node in nodes if _runs_application_code(node))
        )

    def has_exact_equality(self) -> bool:
        """Report whether a value that is `==` to its decoded copy also passes `check_equal`."""
        return self._is_comparable and all(map(_subclasses_compare_all_fields, self._classes))


def _nodes(node: Any) -> Iterator[Mapping[str, Any]]:
    """Yield a schema and all schemas that validate its parts."""
    if isinstance(node, (list, tuple)):
        for item in node:
            yield from _nodes(item)
    elif isinstance(node, Mapping):
        yield node
        for key, child in node.items():
            if key in ("fields", "choices") and isinstance(child, dict):
                yield from _nodes(list(child.values()))
            elif key.endswith("schema") or key in ("fields", "choices", "definitions"):
                yield from _nodes(child)


def _kinds(schema: Mapping[str, Any]) -> set[str]:
    kinds = set()
    for node in _nodes(schema):
        kinds.add(node.get("type", ""))
        if "allow" in (node.get("extra_behavior"), node.get("config", {}).get("extra_fields_behavior")):
            kinds.add("any")
    return kinds


def _runs_application_code(node: Mapping[str, Any]) -> bool:
    return bool(node["type"] in _VALIDATORS or node.get("post_init") or node.get("custom_init"))


def _compares_all_fields(cls: Any) -> bool:
    """Report whether a class has the `==` that Pydantic or `dataclasses` provides, and no state that it ignores."""
    if issubclass(cls, pydantic.BaseModel):
        return cls.__eq__ in (pydantic.BaseModel.__eq__, pydantic.RootModel.__eq__) and not cls.__private_attributes__
    code = getattr(vars(cls).get("__eq__"), "__code__", None)
    is_generated = code is not None and code.co_qualname == "__create_fn__.<locals>.__eq__"
    return is_generated and all(field.compare for field in dataclasses.fields(cls))


def _subclasses_compare_all_fields(cls: Any) -> bool:
    """A value can have a subclass of its annotation, and that subclass can be defined at any time."""
    return all(_compares_all_fields(child) and _subclasses_compare_all_fields(child) for child in cls.__subclasses__())
