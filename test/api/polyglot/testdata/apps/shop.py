"""The application of deployment_test.go. As a program, it is the producer."""

import dataclasses
import os
import sys
from pathlib import Path

import waybill

app = waybill.App("shop")


def record(*fields: object) -> None:
    with Path(os.environ["JOURNAL"]).open("a") as journal:
        journal.write(" ".join(map(str, (*fields, waybill.current_delivery().attempt))) + "\n")


if os.environ["VERSION"] == "1":
    options = {"group_field": "key", "max_retries": 1, "timeout": 600}

    @dataclasses.dataclass
    class Item:
        number: int

    def handle(key: str, item: Item) -> None:
        record(key, item.number, "-", "-")

else:
    options = {"group_field": "key", "max_retries": 5}

    @dataclasses.dataclass
    class Item:
        number: int
        color: str = "-"

    def handle(key: str, item: Item, locale: str = "-") -> None:
        record(key, item.number, locale, item.color)


charge = app.job(name="charge", **options)(handle)
pack = app.stage("pack", **options)(handle)

if __name__ == "__main__":
    for line in sys.stdin:
        key, number, locale, color = line.split()
        item = Item(int(number)) if color == "-" else Item(int(number), color)
        extra = {} if locale == "-" else {"locale": locale}
        if key.startswith("job"):
            charge.enqueue(key, item, **extra)
        else:
            pack.enqueue(key.split("/")[0], key, item, **extra)
        print("stored", flush=True)
