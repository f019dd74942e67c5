"""Groups of handlers in this process, and the start of a worker. It subscribes once all its set-up hooks have run."""

import asyncio
import threading
from collections.abc import Callable, Collection, Coroutine, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Protocol

from waybill._application import _setup
from waybill._application._declared import Declared, Owner
from waybill._client import _signals
from waybill._client._client import SyncClient
from waybill._client._consumer import Runtime
from waybill._client._executor import Executor
from waybill._client._line import Line
from waybill._wire._concurrency import Mailbox, run_inline
from waybill._wire._errors import closed, invalid
from waybill._wire._options import DEFAULT_CONCURRENCY, ConnectOptions

type Handlers = list[Declared[..., Any, Any]]


class Servable(Owner, Protocol):
    """The parts of an `App` that a worker uses."""

    def _declaration(self, served: Collection[Declared[..., Any, Any]], capacity: int) -> dict[str, Any]: ...
    def _settings(self) -> tuple[str, ConnectOptions]: ...


class Group(Protocol):
    """Handlers that run in the same processes."""

    handlers: Handlers
    size: int
    """The most runs at once, of all handlers together."""

    def start(self, runtime: Runtime) -> list[Future[None]]:
        """Begin to load. The group is ready once all futures have succeeded."""

    def subscribe(self, client: SyncClient) -> None:
        """Add the handlers to the client, which registers all groups together."""

    def fault(self, *, readiness: bool) -> str:
        """Return why the group is not alive or, with `readiness`, not ready. Otherwise return an empty string."""


@dataclass
class Local:
    """Handlers in the worker's own process."""

    handlers: Handlers
    size: int
    after_hooks: Callable[[], object] = lambda: None
    mailbox: Mailbox | None = None
    """Belongs to the event loop of the `async def` hooks. The default is the client's own."""

    def start(self, runtime: Runtime) -> list[Future[None]]:
        share_line(runtime, self.handlers, Line(runtime.tracker, self.size))
        loaded: Future[None] = Future()
        # A hook cannot be cancelled, so a shutdown leaves its thread behind.
        threading.Thread(target=self._load, args=(runtime.executor, loaded), name="waybill-setup", daemon=True).start()
        return [loaded]

    def _load(self, executor: Executor, loaded: Future[None]) -> None:
        def run(coroutine: Coroutine[Any, Any, None]) -> None:
            asyncio.run_coroutine_threadsafe(coroutine, (self.mailbox or executor.own_mailbox()).loop).result()

        try:
            for handler in self.handlers:
                if handler._hook is not None:
                    _setup.load(handler._hook, run)
            self.after_hooks()
        except Exception as error:
            loaded.set_exception(error)
        else:
            loaded.set_result(None)

    def subscribe(self, client: SyncClient) -> None:
        for handler in self.handlers:
            run = handler._run_async if handler._is_async else handler._run
            handler._subscribe(client, run, min(handler._concurrency or self.size, self.size))

    def fault(self, *, readiness: bool) -> str:
        return ""


def share_line(runtime: Runtime, handlers: Handlers, line: Line) -> None:
    runtime.shared_lines.update({handler._label: line for handler in handlers})


def default_local_size(handlers: Handlers) -> int:
    """Return the default capacity of a `Local` group, within which each handler can reach its own `concurrency`."""
    return max(DEFAULT_CONCURRENCY, *(handler._concurrency or 0 for handler in handlers))


def select(app: Servable, only: Collection[str] = ()) -> Handlers:
    """Return the handlers with these names, or all of them if there are no names."""
    handlers = [handler for handler in app._handlers.values() if not only or handler.name in only]
    if unknown := set(only) - {handler.name for handler in handlers}:
        raise invalid(f"the application has no job or stage {min(unknown)!r}")
    if not handlers:
        raise invalid("the application has no handlers: import the modules that declare its jobs and stages")
    return handlers


def serve(app: Servable, client: SyncClient, groups: Sequence[Group]) -> None:
    """Load all groups, and then subscribe them. Raises if one fails to load, or if the client closes meanwhile.

    The registration declares the application's options, which a worker that fails to start must not change.
    """
    core = run_inline(client._wrapped._connector.open(client._wrapped._waiter))
    loading: set[Future[Any]] = {future for group in groups for future in group.start(core.runtime)}
    while loading:
        done = _signals.wait_first([*loading, core.closed])
        if core.is_closing:  # the signal may also have ended a process that was starting
            raise closed()
        done.result()
        loading.remove(done)
    capacity = sum(group.size for group in groups)
    core.session.application = app._declaration([handler for group in groups for handler in group.handlers], capacity)
    for group in groups:
        group.subscribe(client)
    run_inline(client._wrapped._waiter.result(core.submit(core.session.register_application)))
