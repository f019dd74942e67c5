"""Groups of handlers that share processes."""

import functools
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from typing import TYPE_CHECKING

from waybill._application import _setup
from waybill._application._local import Group, Handlers, Local, default_local_size, select, serve, share_line
from waybill._client._client import SyncClient
from waybill._client._consumer import Runtime
from waybill._client._executor import Remote
from waybill._client._line import Line

if TYPE_CHECKING:
    from waybill._worker._pool import Pool

__all__ = ["Group", "Local", "Pooled", "default_local_size", "partition", "select", "serve"]


@dataclass
class Pooled:
    """The handlers with one set-up hook, or those with none, and the processes that run only them."""

    handlers: Handlers
    size: int
    pool: Pool

    def start(self, runtime: Runtime) -> list[Future[None]]:
        line = Line(runtime.tracker, 0, has_processes=True)
        share_line(runtime, self.handlers, line)
        return self.pool.start(runtime.executor.io, line)

    def subscribe(self, client: SyncClient) -> None:
        for handler in self.handlers:
            label, limit = handler._label, min(handler._concurrency or self.size, self.size)
            # A run that follows one of its own handler cannot exceed that handler's limit.
            send_successor = functools.partial(self.pool.send_successor, label, label if limit < self.size else None)
            handler._subscribe(client, Remote(functools.partial(self.pool.submit, label), send_successor), limit)

    def fault(self, *, readiness: bool) -> str:
        if (hook := self.handlers[0]._hook) is None:
            return "no handler process can load the application" if self.pool.is_broken else ""
        if self.pool.is_broken:
            return f"no handler process can run the set-up hook {_setup.name_of(hook)}"
        return f"waiting for the set-up hook {_setup.name_of(hook)}" if readiness and self.pool.is_loading else ""


def partition(handlers: Handlers, concurrency: int) -> Iterator[tuple[Handlers, int]]:
    """Yield the handlers of each hook, and those without one, with their number of processes."""
    for hook in dict.fromkeys(handler._hook for handler in handlers):
        members = [handler for handler in handlers if handler._hook == hook]
        declared = max((handler._concurrency for handler in members if handler._concurrency), default=concurrency)
        yield members, concurrency if hook is None else min(declared, concurrency)
