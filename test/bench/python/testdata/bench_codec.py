"""Encoding and decoding 64 KiB of typed records, with Waybill's default codec and with Pydantic alone."""

import dataclasses
import functools
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, TypedDict
from uuid import UUID

import pydantic
from driver import repeat, untyped_records

import waybill


@dataclasses.dataclass
class Customer:
    id: int
    name: str
    score: float
    active: bool
    tags: list[str]


class CustomerModel(pydantic.BaseModel):
    id: int
    name: str
    score: float
    active: bool
    tags: list[str] = []


class Line(pydantic.BaseModel):
    product: str
    quantity: int
    price: Decimal


class Order(pydantic.BaseModel):
    id: UUID
    placed_at: datetime
    lines: list[Line]
    note: str | None = None


def customers(kind: type) -> list[Any]:
    return [kind(**fields) for fields in untyped_records()]


def orders() -> list[Order]:
    lines = [Line(product=f"product {n}", quantity=n, price=Decimal("19.99")) for n in range(2)]
    first = datetime(2030, 1, 1, tzinfo=UTC)
    return [Order(id=UUID(int=n), placed_at=first + timedelta(seconds=n), lines=lines) for n in range(340)]


def arguments_of(records: list[Any]) -> Any:
    return TypedDict("Arguments", {"records": list[type(records[0])]})


def with_waybill(records: list[Any], items: int) -> float:
    def load(records: list[Any]) -> None: ...

    annotation, codec = arguments_of(records), waybill.JSONCodec()
    load.__annotations__ = annotation.__annotations__
    job = waybill.App("bench").job()(load)
    return repeat(lambda: codec.decode(job.message(records).data, annotation), items)


def with_pydantic(records: list[Any], items: int) -> float:
    adapter = pydantic.TypeAdapter(arguments_of(records))
    return repeat(lambda: adapter.validate_json(adapter.dump_json({"records": records})), items)


waybill_dataclasses = functools.partial(with_waybill, customers(Customer))
pydantic_dataclasses = functools.partial(with_pydantic, customers(Customer))
waybill_models = functools.partial(with_waybill, customers(CustomerModel))
pydantic_models = functools.partial(with_pydantic, customers(CustomerModel))
waybill_orders = functools.partial(with_waybill, orders())
pydantic_orders = functools.partial(with_pydantic, orders())
