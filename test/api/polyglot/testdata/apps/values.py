"""The Python part of the application of values_test.go."""

import dataclasses
import datetime
import struct

import waybill

app = waybill.App("values")
EPOCH = datetime.datetime.fromtimestamp(0, datetime.UTC)


@dataclasses.dataclass
class Sample:
    text: str
    data: bytes
    integer: int
    real: float
    at: datetime.datetime
    flag: bool | None
    lists: dict[str, list[bytes]]


@dataclasses.dataclass
class Echo:
    sample: Sample
    seen: str


def echo(sample: Sample, forward: str) -> Echo:
    if forward:
        return peers[forward].enqueue(sample, "").result()
    milliseconds = (sample.at - EPOCH) // datetime.timedelta(milliseconds=1)
    bits = struct.pack(">d", sample.real).hex()
    return Echo(sample, f"{sample.text.encode().hex()} {sample.data.hex()} {sample.integer} {bits} {milliseconds}")


app.job(name="python", result_ttl=600, incompatible_grace=0.001)(echo)
peers = {name: app.job(name=name, external=True)(echo) for name in ("go", "typescript")}
