"""An argument or result arrives equal, or is refused with its field's name. WAYBILL_SEED selects other values."""

import collections
import dataclasses
import enum
import ipaddress
import json
import math
import os
import pickle
import unittest
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from unittest import mock
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import hypothesis
import pydantic
from hypothesis import strategies as st
from pydantic import AfterValidator, BaseModel, Field

import waybill
from waybill import testing
from waybill._application import _codec, _exact_types, _pydantic
from waybill._wire._errors import Incompatible

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


def setUpModule():
    unittest.enterModuleContext(mock.patch.object(_pydantic, "_MAX_DECODED_BYTES", 0))  # as for large values


class Box[T](BaseModel):
    item: T


class Scan(BaseModel):
    data: bytes


class SignedScan(Scan):
    signature: str = "s"


class HexScan(Scan, ser_json_bytes="hex", val_json_bytes="hex", extra="ignore", strict=True, defer_build=True):
    pass


class OpenScan(Scan, extra="allow"):
    pass


class SizedScan(Scan):
    _size: int

    def __init__(self, **fields):
        super().__init__(**fields)
        self._size = len(self.data)


@dataclasses.dataclass
class Page:
    data: bytes


@pydantic.dataclasses.dataclass
class CheckedPage:
    data: bytes


class Sheet(TypedDict):
    data: bytes


class Pair(NamedTuple):
    data: bytes
    at: datetime


@dataclasses.dataclass(frozen=True)
class Note:
    tag: Any = dataclasses.field(compare=False)


@dataclasses.dataclass
class Measured:
    text: str
    size: int = dataclasses.field(init=False)

    def __post_init__(self):
        self.size = len(self.text)


class Account(BaseModel):
    user_id: int = Field(0, alias="userId")
    token: str = Field("", exclude=True)
    _session: int = 0

    @pydantic.computed_field
    def label(self) -> str:
        return str(self.user_id)


class Tree(BaseModel):
    stamp: tuple[datetime, UUID, bytes]
    children: list[Tree] = []

    @pydantic.model_validator(mode="before")
    @classmethod
    def migrate(cls, fields):
        return fields


class Cat(Scan):
    kind: Literal["cat"] = "cat"


class Dog(Scan):
    kind: Literal["dog"] = "dog"


class Patch(BaseModel):
    name: str | None = None
    email: str | None = Field(None, alias="eMail")
    age: int = 18
    tags: list[str] = Field(default_factory=list)


class Event(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    patch: Patch = Patch()


class Lenient(BaseModel):
    text: str = Field(exclude=True, default="")

    def __eq__(self, other):
        return True

    __hash__ = None


@dataclasses.dataclass
class LenientRecord:
    item: Any

    def __eq__(self, other):
        return True

    __hash__ = None


@dataclasses.dataclass
class Row:
    id: UUID
    at: datetime
    price: float
    level: Level | None = None


class Level(enum.IntEnum):
    LOW = 1


class Color(enum.Enum):
    RED = "red"


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


def refuse(value):
    raise ValueError(value)


def crash(value):
    raise KeyError(value)


def declare_echo(annotation, **options):
    """Return a stage that returns its argument `v`."""

    def echo(v: annotation) -> annotation:
        return v

    return waybill.App("test", **options).stage()(echo)


def receive(annotation, payload, **options):
    return declare_echo(annotation, **options)._run(waybill.Delivery(payload.encode()))


class SenderTest(unittest.TestCase):
    def test_values_arrive_equal(self):
        stamp = NOON, UUID(int=1), b"\xff"
        for annotation, value in [
            (bytes, b"test"),
            (bytes, b"hello"),
            (pydantic.Base64Bytes, b"\xfb\xff"),
            (bytes | int | None, 1),
            (bytes | str, "test"),
            (float | int, 2**53 + 1),
            (float | int, 1),
            (Decimal | int, 1),
            (datetime | date, NOON.date()),
            (date | datetime, NOON.replace(hour=0)),
            (Scan | SignedScan, SignedScan(data=b"\xff")),
            (list[Pet], [Dog(data=b"\xff"), Cat(data=b"")]),
            (Tree, Tree(stamp=stamp, children=[Tree(stamp=stamp)])),
            (Account, Account(userId=1)),
            (OpenScan, OpenScan(data=b"\xff", more=[1])),
            (Measured, Measured("abc")),
            (Pair, Pair(b"\xff", NOON)),
            (pydantic.RootModel[list[bytes]], pydantic.RootModel[list[bytes]]([b"\xff"])),
            (Sequence[bytes], [b"\xff"]),
            (Iterable[bytes], [b"\xff"]),
            (Mapping[int, bytes], {1: b"\xff"}),
            (collections.deque[bytes], collections.deque([b"\xff"])),
            (collections.Counter[str], collections.Counter("aab")),
            (collections.OrderedDict[int, bytes], collections.OrderedDict({1: b"\xff"})),
            (collections.defaultdict[str, list[bytes]], collections.defaultdict(list, a=[b"\xff"])),
            (Path, Path("a/b")),
            (ipaddress.IPv4Address, ipaddress.IPv4Address("127.0.0.1")),
            (pydantic.HttpUrl, pydantic.HttpUrl("https://example.com/a")),
            (pydantic.JsonValue, {"a": [1, 1.5, None]}),
            (pydantic.AwareDatetime, NOON),
            (ZoneInfo, ZoneInfo("UTC")),
        ]:
            with self.subTest(annotation=annotation, value=value):
                result = testing.call(declare_echo(annotation), value).result
                self.assertEqual((type(result), result), (type(value), value))

    def test_wire_forms_are_those_of_the_other_languages(self):
        classes = Scan, HexScan, SizedScan, Page, CheckedPage, Sheet
        repeated_hour = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
        for annotation, value, form in [
            *((cls, cls(data=b"\xfb\xff"), {"data": "+/8="}) for cls in classes),
            (pydantic.Base64Bytes, b"\xfb\xff", "+/8="),
            (datetime, NOON, "2030-01-02T12:00:00Z"),
            (datetime, repeated_hour, "2030-10-27T02:30:00+01:00"),
            (int, 2**64 - 1, 2**64 - 1),
            (float, 1, 1),
            (Box[int], Box(item=1), {"item": 1}),
            (dict[str, int], collections.Counter("a"), {"a": 1}),
        ]:
            with self.subTest(annotation=annotation):
                self.assertEqual(json.loads(declare_echo(annotation).message("E", value).data), {"v": form})
        self.assertEqual(Scan.model_validate_json('{"data": "text", "more": 1}').data, b"text")

    def test_value_that_would_change_is_refused_with_its_path(self):
        logged_in, cycle = Account(), []
        logged_in._session = 1
        cycle.append(cycle)
        for annotation, value, path in [
            (pydantic.SecretStr, pydantic.SecretStr("s3cret"), "v"),
            (pydantic.SecretBytes, pydantic.SecretBytes(b"s3cret"), "v"),
            (dict, {"price": Decimal("1.5")}, "v.price"),
            (Any, [{"at": NOON}], "v.0.at"),
            (Any, {"a": b"s3cret"}, "v.a"),
            (Any, {"a": (1, 2)}, "v.a"),
            (Any, {"a": {1}}, "v.a"),
            (Any, {1: "s3cret"}, "v.1"),
            (Any, [1, 2, {"a": 1, "b": object()}, 3], "v.2.b"),
            (Any, {"a": [math.nan]}, "v.a.0"),
            (Any, cycle, "v[.0]+"),
            (tuple[bytes, Any], (b"\xff", b"\xff"), "v.1"),
            (list[str], ["a", "s3cret\ud800"], "v.1"),
            (list[int], (1, 2), "v"),
            (Iterable[int], iter([1]), "v"),
            (float | None, math.inf, "v"),
            (float, 2**53 + 1, "v"),
            (str | bytes, b"s3cret", "v"),
            (str | datetime, NOON, "v"),
            (bytes, "test", "v"),
            (datetime, NOON.replace(tzinfo=timezone(timedelta(seconds=61))), "v"),
            (list[Scan], [SignedScan(data=b"")], "v.0"),
            (Sheet, {"data": b"", "more": "s3cret"}, "v.more"),
            (Account, Account(token="s3cret"), "v.token"),
            (Account, logged_in, "v._session"),
            (OpenScan, OpenScan(data=b"", more=math.inf), "v.more"),
            (set[Note], {Note(NOON)}, "v.0.tag"),
            (Annotated[int, AfterValidator(lambda n: n + 1)], 1, "v"),
            (Annotated[datetime, AfterValidator(lambda at: at.astimezone(ZoneInfo("Asia/Tokyo")))], NOON, "v"),
            (list[Lenient], [Lenient(text="s3cret")], "v.0.text"),
            (list[LenientRecord], [LenientRecord(NOON)], "v.0.item"),
            (list[Note], [Note(NOON)], "v.0.tag"),
        ]:
            with self.subTest(annotation=annotation, path=path):
                with self.assertRaisesRegex(
                    waybill.WaybillError, f"INVALID_ARGS.*nothing was sent: {path}: "
                ) as caught:
                    declare_echo(annotation).message("E", value)
                self.assertNotIn("s3cret", str(caught.exception))

    def test_later_subclass_cannot_hide_lost_field(self):
        class Base(BaseModel):
            id: int

        echo = declare_echo(Base)
        echo.message("E", Base(id=1))

        class Derived(Base):
            name: str
            __hash__ = None

            def __eq__(self, other):
                return self.id == other.id

        self.assertRaisesRegex(waybill.WaybillError, "v.name: ", echo.message, "E", Derived(id=1, name="n"))

    def test_common_records_are_not_walked(self):
        record = {"id": "4e123-1234567890123456", "price": 0.1234567890123456, "tags": ["a"], "more": {"b": None}}
        for annotation, value in [
            (Any, [record, 2**64]),
            (list[dict], [record]),
            (list[Row], [Row(UUID(int=1), NOON, 1.5, Level.LOW)]),
            (list[Patch], [Patch(name="Ann")]),
            (list[Pet], [Cat(data=b"\xff")]),
            (Box[Annotated[str, AfterValidator(str.strip)]], Box(item="a")),
        ]:
            with (
                self.subTest(annotation=annotation),
                mock.patch("waybill._application._codec.check_equal", side_effect=AssertionError),
                mock.patch("waybill._application._pydantic._unset_fields", side_effect=AssertionError),
                mock.patch("waybill._application._core_schema._check_finite", side_effect=AssertionError),
                mock.patch("waybill._application._core_schema._check_float", side_effect=AssertionError),
            ):
                self.assertEqual(testing.call(declare_echo(annotation), value).result, value)

    def test_result_that_would_change_is_refused_with_its_path(self):
        job = waybill.App("test").job(name="f")(lambda: {"total": Decimal(1)})
        self.assertRaisesRegex(waybill.WaybillError, "total: the Decimal would arrive as str", testing.call, job)


class ReceiverTest(unittest.TestCase):
    def test_value_that_would_change_is_handed_back_with_its_path(self):
        classes = Scan, HexScan, SizedScan, Page, CheckedPage, Sheet
        for annotation, text, path in [
            *((list[cls], '[{"data": "", "new": "s3cret"}]', "v.0.new") for cls in classes),
            (int, '1, "new": "s3cret"', "new"),
            (Scan, "{}", "v.data"),
            (Pet, '{"kind": "s3cret"}', "v"),
            (int, '"1"', "v"),
            (int, "1.5", "v"),
            (bool, "1", "v"),
            (Level, '"1"', "v"),
            (float, "true", "v"),
            (float, "9007199254740993", "v"),
            (float, "9" * 400, "v"),
            (float, "1e999", "v"),
            (float | None, "\n-9007199254740993", "v"),
            (Any, "[1e999]", "v.0"),
            (Any, "[0, -1.5E+0999\t]", "v.1"),
            (Any, "9" * 250 + "e99", "v"),
            (dict, '{"a": %s.0}' % ("9" * 400), "v.a"),
            (OpenScan, '{"data": "", "more": 1e999}', "v.more"),
            (pydantic.Json[float], '"9007199254740993"', "v"),
            (Annotated[float, pydantic.BeforeValidator(int)], '"9007199254740993"', "v"),
            (Decimal, "0.12345678901234567890123", "v"),
            (bytes, '"s3cret"', "v"),
            (bytes, '"-_8="', "v"),
            (list[str], r'["s3cret\ud800"]', "v.0"),
            (datetime, "1700000000", "v"),
            (date, '"2030-01-02T00:00:00+01:00"', "v"),
            (set[int], "[1, 1]", "v"),
            (dict[int, int], '{"1": 1, "01": 2}', "v"),
            (ZoneInfo, '"s3cret"', "v"),
            (Annotated[str, AfterValidator(refuse)], '"s3cret"', "v"),
            (Annotated[str, AfterValidator(crash)], '"s3cret"', "v"),
        ]:
            with self.subTest(annotation=annotation, text=text):
                with self.assertRaisesRegex(Incompatible, f"stage echo: {path}: ") as caught:
                    receive(annotation, f'{{"v": {text}}}')
                self.assertNotIn("s3cret", str(caught.exception))

    def test_forms_of_other_languages_are_accepted(self):
        for annotation, text, value in [
            (float, "1", 1.0),
            (float, "1152921504606847000", 2.0**60),
            (datetime, '"2030-01-02T12:00:00.120000000+00:00"', "2030-01-02T12:00:00.120000Z"),
            (datetime, '"2030-01-02T12:00:00.123456789Z"', "2030-01-02T12:00:00.123456Z"),
            (time, '"23:59:59.9999999"', "23:59:59.999999"),
            (timedelta, '"PT1.0000019S"', "PT1.000001S"),
        ]:
            self.assertEqual(json.loads(receive(annotation, f'{{"v": {text}}}')), value)

    def test_result_that_is_one_inexact_number_is_refused(self):
        for annotation, text in (float, b"9007199254740993"), (Any, b"1e999"), (Any, b"-Infinity"), (Any, b"NaN"):
            self.assertRaisesRegex(waybill.WaybillError, "Input should", declare_echo(annotation)._decode_result, text)

    def test_only_malformed_payload_is_rejected(self):
        for payload in "{", "[1]", '"v"', '{"v": NaN}', '{"v": 1} 2':
            self.assertRaisesRegex(waybill.Reject, "not a JSON object", receive, Any, payload)
        for payload in "", "null", "{}":
            self.assertRaisesRegex(Incompatible, "v: Field required", receive, Any, payload)


class UnsetFieldsTest(unittest.TestCase):
    def test_unset_field_stays_unset(self):
        ann, form, changed, event = Patch(name="Ann"), {"name": "Ann"}, Patch(), Event(patch=Patch(name="Ann"))
        changed.tags.append("a")
        for annotation, value, want in [
            (Patch, ann, form),
            (Patch, Patch(eMail=None, age=18), {"eMail": None, "age": 18}),
            (Patch, changed, {"tags": ["a"]}),
            (dict[int, list[Patch | None]], {1: [None, ann]}, {"1": [None, form]}),
            (pydantic.RootModel[list[Patch]], pydantic.RootModel[list[Patch]]([ann]), [form]),
            (Event, event, {"id": str(event.id), "patch": form}),
            (Cat, Cat(data=b""), {"data": "", "kind": "cat"}),
        ]:
            with self.subTest(annotation=annotation, value=value):
                echo = declare_echo(annotation)
                self.assertEqual(json.loads(echo.message("E", value).data), {"v": want})
                self.assertEqual(testing.call(echo, value).result, value)
        self.assertEqual(testing.call(declare_echo(Patch), ann).result.model_dump(exclude_unset=True), form)


class Basket(BaseModel):
    first: Scan
    others: list[Scan] = []
    count: int = 0


class Doubled:
    def __set__(self, record, value):
        record._n = 2 * value

    def __get__(self, record, cls):
        return getattr(record, "_n", 0)


@dataclasses.dataclass
class Scaled:
    n: int = Doubled()


class ExactTypesTest(unittest.TestCase):
    def is_proven(self, annotation, value):
        return _exact_types.compile_check(pydantic.TypeAdapter(annotation).core_schema)(value)

    def test_common_records_need_no_decoding(self):
        scan = Scan(data=b"")
        for annotation, value in [
            (list[Basket], [Basket(first=scan), Basket(first=scan, others=[scan], count=1)]),
            (dict[str, Page | None], {"a": Page(b""), "b": None}),
            (list[Sheet], [{"data": b""}]),
            (Cat, Cat(data=b"")),
            (Any, [{"a": [1, 1.5, None, True, {"b": "c"}]}, 2**70]),
            *((type(value), value) for value in (NOON, NOON.date(), UUID(int=1), Decimal("1.50"), 1, 1.5, "a", True)),
        ]:
            with self.subTest(annotation=annotation):
                self.assertTrue(self.is_proven(annotation, value))

    def test_value_that_could_change_or_be_refused_is_not_proven(self):
        class Trimmed(BaseModel, str_strip_whitespace=True):
            text: str

        scan, deep = Scan(data=b""), []
        changed = Basket(first=scan)
        changed.others.append(scan)
        for _ in range(220):
            deep = [deep]
        for annotation, value in [
            (Basket, changed),
            (Basket, Basket.model_construct(first=scan, count="1")),
            (Basket, Basket.model_construct(_fields_set=set(), first=scan)),
            (Basket, Basket.model_construct()),
            (Trimmed, Trimmed.model_construct(text=" a")),
            (Scaled, Scaled(1)),
            (Sheet, {}),
            (Annotated[int, Field(gt=0)], 0),
            (dict[Annotated[str, Field(max_length=1)], int], {"ab": 1}),
            (Literal["a"], "b"),
            (int, True),
            (list[int], [10**5000, -(10**5000)]),
            (list[float], [math.inf, -math.inf]),
            (Decimal, Decimal("NaN")),
            (date, NOON),
            (Any, ["a", 10**5000]),
            (Any, deep),
        ]:
            with self.subTest(annotation=annotation):
                self.assertFalse(self.is_proven(annotation, value))


class HandleTest(unittest.TestCase):
    def test_unknown_fields_of_result_are_ignored(self):
        for cls in Scan, HexScan, SizedScan, Page, CheckedPage, Sheet:
            with self.subTest(cls=cls):
                self.assertEqual(declare_echo(list[cls])._decode_result(b'[{"data":"","new":1}]'), [cls(data=b"")])
        self.assertEqual(declare_echo(OpenScan)._decode_result(b'{"data":"","new":1}').new, 1)
        self.assertRaisesRegex(waybill.WaybillError, "data: ", declare_echo(Scan)._decode_result, b'{"new":1}')


class PydanticVersionTest(unittest.TestCase):
    def test_installed_version_is_exact(self):
        self.assertTrue(_pydantic._supports_exact())

    def test_changed_internals_select_the_public_api(self):
        self.addCleanup(_pydantic._supports_exact.cache_clear)
        for change in {"side_effect": TypeError}, {"side_effect": lambda schema, *_: schema}:
            _pydantic._supports_exact.cache_clear()
            with mock.patch("waybill._application._core_schema._rewrite", **change), self.assertLogs("waybill"):
                for annotation, value in (Event, Event(patch=Patch(name="Ann"))), (list[datetime], [NOON]):
                    self.assertEqual(testing.call(declare_echo(annotation), value).result, value)
                self.assertRaisesRegex(Incompatible, "v.new: Unknown", receive, Patch, '{"v": {"new": 1}}')
                self.assertRaisesRegex(Incompatible, "v.age: ", receive, Patch, '{"v": {"age": "1"}}')
                self.assertEqual(declare_echo(Patch)._decode_result(b'{"new": 1}'), Patch())
                self.assertRaisesRegex(waybill.WaybillError, "bytes are not", declare_echo(Scan).bind, Scan(data=b""))


class ModuleCodec:
    def __init__(self, dumps, loads):
        self.dumps, self.loads = dumps, loads

    def encode(self, value, annotation):
        return self.dumps(value)

    def decode(self, data, annotation):
        return self.loads(data)


class CustomCodecTest(unittest.TestCase):
    def test_lossy_codec_is_detected(self):
        echo = declare_echo(Any, codec=ModuleCodec(lambda value: json.dumps(value).encode(), json.loads))
        self.assertRaisesRegex(waybill.WaybillError, "v.0: the tuple would arrive as list", echo.message, "E", [(1,)])

    def test_object_without_equality_is_compared_by_state(self):
        codec = ModuleCodec(pickle.dumps, pickle.loads)
        self.assertEqual(vars(testing.call(declare_echo(Any, codec=codec), codec).result), vars(codec))

    def test_error_hands_back_unless_it_is_a_rejection(self):
        def reject(_):
            raise waybill.Reject

        self.assertRaises(Incompatible, receive, Any, "{", codec=ModuleCodec(None, json.loads))
        self.assertRaises(waybill.Reject, receive, Any, "{}", codec=ModuleCodec(None, reject))


ZONES = st.none() | st.integers(-1439, 1439).map(lambda minutes: timezone(timedelta(minutes=minutes)))
SCALARS = st.sampled_from(
    [
        (bytes, st.binary()),
        (str, st.text()),
        (int, st.integers()),
        (bool, st.booleans()),
        (float, st.floats(allow_nan=False, allow_infinity=False)),
        (Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
        (datetime, st.datetimes(timezones=ZONES)),
        (date, st.dates()),
        (time, st.times(timezones=ZONES)),
        (timedelta, st.timedeltas(timedelta(days=-(10**6)), timedelta(days=10**6))),
        (UUID, st.uuids()),
        (Level, st.sampled_from(Level)),
        (Color, st.sampled_from(Color)),
    ]
)


@st.composite
def shapes(draw, depth=3):
    """Return an annotation, and a strategy for its values."""
    if depth == 0 or draw(st.integers(0, 3)) == 0:
        return draw(SCALARS)
    (item, items), (key, keys) = draw(shapes(depth - 1)), draw(SCALARS)
    model, record = pydantic.create_model("Model", x=(item, ...)), dataclasses.make_dataclass("Record", [("x", item)])
    choices = [
        (model, st.builds(model.model_construct, x=items)),
        (record, st.builds(record, x=items)),
        (TypedDict("Entry", {"x": item}), st.fixed_dictionaries({"x": items})),
        (list[item], st.lists(items, max_size=3)),
        (tuple[key, item], st.tuples(keys, items)),
        (dict[key, item], st.dictionaries(keys, items, max_size=3)),
        (frozenset[key], st.frozensets(keys, max_size=3)),
        (item | None, items | st.none()),
    ]
    return draw(st.sampled_from(choices))


def generated(test):
    settings = hypothesis.settings(
        max_examples=100, database=None, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
    )
    return hypothesis.seed(os.environ.get("WAYBILL_SEED") or "1")(settings(hypothesis.given(st.data())(test)))


class GeneratedTest(unittest.TestCase):
    @generated
    def test_value_of_its_annotation_arrives_equal(self, data):
        annotation, values = data.draw(shapes())
        value = data.draw(values)
        self.assertEqual(testing.call(declare_echo(annotation), value).result, value)

    @generated
    def test_any_value_arrives_equal_or_is_refused(self, data):
        (own, values), (other, _) = data.draw(shapes()), data.draw(shapes())
        annotation = data.draw(st.sampled_from([Any, other, other | own]))
        value = data.draw(values | st.floats() | st.text(st.characters(categories=["Cs", "Ll"])))
        try:
            self.assertEqual(testing.call(declare_echo(annotation), value).result, value)
        except waybill.WaybillError as error:
            self.assertRegex(str(error), "nothing was sent: v[.:]")

    @generated
    def test_omitted_checks_change_nothing(self, data):
        def exchange():
            codec = _codec.JSONCodec()
            try:
                text = _codec.encode_exactly(codec, value, annotation)
                return text, repr(codec.decode(text, annotation))
            except ValueError as error:
                return str(error)

        (own, values), (other, _) = data.draw(shapes()), data.draw(shapes())
        annotation = data.draw(st.sampled_from([Any, own, other | own, float | own, own | float, float | Any]))
        value = data.draw(values | st.floats() | st.integers())
        got = exchange()
        with mock.patch("waybill._application._traits._KNOWN", frozenset()):
            self.assertEqual(got, exchange())
