"""Annotations that name something which does not exist yet when a handler is declared (PEP 649)."""

import dataclasses
import unittest
from typing import TYPE_CHECKING, Annotated, NamedTuple, NotRequired, TypedDict

import pydantic

import waybill
from waybill import testing

if TYPE_CHECKING:
    from decimal import Decimal

app = waybill.App("shop")


@app.job()
def repeat(order: Order, others: list[Order] | None = None) -> Order:
    return others[0] if others else order


@app.job(setup=lambda: 2)
def scale(factor: Decimal, count: Annotated[int, pydantic.Field(le=LIMIT), pydantic.AfterValidator(refuse_odd)]) -> int:
    return factor * count


@app.job()
def quoted(item: "Item", others: list["Item"]) -> "Item":  # noqa: UP037
    return others[0]


@app.stage()
def total(items: waybill.Results[Item]) -> int:
    return sum(item.count for item in items)


@dataclasses.dataclass
class Order:
    box: Box
    parent: Order | None = None


class Box(TypedDict):
    slots: list[Slot]
    spare: NotRequired[Item]


class Slot(NamedTuple):
    label: Label


class Label(pydantic.BaseModel):
    item: Item


@dataclasses.dataclass
class Item:
    count: int
    code: bytes = b"\xff"


LIMIT = 10


def refuse_odd(count):
    if count % 2:
        raise ValueError("odd")
    return count


class ForwardReferenceTest(unittest.TestCase):
    def test_classes_may_follow_handler_and_each_other(self):
        order = Order({"slots": [Slot(Label(item=Item(1)))]}, Order({"slots": [], "spare": Item(2)}))
        self.assertEqual(testing.call(repeat, order).result, order)
        self.assertEqual(testing.call(repeat, order, [order.parent]).result, order.parent)
        self.assertIn(b'{"count":1,"code":"/w=="}', repeat.message(order).data)

    def test_constraints_may_follow_handler(self):
        self.assertEqual(testing.call(scale, 4).result, 8)
        self.assertRaisesRegex(waybill.WaybillError, "less than or equal to 10", scale.message, 12)
        self.assertRaisesRegex(waybill.WaybillError, "fails a validator", scale.message, 3)

    def test_quoted_names_are_resolved(self):
        self.assertEqual(testing.call(quoted, Item(1), [Item(2)]).result, Item(2))

    def test_type_of_results_may_follow_stage(self):
        self.assertEqual(testing.call(total, waybill.Results([Item(1), Item(2)])).result, 3)

    def test_local_class_may_follow_handler(self):
        @waybill.App("local").job()
        def echo(point: Point) -> Point:
            return point

        @dataclasses.dataclass
        class Point:
            x: int

        self.assertEqual(testing.call(echo, Point(1)).result, Point(1))

    def test_undefined_name_fails_first_use(self):
        @waybill.App("local").job()
        def pay(amount: Decimal) -> None: ...

        self.assertRaisesRegex(NameError, "Decimal", pay.message, 1)
