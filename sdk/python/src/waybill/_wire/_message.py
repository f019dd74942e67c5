"""Destinations, messages to publish and their confirmations."""

import hashlib
import json
import re
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple, Protocol, TypedDict, Unpack

from waybill._wire import _labels, _names
from waybill._wire._errors import Code, Duration, WaybillError, invalid, milliseconds
from waybill._wire._options import check_known, integer, milliseconds_in_year
from waybill._wire._run_end import RunEnd

_MAX_HEADER_BYTES = 64 << 10
_MAX_ON_END_BYTES = 4 << 10
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_HEADER_VALUE_FAULT = re.compile(r"[\r\n\0\ud800-\udfff]|\A\s|\s\Z")


class Declaration(NamedTuple):
    """The request with which a producer creates a queue of its application."""

    application: str
    queue: str
    options: Mapping[str, object]


class Destination:
    """Where a message is published: a `Queue`, a `Topic` or a `Job`. The constructors raise INVALID_NAME."""

    __slots__ = ("_declaration", "_function", "_offload", "_shard_key", "_subject", "name")

    def __init__(self, name: str, subject: str, shard_key: str, function: str = "") -> None:
        self.name = name
        """The full name, such as `/queue/run-1/orders`."""
        self._subject = subject
        self._shard_key = shard_key
        self._function = function
        self._declaration: Declaration | None = None
        self._offload: Callable[[bytes, Any], Awaitable[bytes]] | None = None  # set if its application has blobs

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    def _describe_publish(self) -> str:
        """Return the action for a FORBIDDEN error, with each name that a restriction can deny."""
        if self._function:
            return f"enqueue jobs for namespace {self._subject.split('.')[1]} in {self.name}"
        return f"publish to {self.name}"


class Queue(Destination):
    """A route (a queue name) within an execution (one run of a pipeline)."""

    __slots__ = ()

    def __init__(self, execution: str, route: str) -> None:
        route = _names.route(execution, route)
        super().__init__(f"/queue/{execution}/{route}", f"queue.{execution}.{route}", execution)


class Topic(Destination):
    """A topic. Each of its subscribers receives a copy of every message."""

    __slots__ = ()

    def __init__(self, name: str) -> None:
        name = _names.topic(name)
        super().__init__(f"/topic/{name}", f"topic.{name}", f"{name}::".partition("::")[0])


class Job(Destination):
    """The jobs of a function in a named queue. A job's payload is the function's JSON input."""

    __slots__ = ()

    def __init__(self, queue: str, namespace: str, function: str) -> None:
        name = f"/jobs/{_names.QUEUE.check(queue)}"
        subject = f"job.{_names.NAMESPACE.check(namespace)}.{queue}"
        super().__init__(name, subject, name, _names.FUNCTION.check(function))


class _EndJob(Protocol):
    """Matches a job from `App.job` that needs no other argument than a `RunEnd`."""

    def enqueue(self, end: RunEnd, /) -> object: ...
    def _end_message(self) -> Message: ...


type EndHandler = _EndJob | Message
"""An `on_end` job: one from `App.job` that takes a `RunEnd`, the result of its `bind`, or a `Message`."""


class PublishOptions(TypedDict, total=False):
    """The options of a published message. None has the same effect as omitting an option."""

    headers: Mapping[str, str] | None
    """Delivered unchanged. Names that the mesh or a broker interprets fail with RESERVED_HEADER."""
    dedup_id: str | None
    """A second publish with this id to the same destination within two minutes is not stored. At most 512 bytes."""
    unique_key: str | None
    """The publish is not stored while a message with this key waits, and waits for one that runs. At most 256 bytes."""
    once_key: str | None
    """Of the messages with this key for one route of an execution, only the first is stored. It can be any text."""
    replace: bool | None
    """Store the message even if its `unique_key` is held, and discard the pending one. With `delay`, this debounces."""
    delay: Duration | None
    """Seconds by which delivery is delayed, up to ten years."""
    deliver_at: datetime | None
    """The earliest time of delivery, with a time zone. It cannot be combined with `delay`."""
    ttl: Duration | None
    """Discards the message unless its first attempt starts within this many seconds after it is due."""
    expires_at: datetime | None
    """Discards the message unless its first attempt starts by this time. It cannot be combined with `ttl`."""
    group: str | None
    """The message group. A FIFO queue delivers each group in order. At most 256 bytes."""
    priority: int | None
    """0 (the default) to 255. A queue with `max_priority` delivers higher values first."""
    receipt: str | None
    """An id that is delivered with a job. At most 256 bytes."""
    labels: Mapping[str, str] | None
    """Names and values that reach the message's logs, spans and dead letter. Those of a run's first message become the
    labels of the run. At most 8, of 256 bytes in total."""
    on_end: EndHandler | None
    """For a job: another job of its application, which is stored when this one succeeds, becomes a dead letter, expires
    or is cancelled. It takes a `RunEnd`, and the arguments of its `bind`, up to 4 KiB with its names."""


_MAX_SIGNAL_NAMES = 16


class Signal(NamedTuple):
    """The signals for the first of which a follow-up waits, and the limit of that wait in seconds."""

    name: str | tuple[str, ...]
    timeout: Duration | None
    peek: bool = False

    def headers(self) -> dict[str, str]:
        """Return the follow-up's headers. Raises INVALID_ARGS."""
        names = [_names.signal(name) for name in (self.name if isinstance(self.name, tuple) else (self.name,))]
        if not 0 < len(names) <= _MAX_SIGNAL_NAMES or len(set(names)) < len(names):
            raise invalid(f"invalid signals {names!r:.80}: name 1 to {_MAX_SIGNAL_NAMES} signals, each once")
        if not isinstance(self.peek, bool):
            raise invalid(f"invalid peek {self.peek!r:.80}: pass True or False")
        headers = {"Waybill-Signal": " ".join(names), "X-Waybill-Signal-Mode": "peek" if self.peek else "take"}
        if self.timeout is not None:
            headers["Waybill-Signal-Timeout-Ms"] = str(milliseconds_in_year("timeout", self.timeout))
        return headers


class Confirmation(NamedTuple):
    """The mesh's reply to a publish."""

    message_id: str
    duplicate: bool
    """Whether nothing was stored because of `once_key`, `dedup_id` or `unique_key`. For the last two, `message_id` is
    then the earlier message's."""
    listeners: int
    """The number of the topic's subscribers, or of the queue's consumers."""
    broker: str
    durability: str
    """The weakest stored copy: `fsync`, `replicated`, `interval`, `memory` or `none`."""
    key_held: bool = False
    """Whether nothing was stored because the pending message `message_id` holds the `unique_key`."""
    replaced: str | None = None
    """The id of the pending message that this one has replaced."""


def handle_of(to: Destination, message_id: str) -> str:
    """Return the handle of a message, or an empty string for a topic."""
    _, kind, *names = to.name.split("/")
    return "" if kind == "topic" else ".".join(("job" if kind == "jobs" else kind, *names, message_id))


class Message:
    """A message for `publish_many` or `close_execution`. Text is encoded as UTF-8. Raises if an option is invalid."""

    __slots__ = ("_headers", "_options", "data", "to")

    def __init__(self, to: Destination, data: bytes | str, **options: Unpack[PublishOptions]) -> None:
        if not isinstance(to, Destination):
            raise invalid(f"invalid destination {to!r:.80}: use waybill.Queue, waybill.Topic or waybill.Job")
        self.to = to
        self.data = payload(data)
        self._options = options
        self._headers = _encode_options(to, options) if options else {}
        if to._function:
            self._headers["Waybill-Function"] = to._function

    def _end_message(self) -> Message:
        return self

    def _declared_queues(self) -> list[Destination]:
        """Return the destinations whose queues a producer creates for this message."""
        on_end = self._options.get("on_end")
        return [to for to in (self.to, on_end and on_end._end_message().to) if to and to._declaration]


def end_message(job: object) -> Message:
    """Return the message of an `on_end` job, whose payload holds its arguments. Raises INVALID_ARGS."""
    if not hasattr(job, "_end_message"):
        raise invalid(f"invalid on_end of type {type(job).__name__}: pass a function that App.job has declared")
    message: Message = job._end_message()
    if not isinstance(message.to, Job):
        raise invalid(f"invalid destination {message.to.name} of on_end: pass a job")
    return message


def encode_end_job(job: Message, headers: Mapping[str, str]) -> dict[str, object]:
    """Return the wire form of an `on_end` job with these headers. Raises INVALID_ARGS."""
    _, namespace, queue = job.to._subject.split(".", 2)
    headers = {name: value for name, value in headers.items() if name != "Waybill-Function"}
    fields: dict[str, object] = {"queue": queue, "namespace": namespace, "function": job.to._function}
    try:
        return fields | {"headers": headers} | ({"args": json.loads(job.data, parse_constant=int)} if job.data else {})
    except ValueError:
        raise invalid("the payload of on_end is not valid JSON: pass one JSON value, or no payload") from None


def _on_end(to: Destination, option: object) -> str:
    if not to._function:
        raise invalid("on_end is only valid for jobs: for a run, pass it to the start or the close")
    job = end_message(option)
    text = json.dumps(encode_end_job(job, job._headers), ensure_ascii=False, separators=(",", ":"))
    if (size := len(payload(text))) > _MAX_ON_END_BYTES:
        remedy = "pass a reference as its argument"
        raise WaybillError(Code.LIMIT_EXCEEDED, f"on_end has {size} bytes, more than {_MAX_ON_END_BYTES}: {remedy}")
    return text


def payload(data: object) -> bytes:
    """Convert a payload to bytes."""
    if isinstance(data, bytes):
        return data
    if isinstance(data, (bytearray, memoryview)):
        return bytes(data)
    if not isinstance(data, str):
        raise invalid(f"invalid payload of type {type(data).__name__}: use bytes or str, for example from json.dumps")
    try:
        return data.encode()
    except UnicodeEncodeError as error:
        raise invalid(f"the payload cannot be encoded as UTF-8: {error}") from None


def header_bytes(headers: Mapping[str, str]) -> int:
    """Return the size of headers in a NATS message."""
    return len("NATS/1.0\r\n\r\n") + sum(len(name) + len(value.encode()) + 4 for name, value in headers.items())


def _encode_options(to: Destination, options: PublishOptions) -> dict[str, str]:
    check_known("a publish", options, PublishOptions.__optional_keys__)
    headers = _check_headers(given) if (given := options.get("headers")) is not None else {}
    if (dedup_id := options.get("dedup_id")) is not None:
        headers["Nats-Msg-Id"] = _identifier("dedup_id", dedup_id, 512)
    if (unique_key := options.get("unique_key")) is not None:
        headers["Waybill-Unique-Key"] = _identifier("unique_key", unique_key, 256)
    if (once_key := options.get("once_key")) is not None:
        headers["Waybill-Once-Key"] = _once_key(to, once_key)
    if (replace := options.get("replace")) is not None and replace is not False:
        if replace is not True or unique_key is None:
            raise invalid(f"invalid replace {replace!r:.80}: must be True or False, and needs a unique_key")
        headers["Waybill-Unique-Replace"] = "true"
    if (group := options.get("group")) is not None:
        headers["Waybill-Group"] = _identifier("group", group, 256)
    if (priority := options.get("priority")) is not None:
        headers["Waybill-Priority"] = str(integer("priority", priority, 0, 255))
    if (receipt := options.get("receipt")) is not None:
        if not to._function:
            raise invalid("receipt is only valid for jobs: publish to a waybill.Job")
        headers["Waybill-Receipt"] = _identifier("receipt", receipt, 256)
    if (labels := options.get("labels")) is not None and (text := _labels.encode(labels)):
        headers[_labels.HEADER] = text
    if (on_end := options.get("on_end")) is not None:
        headers["Waybill-On-End"] = _on_end(to, on_end)
    return headers | _encode_times(options)


def _once_key(to: Destination, text: object) -> str:
    if not isinstance(to, Queue) or not isinstance(text, str):
        raise invalid(f"invalid once_key {text!r:.80}: must be a string, in a message for a route of an execution")
    if re.fullmatch("[!-~]{1,256}", text) and not text.startswith("sha256:"):
        return text
    return "sha256:" + hashlib.sha256(payload(text)).hexdigest()


def _encode_times(options: PublishOptions) -> dict[str, str]:
    headers = {}
    delay, deliver_at = options.get("delay"), options.get("deliver_at")
    if delay is not None and deliver_at is not None:
        raise invalid("both delay and deliver_at are set: use only one")
    if delay is not None and (delay_ms := milliseconds("delay", delay, minimum=0)):
        headers["Waybill-Delay-Ms"] = str(delay_ms)
    if deliver_at is not None:
        headers["Waybill-Deliver-At"] = _timestamp("deliver_at", deliver_at)
    ttl, expires_at = options.get("ttl"), options.get("expires_at")
    if ttl is not None and expires_at is not None:
        raise invalid("both ttl and expires_at are set: use only one")
    if ttl is not None:
        headers["Waybill-Ttl-Ms"] = str(milliseconds("ttl", ttl))
    if expires_at is not None:
        headers["Waybill-Expires-At"] = _timestamp("expires_at", expires_at)
    return headers


def _timestamp(option: str, value: object) -> str:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise invalid(f"invalid {option} {value!r}: must be a datetime with a time zone")
    return value.astimezone(UTC).isoformat()


def _check_headers(headers: object) -> dict[str, str]:
    """Validate the application's headers. The mesh also rejects the names that a broker would interpret."""
    if not isinstance(headers, Mapping):
        raise invalid(f"invalid headers of type {type(headers).__name__}: use a dict of strings")
    for name, value in headers.items():
        if not isinstance(name, str) or not _HEADER_NAME.fullmatch(name):
            raise invalid(f"header name {name!r:.80} is malformed: use only letters, digits and !#$%&'*+-.^_`|~")
        if name.lower().startswith(("nats-", "waybill-")):
            raise WaybillError(
                Code.RESERVED_HEADER, f"header {name!r:.80} is reserved: rename it, or use the corresponding option"
            )
        _check_value(f"header {name!r:.80}", value)
    if (size := header_bytes(headers)) > _MAX_HEADER_BYTES:
        raise WaybillError(Code.LIMIT_EXCEEDED, f"headers of {size} bytes exceed the limit of {_MAX_HEADER_BYTES}")
    return dict(headers)


def _check_value(what: str, value: object) -> str:
    if not isinstance(value, str):
        raise invalid(f"invalid {what} of type {type(value).__name__}: must be a string")
    if _HEADER_VALUE_FAULT.search(value):
        raise invalid(f"{what} has CR, LF, NUL, a surrogate, or leading or trailing white space: encode it")
    return value


def _identifier(option: str, value: object, limit: int) -> str:
    text = _check_value(option, value)
    if not text:
        raise invalid(f"{option} is empty: omit it")
    if (size := len(text.encode())) > limit:
        raise WaybillError(Code.LIMIT_EXCEEDED, f"{option} is {size} bytes long, more than {limit}: use a hash of it")
    return text
