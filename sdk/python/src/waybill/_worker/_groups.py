"""Groups of handlers that share processes. A worker subscribes only once all its set-up hooks have run."""

import asyncio
import functools
import threading
from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from waybill._application import _setup
from waybill._application._app import App
from waybill._application._declared import Declared
from waybill._client import _signals
from waybill._client._client import SyncClient
from waybill._client._consumer import Runtime
from waybill._client._executor import Executor, Remote
from waybill._client._line import Line
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import closed, invalid
from waybill._wire._options import DEFAULT_CONCURRENCY

if TYPE_CHECKING:
    from waybill._worker._pool import Pool

type Handlers = list[Declared[..., Any, Any]]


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

    def start(self, runtime: Runtime) -> list[Future[None]]:
        _share(runtime, self.handlers, Line(runtime.tracker, self.size))
        loaded: Future[None] = Future()
        # A hook cannot be cancelled, so a shutdown leaves its thread behind.
        threading.Thread(target=self._load, args=(runtime.executor, loaded), name="waybill-setup", daemon=True).start()
        return [loaded]

    def _load(self, executor: Executor, loaded: Future[None]) -> None:
        def run(coroutine: Coroutine[Any, Any, None]) -> None:
            asyncio.run_coroutine_threadsafe(coroutine, executor.own_mailbox().loop).result()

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


@dataclass
class Pooled:
    """The handlers with one set-up hook, or those with none, and the processes that run only them."""

    handlers: Handlers
    size: int
    pool: Pool

    def start(self, runtime: Runtime) -> list[Future[None]]:
        line = Line(runtime.tracker, 0, has_processes=True)
        _share(runtime, self.handlers, line)
        return self.pool.start(runtime.executor.io, line)

    def subscribe(self, client: SyncClient) -> None:
        for handler in self.handlers:
            run = Remote(functools.partial(self.pool.submit, handler._label))
            handler._subscribe(client, run, min(handler._concurrency or self.size, self.size))

    def fault(self, *, readiness: bool) -> str:
        if (hook := self.handlers[0]._hook) is None:
            return "no handler process can load the application" if self.pool.is_broken else ""
        if self.pool.is_broken:
            return f"no handler process can run the set-up hook {_setup.name_of(hook)}"
        return f"waiting for the set-up hook {_setup.name_of(hook)}" if readiness and self.pool.is_loading else ""


def _share(runtime: Runtime, handlers: Handlers, line: Line) -> None:
    runtime.shared_lines.update({handler._label: line for handler in handlers})


def default_local_size(handlers: Handlers) -> int:
    """Return the default capacity of a `Local` group, within which each handler can reach its own `concurrency`."""
    return max(DEFAULT_CONCURRENCY, *(handler._concurrency or 0 for handler in handlers))


def select(app: App, only: Collection[str] = ()) -> Handlers:
    """Return the handlers with these names, or all of them if there are no names."""
    handlers = [handler for handler in app._handlers.values() if not only or handler.name in only]
    if unknown := set(only) - {handler.name for handler in handlers}:
        raise invalid(f"the application has no job or stage {min(unknown)!r}")
    if not handlers:
        raise invalid("the application has no handlers: import the modules that declare its jobs and stages")
    return handlers


def partition(handlers: Handlers, concurrency: int) -> Iterator[tuple[Handlers, int]]:
    """Yield the handlers of each hook, and those without one, with their number of processes."""
    for hook in dict.fromkeys(handler._hook for handler in handlers):
        members = [handler for handler in handlers if handler._hook == hook]
        declared = max((handler._concurrency for handler in members if handler._concurrency), default=concurrency)
        yield members, concurrency if hook is None else min(declared, concurrency)


def serve(app: App, client: SyncClient, groups: Sequence[Group]) -> None:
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
