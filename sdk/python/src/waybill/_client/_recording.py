"""The hook through which `waybill.testing.call` takes the place of the mesh."""

import contextvars
from collections.abc import Mapping, Sequence
from typing import Protocol

from waybill._client._execution import ExecutionStatus
from waybill._wire._message import Confirmation, Message


class Recorder(Protocol):
    """Receives what a handler would send, after its validation."""

    def publish(self, message: Message) -> Confirmation: ...
    def signal(self, execution: str, request: Mapping[str, object]) -> ExecutionStatus: ...
    def start(
        self, execution: str, inputs: Sequence[Message], final: Message | None, options: Mapping[str, object]
    ) -> None: ...


RECORDER = contextvars.ContextVar[Recorder | None]("waybill.recorder", default=None)
"""While it is set, no client uses its connection."""
