"""Proves from the types in a value that it arrives equal, which is faster than decoding a copy and comparing it.

A check receives a *column*: all values at one place of the schema, such as one field of every record in a list.
Built-in functions can then do the work for each value. False, or an error for a missing field, means "not proven".
"""

import math
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import chain
from operator import attrgetter, itemgetter
from types import MemberDescriptorType, NoneType
from typing import Any
from uuid import UUID

Check = Callable[[list[Any]], bool]
Schema = Mapping[str, Any]
_Definitions = dict[str, Schema | Check]  # by reference; each is compiled at its first use

_MAX_DEPTH = 64  # of a value without an annotation; the parser permits 200 levels
_JSON_TYPES: frozenset[type] = frozenset((str, int, float, bool, NoneType, list, dict))
_LEAVES = {"str": str, "bool": bool, "none": NoneType, "bytes": bytes, "date": date, "uuid": UUID}
_EMPTY_FACTORIES = list, dict, str

# The keys that a schema may have, besides `_NEUTRAL_KEYS`. Any other, such as a constraint or an alias, needs decoding.
_NEUTRAL_KEYS = frozenset(("type", "ref", "metadata", "strict", "frozen"))
_KEYS = {
    "datetime": "microseconds_precision",
    "literal": "expected",
    "nullable": "schema",
    "default": "schema default default_factory",
    "list": "items_schema",
    "dict": "keys_schema values_schema",
    "definitions": "schema definitions",
    "definition-ref": "schema_ref",
    "typed-dict": "fields cls config extra_behavior",
    "typed-dict-field": "schema required",
    "model": "schema cls config generic_origin",
    "model-fields": "fields model_name",
    "model-field": "schema",
    "dataclass": "schema cls config generic_origin fields slots",
    "dataclass-args": "fields dataclass_name",
    "dataclass-field": "schema name kw_only init",
}
_OFF_BY_DEFAULT = "computed_fields custom_init root_model post_init collect_init_only default_factory_takes_data"


class _Unsupported(Exception):
    """Only decoding shows whether the values of a schema arrive equal."""


def compile_check(schema: Schema) -> Callable[[Any], bool]:
    """Return a function that reports whether a value certainly arrives equal. The serializer must have accepted it."""
    try:
        check = _compile(schema, {})
    except _Unsupported, KeyError:  # another version of Pydantic can lack a key
        return lambda _: False

    def has_exact_types(value: Any) -> bool:
        try:
            return check([value])
        except KeyError, AttributeError, OverflowError:
            return False

    return has_exact_types


def _compile(schema: Schema, definitions: _Definitions) -> Check:
    match _supported(schema)["type"]:
        case "definitions":
            return _compile(schema["schema"], {shared["ref"]: shared for shared in schema["definitions"]})
        case "definition-ref" if shared := definitions.pop(name := schema["schema_ref"], None):  # not if recursive
            check = definitions[name] = _compile(shared, definitions) if isinstance(shared, Mapping) else shared
            return lambda column: not column or check(column)
        case "default":
            return _compile(schema["schema"], definitions)
        case "nullable":
            check = _compile(schema["schema"], definitions)
            return lambda column: check([value for value in column if value is not None])
        case "list":
            check = _compile(schema.get("items_schema", {"type": "any"}), definitions)
            return lambda column: _are(list, column) and check(list(chain.from_iterable(column)))
        case "dict" if _supported(schema.get("keys_schema", {"type": "any"}))["type"] in ("str", "any"):
            check = _compile(schema.get("values_schema", {"type": "any"}), definitions)
            return lambda column: _are(dict, column) and _have_text_keys(column) and check(_values(column))
        case "typed-dict":
            return _compile_typed_dict(schema, definitions)
        case "dataclass":
            return _compile_dataclass(schema, definitions)
        case "model":
            return _compile_model(schema, definitions)
    return _compile_leaf(schema)


def _compile_leaf(schema: Schema) -> Check:
    match schema["type"]:
        case "any":
            return _are_json
        case "int" | "float" as name:
            number = int if name == "int" else float
            return lambda column: _are(number, column) and _are_finite(column)
        case "decimal":
            return lambda column: _are(Decimal, column) and all(map(Decimal.is_finite, column))
        case "datetime":
            return lambda column: _are(datetime, column) and _have_offsets_in_minutes(column)
        case "literal" if _are(str, schema["expected"]):
            choices = frozenset(schema["expected"])
            return lambda column: _are(str, column) and choices.issuperset(column)
        case name if leaf := _LEAVES.get(name):
            return lambda column: _are(leaf, column)
    raise _Unsupported


def _supported(schema: Schema) -> Schema:
    """Return a schema, unless it has a key or a configuration that could change or refuse a value."""
    keys = {key for key, value in schema.items() if value or key not in _OFF_BY_DEFAULT.split()}
    if keys - _NEUTRAL_KEYS - set(_KEYS.get(schema["type"], "").split()) or schema.get("init") is False:
        raise _Unsupported
    config = dict(schema.get("config", {}))
    allows_extra = "allow" in (config.pop("extra_fields_behavior", None), schema.get("extra_behavior"))
    if allows_extra or config.keys() - {"title", "strict"}:
        raise _Unsupported
    return schema


def _compile_fields(fields: Mapping[str, Schema], definitions: _Definitions) -> dict[str, Check]:
    return {name: _compile(_supported(field)["schema"], definitions) for name, field in fields.items()}


def _compile_typed_dict(schema: Schema, definitions: _Definitions) -> Check:
    fields = schema["fields"]
    checks = _compile_fields(fields, definitions)
    optional = {name for name, f in fields.items() if f.get("required") is False and f["schema"]["type"] != "default"}

    def check_dicts(column: list[Any]) -> bool:
        if not _are(dict, column):
            return False
        unknown = sum(map(len, column))
        for name, check in checks.items():
            values = [d[name] for d in column if name in d] if name in optional else list(map(itemgetter(name), column))
            unknown -= len(values)
            if not check(values):
                return False
        return not unknown

    return check_dicts


def _compile_dataclass(schema: Schema, definitions: _Definitions) -> Check:
    cls, fields = schema["cls"], {field["name"]: field for field in _supported(schema["schema"]).get("fields", ())}
    attributes = [vars(base).get(name) for base in cls.__mro__ for name in fields]
    has_descriptor = any(hasattr(a, "__set__") and not isinstance(a, MemberDescriptorType) for a in attributes)
    if has_descriptor or fields.keys() != cls.__dataclass_fields__.keys():
        raise _Unsupported
    checks = [(attrgetter(name), check) for name, check in _compile_fields(fields, definitions).items()]
    return lambda column: _are(cls, column) and all(check(list(map(read, column))) for read, check in checks)


def _compile_model(schema: Schema, definitions: _Definitions) -> Check:
    if _supported(schema["schema"])["type"] != "model-fields":
        raise _Unsupported
    cls, fields = schema["cls"], schema["schema"]["fields"]
    checks = _compile_fields(fields, definitions)
    defaults = {name: _default_of(f["schema"]) for name, f in fields.items() if f["schema"]["type"] == "default"}
    required = frozenset(fields.keys() - defaults.keys())

    def check_models(column: list[Any]) -> bool:
        if not _are(cls, column) or any(map(attrgetter("__pydantic_extra__"), column)):
            return False
        dicts, given = list(map(vars, column)), list(map(attrgetter("__pydantic_fields_set__"), column))
        if sum(map(len, dicts)) != len(dicts) * len(checks) or not all(map(required.issubset, given)):
            return False
        for name, check in checks.items():
            if not check(values := list(map(itemgetter(name), dicts))):
                return False
            if name in defaults:  # an unset field may be omitted, and can have been changed in place
                unset = [value for value, names in zip(values, given, strict=True) if name not in names]
                if unset.count(defaults[name]) != len(unset):
                    return False
        return True

    return check_models


def _default_of(schema: Schema) -> object:
    """Return the value that a receiver fills in or, if that varies, one that equals no other."""
    factory = schema.get("default_factory")
    return factory() if factory and factory in _EMPTY_FACTORIES else schema.get("default", object())


def _are(kind: type, values: Iterable[object]) -> bool:
    return {kind}.issuperset(map(type, values))


def _are_finite(numbers: list[Any]) -> bool:
    """It raises for an integer beyond the range of a float, which could have more digits than the parser accepts."""
    return math.isfinite(sum(numbers, 0.0))


def _have_offsets_in_minutes(times: list[datetime]) -> bool:
    return not any(offset and offset % timedelta(minutes=1) for offset in set(map(datetime.utcoffset, times)))


def _have_text_keys(dicts: list[Any]) -> bool:
    return _are(str, chain.from_iterable(dicts))


def _values(dicts: list[Any]) -> list[Any]:
    return list(chain.from_iterable(map(dict.values, dicts)))


def _are_json(column: list[Any]) -> bool:
    """Check values without an annotation, one level of nesting at a time."""
    for _ in range(_MAX_DEPTH):
        kinds = set(map(type, column))
        if not kinds <= _JSON_TYPES:
            return False
        groups: dict[type, list[Any]] = {kind: [] for kind in _JSON_TYPES}
        if len(kinds) == 1:
            groups[kinds.pop()] = column
        else:
            for value in column:
                groups[type(value)].append(value)
        if not (_are_finite(groups[int]) and _are_finite(groups[float]) and _have_text_keys(groups[dict])):
            return False
        if not (column := _values(groups[dict]) + list(chain.from_iterable(groups[list]))):
            return True
    return False
