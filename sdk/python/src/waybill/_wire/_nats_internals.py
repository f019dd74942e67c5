"""The only module that relies on the internals of nats-py. It adds what the library's public API lacks."""

import contextlib
import inspect
from typing import Any, Protocol, cast

import nats.aio.client

from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Code, WaybillError

_ATTRIBUTES = "_flush_queue", "_max_payload", "_pending", "_pending_data_size", "_ps", "_reading_task", "_transport"
_COROUTINES = {
    "_flush_pending": ["self", "force_flush"],
    "_process_headers": ["self", "headers"],
    "_process_info": ["self", "info", "initial_connection"],
}
_WRITERS = "_io_writer", "_bare_io_writer"  # of the transport


class Parser(Protocol):
    def reset(self) -> None: ...
    async def parse(self, data: bytes = b"") -> None: ...


def _unsupported(change: str) -> WaybillError:
    return WaybillError(
        Code.UNSUPPORTED,
        f"the installed nats-py is not compatible with this SDK, because {change}: install the version of nats-py "
        "that waybill requires (see `pip check`), or upgrade waybill",
    )


class ExtendedClient(nats.aio.client.Client):
    """A client with its own parser. Raises UNSUPPORTED if the library lacks a part that this class uses."""

    def __init__(self, parser: Parser) -> None:
        super().__init__()
        for name in _ATTRIBUTES:
            if not hasattr(self, name):
                raise _unsupported(f"it lacks Client.{name}")
        for name, parameters in _COROUTINES.items():
            method = getattr(nats.aio.client.Client, name, None)
            if not inspect.iscoroutinefunction(method) or list(inspect.signature(method).parameters) != parameters:
                raise _unsupported(f"Client.{name} has changed")
        self._ps = self._own_parser = parser  # type: ignore[assignment]
        self.greeting: dict[str, Any] = {}
        """The server's first INFO."""
        self.announced: list[str] = []
        """The addresses of the cluster's nodes that the server currently reaches. The library never forgets one."""

    def check_connected(self) -> None:
        """Raise UNSUPPORTED unless the library has used the parts that exist only on a connection."""
        if not self.greeting:
            raise _unsupported("it has not called Client._process_info")
        if cast(object, self._ps) is not self._own_parser:
            raise _unsupported("it has replaced Client._ps")
        if self._flush_queue is None or self._reading_task is None:
            raise _unsupported("it has not set Client._flush_queue and Client._reading_task")
        if not all(hasattr(self._transport, name) for name in _WRITERS):
            raise _unsupported("the writers of its transport have changed")

    def apply_info(self, info: dict[str, Any]) -> None:
        """Record an INFO. The library takes `max_payload` only from the first, which lacks the account's limit."""
        self.greeting = self.greeting or info
        self.announced = info.get("connect_urls") or []
        self._max_payload = info.get("max_payload", self._max_payload)

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        self.apply_info(info)

    def write(self, command: bytes) -> None:
        """Append to the buffer that `publish` uses. Its coroutines are slow, and `flush` overtakes the buffer."""
        self._pending.append(command)
        self._pending_data_size += len(command)
        if self._flush_queue is not None and self._flush_queue.empty():  # otherwise a write is already scheduled
            run_inline(self._flush_pending())

    def decode_headers(self, headers: bytes) -> dict[str, str] | None:
        return run_inline(self._process_headers(headers))

    @property
    def is_usable(self) -> bool:
        """Unlike `is_connected`, it is false once an exception has ended the task that reads the socket."""
        return self.is_connected and self._reading_task is not None and not self._reading_task.done()

    async def abort(self) -> None:
        """Close the connection and discard unsent output, for which `close` would wait on a frozen server."""
        self._pending, self._pending_data_size = [], 0
        if transport := self._transport:
            for name in _WRITERS:
                if writer := getattr(transport, name, None):
                    writer.transport.abort()
        self._transport = None
        if self._flush_queue is not None:
            with contextlib.suppress(OSError):
                await self.close()
