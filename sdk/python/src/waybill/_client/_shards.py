"""The mapping of destinations to shards."""

import functools
import struct
from time import monotonic

from waybill._wire._concurrency import Tasks
from waybill._wire._connection import Connection
from waybill._wire._errors import Code, WaybillError
from waybill._wire._message import Destination

_REFRESH_INTERVAL = 600
_MIN_REFRESH_INTERVAL = 1
_PUBLISH_LIFETIME_MS = 30_000

_MASK = (1 << 64) - 1
_P1, _P2, _P3 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9
_P4, _P5 = 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5


class Shards:
    """Caches the number of shards and the routers' clock."""

    def __init__(self, connection: Connection, tasks: Tasks) -> None:
        self._connection = connection
        self._tasks = tasks
        self._count = 0
        self._clock_offset_ms = 0.0
        self._fetching = False
        self._fetched_at = float("-inf")
        self.outage = ""
        """Why the mesh stores no messages, if a router has reported a cause."""
        self.refusal: WaybillError | None = None
        """Set if the client's user may not publish at all."""

    def subject(self, to: Destination, now: float) -> str | None:
        """Return the subject of the destination at its shard, or None while the number of shards is unknown."""
        if not self._count or now - self._fetched_at > _REFRESH_INTERVAL:
            self.refresh(now)
        if not self._count:
            return None
        return f"{self._connection.prefix}shard.{xxh64(to._shard_key) % self._count}.{to._subject}"

    def expiry_ms(self, now: float) -> int:
        """Return the time on the routers' clock after which a publish that is sent now must not be stored."""
        return int(now * 1000 + self._clock_offset_ms) + _PUBLISH_LIFETIME_MS

    def refresh(self, now: float) -> None:
        if not self._fetching and now - self._fetched_at >= _MIN_REFRESH_INTERVAL:
            self._fetching = True
            self._tasks.spawn(self._fetch())

    def invalidate(self) -> None:
        """Discard the cache, because the mesh may have been recreated or restored with another number of shards."""
        self._count, self._fetched_at, self.refusal = 0, float("-inf"), None

    async def _fetch(self) -> None:
        try:
            reply = await self._connection.request("router.shards", None, "publish")
            self._count, self.outage, self.refusal = reply["shards"], reply.get("outage", ""), None
            self._clock_offset_ms = reply["time_ms"] - monotonic() * 1000
        except WaybillError as error:
            self.refusal = error if error.code is Code.FORBIDDEN else None
        finally:
            self._fetching, self._fetched_at = False, monotonic()


def _rotate(value: int, bits: int) -> int:
    value &= _MASK
    return (value << bits | value >> 64 - bits) & _MASK


def _round(accumulator: int, word: int) -> int:
    return _rotate(accumulator + word * _P2, 31) * _P1 & _MASK


@functools.lru_cache(maxsize=4096)
def xxh64(key: str) -> int:
    """Return XXH64 with seed 0. Keys are short and cached, so a native dependency would gain nothing."""
    data = key.encode()
    at = len(data) // 32 * 32
    value = _P5
    if at:
        states = [_P1 + _P2, _P2, 0, -_P1]
        for stripe in struct.iter_unpack("<4Q", data[:at]):
            states = [_round(state, word) for state, word in zip(states, stripe, strict=False)]
        value = sum(_rotate(state, bits) for state, bits in zip(states, (1, 7, 12, 18), strict=False))
        for state in states:
            value = (value ^ _round(0, state)) * _P1 + _P4
    value += len(data)
    while len(data) - at >= 8:
        value = _rotate(value ^ _round(0, int.from_bytes(data[at : at + 8], "little")), 27) * _P1 + _P4
        at += 8
    if len(data) - at >= 4:
        value = _rotate(value ^ int.from_bytes(data[at : at + 4], "little") * _P1, 23) * _P2 + _P3
        at += 4
    for byte in data[at:]:
        value = _rotate(value ^ byte * _P5, 11) * _P1
    value &= _MASK
    value = (value ^ value >> 33) * _P2 & _MASK
    value = (value ^ value >> 29) * _P3 & _MASK
    return value ^ value >> 32
