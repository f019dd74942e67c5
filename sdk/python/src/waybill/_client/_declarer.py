"""Creates the queues of an application for a producer that runs before any worker. It runs on the I/O thread."""

from waybill._wire._connection import Connection
from waybill._wire._errors import Code, WaybillError
from waybill._wire._message import Declaration


class Declarer:
    """Sends the declarations of producers, which never change an existing queue."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.declared: set[str] = set()
        """The queues whose declaration the registry has answered. Any thread can use it."""

    async def declare(self, declaration: Declaration) -> None:
        """Create a queue unless it exists. Call it before the message is sent, because its errors state so."""
        queue = declaration.queue
        try:
            await self._connection.request("registry.define", declaration._asdict(), f"declare the queue {queue}")
        except WaybillError as error:
            if error.code is Code.TIMEOUT:
                reason = f"the mesh did not confirm the queue {queue} (check `waybill cluster status`)"
                raise WaybillError(Code.UNAVAILABLE, f"the message was not stored, because {reason}") from error
            if error.code is not Code.FORBIDDEN:  # the user may still be allowed to publish
                raise
        self.declared.add(queue)
