"""Set-up hooks, which create a handler's first argument once per process."""

import asyncio
import contextlib
import inspect
from annotationlib import Format
from collections.abc import Callable, Coroutine, Hashable, Iterator
from typing import Any, NamedTuple

from waybill._wire._concurrency import log
from waybill._wire._errors import Code, WaybillError, error_text, invalid

Hook = Callable[[], object]
Runner = Callable[[Coroutine[Any, Any, None]], object]
"""Runs a coroutine to its end, on the event loop of the `async def` handlers."""


class _Resource(NamedTuple):
    value: object
    loop: asyncio.AbstractEventLoop | None = None  # on which an `async def` hook has run


_resources: dict[Hook, _Resource] = {}


def name_of(hook: Hook) -> str:
    """Return the name of a hook for logs. It omits the arguments of a `functools.partial`, which may be secret."""
    return getattr(getattr(hook, "func", hook), "__qualname__", type(hook).__name__)


def sent_signature(function: Callable[..., object], hook: Hook | None) -> inspect.Signature:
    """Return a handler's signature without the parameter that its hook fills. Raises INVALID_ARGS for a bad hook."""
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    if hook is None:
        return signature
    if not callable(hook) or not isinstance(hook, Hashable):
        raise invalid(f"invalid setup of type {type(hook).__name__}: pass a function, not the result of calling it")
    if inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook):
        raise invalid(f"the set-up hook {name_of(hook)} is a generator: return the value instead of yielding it")
    parameters = list(signature.parameters.values())
    if not parameters or parameters[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        raise invalid(f"{function!r:.80} cannot receive the result of {name_of(hook)}: add a first parameter for it")
    return signature.replace(parameters=parameters[1:])


def begin(hook: Hook | None) -> Coroutine[Any, Any, None] | None:
    """Run a hook unless this process has its result. For an `async def` hook, the caller awaits the return value.

    A result ends with the event loop that has created it. Only tests close that loop.
    """
    if hook is None:
        return None
    if (known := _resources.get(hook)) and not (known.loop and known.loop.is_closed()):
        return None
    log.info("running a set-up hook: hook=%s", name_of(hook))
    value = hook()
    if inspect.iscoroutine(value):
        return _finish(hook, value)
    _resources[hook] = _Resource(value)
    return None


async def _finish(hook: Hook, pending: Coroutine[Any, Any, object]) -> None:
    _resources[hook] = _Resource(await pending, asyncio.get_running_loop())


def load(hook: Hook, run: Runner) -> None:
    """Run a hook for a worker, unless this process has its result. Logs its exception, and raises UNAVAILABLE."""
    try:
        if pending := begin(hook):
            run(pending)
    except BaseException as error:  # a hook may call sys.exit
        log.exception("set-up hook failed: hook=%s", name_of(hook))
        raise WaybillError(Code.UNAVAILABLE, f"the set-up hook {name_of(hook)} failed: {error_text(error)}") from error


def arguments(hook: Hook | None) -> tuple[object, ...]:
    """Return the positional arguments of a handler whose hook has run."""
    return () if hook is None else (_resources[hook].value,)


@contextlib.contextmanager
def override_setup(hook: Hook, value: object) -> Iterator[None]:
    """Pass `value` to the handlers that name a set-up hook, instead of running it, in a `with` block.

    It affects only this process. With `Mesh.serve`, the block must last as long as those handlers receive messages.
    """
    previous = _resources.get(hook)
    _resources[hook] = _Resource(value)
    try:
        yield
    finally:
        del _resources[hook]
        if previous:
            _resources[hook] = previous
