"""The results of publishing."""

from collections.abc import Sequence

from waybill._client._core import Connector
from waybill._client._handle import Handle, read_bytes
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._message import Confirmation, Destination, handle_of


class Receipt(Confirmation):
    """The confirmation that a published message is stored."""

    _origin: tuple[Connector, Destination] | None = None  # not a field, because callers may unpack the tuple

    @property
    def handle(self) -> Handle[bytes]:
        """The means to follow or cancel the message. Raises UNSUPPORTED for a topic message."""
        if self._origin is None:
            raise invalid("a copied receipt has no client: pass receipt.handle.id to Client.message instead")
        if not (id := handle_of(self._origin[1], self.message_id)):
            raise WaybillError(Code.UNSUPPORTED, "a topic message has one state per subscriber, and so no handle")
        return Handle(id, self._origin[0], read_bytes)

    def __getstate__(self) -> None:
        return None  # a client cannot be pickled


class BatchError(WaybillError):
    """At least one message of `publish_many` failed. The code and message are those of the first failure.

    `results` has a receipt or an error for each message, in the order of the batch.
    """

    def __init__(self, code: Code, message: str, results: Sequence[Receipt | WaybillError] = ()) -> None:
        super().__init__(code, message)
        self.results = results
