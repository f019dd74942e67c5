"""A worker inside the application's own program."""

import asyncio
from collections.abc import Collection
from typing import Self, TypedDict

from waybill._application import _background, _local, _log_records
from waybill._client._client import Client, SyncClient
from waybill._client._core import BlockingWaiter, Connector
from waybill._wire import _options
from waybill._wire._concurrency import Mailbox
from waybill._wire._errors import Duration, closed, invalid


class ServeOptions(TypedDict, total=False):
    """The options of `App.serve`. None has the same effect as omitting an option."""

    concurrency: int | None
    """The most runs of all handlers together. The default is 10, or the highest `concurrency` that a handler sets."""
    only: Collection[str] | None
    """The names of the jobs and stages to run. The default is all."""
    drain_timeout: Duration | None
    """Seconds for which `stop` waits for running handlers. The default is that of the `App`."""


class AppWorker:
    """A running worker, from `App.serve`. Leaving its `with` or `async with` block stops it."""

    def __init__(self, client: SyncClient) -> None:
        self._client = client

    def stop(self) -> None:
        """Stop gracefully, as `Client.close` does. It is idempotent, and any thread but a handler's can call it.

        It waits up to `drain_timeout` for running handlers. It then cancels them, and requeues their messages without
        consuming an attempt. Raises TIMEOUT if a handler is still running 5 s later. The application can still enqueue.
        """
        self._client.close()

    async def stop_async(self) -> None:
        """The awaitable form of `stop`. Use it after `serve_async`, because `stop` would block the handlers' loop."""
        await self._client.aio.close()

    def wait(self) -> None:
        """Wait until the worker has stopped. Raises FORBIDDEN if it has stopped because its key is no longer valid."""
        self._client.wait_closed()

    async def wait_async(self) -> None:
        """The awaitable form of `wait`."""
        await self._client.aio.wait_closed()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.stop_async()


class _SubscribingWaiter(BlockingWaiter):
    """Blocks its thread, but binds `async def` handlers to the event loop of another one."""

    def __init__(self, mailbox: Mailbox | None) -> None:
        self._mailbox = mailbox

    def mailbox(self) -> Mailbox | None:
        return self._mailbox


class Launch:
    """The start of one worker. `mailbox` belongs to the caller's event loop, if that runs the `async def` handlers."""

    def __init__(self, app: _local.Servable, options: ServeOptions, mailbox: Mailbox | None = None) -> None:
        _options.check_known("serve", options, ServeOptions.__optional_keys__)
        if isinstance(only := options.get("only"), str) or (only is not None and not only):
            raise invalid(f"invalid only {only!r:.80}: pass a list of one or more names")
        handlers, concurrency = _local.select(app, only or ()), options.get("concurrency")
        if concurrency is None:
            concurrency = _local.default_local_size(handlers)
        size = _options.integer("concurrency", concurrency, 1, _options.MAX_CONCURRENCY)
        url, settings = app._settings()
        if (drain_timeout := options.get("drain_timeout")) is not None:
            settings["drain_timeout"] = drain_timeout
        self._app = app
        self._group = _local.Local(handlers, size, mailbox=mailbox)
        # Handlers publish through the application's own connection, which outlasts this one.
        self._connector = Connector(lambda: (url, settings))

    def start(self) -> AppWorker:
        """Block until the worker is ready."""
        _log_records.add_fields()
        _background.install()
        for handler in self._group.handlers:
            handler._prepare()
        self._app._blobs.prepare()
        subscriber = SyncClient(self._connector)
        subscriber._wrapped = Client(self._connector, _SubscribingWaiter(self._group.mailbox))
        try:
            _local.serve(self._app, subscriber, [self._group])
            if self._connector.is_closed:  # a cancellation has preceded the connection
                raise closed()
        except BaseException:
            self._connector.begin_close()
            raise
        return AppWorker(SyncClient(self._connector))

    async def start_async(self) -> AppWorker:
        """Like `start`, but leave the caller's event loop free for the hooks and handlers."""
        try:
            return await asyncio.to_thread(self.start)
        except asyncio.CancelledError:
            self._connector.begin_close()
            raise
