"""Publish and consume Waybill messages, jobs and function calls.

Declare typed jobs and stages on an `App`, and run them with `waybill-worker`. `connect` and `connect_sync` return the
client on which an `App` is built. All durations are seconds.
"""

from ._app import App, Invocation, JobHandler, Middleware, StageHandler, current_delivery
from ._auth import Auth
from ._client import Client, Scoped, Worker, connect
from ._codec import Codec, JSONCodec
from ._delivery import Call, CancelReason, Delivery, FunctionHandler, Handler
from ._errors import BatchError, Cancelled, Code, Outcome, Reject, RetryAfter, Snooze, WaybillError
from ._execution import ExecutionCounts, ExecutionState, ExecutionStatus, RouteStatus
from ._handle import (
    Handle, MessageCancelled, MessageDead, MessageState, MessageStatus, ResultError, ResultNotKept, ResultTimeout,
)  # fmt: skip
from ._message import Destination, Job, Message, PublishOptions, Queue, Receipt, Topic
from ._options import ConnectOptions, HandlerOptions, ListenOptions, ObserveOptions, QueueOptions, WorkOptions
from ._sync import SyncClient, SyncScoped, SyncWorker, connect_sync
from ._transaction import publish_tx, publish_tx_async

__all__ = [
    "App",
    "Auth",
    "BatchError",
    "Call",
    "CancelReason",
    "Cancelled",
    "Client",
    "Code",
    "Codec",
    "ConnectOptions",
    "Delivery",
    "Destination",
    "ExecutionCounts",
    "ExecutionState",
    "ExecutionStatus",
    "FunctionHandler",
    "Handle",
    "Handler",
    "HandlerOptions",
    "Invocation",
    "JSONCodec",
    "Job",
    "JobHandler",
    "ListenOptions",
    "Message",
    "MessageCancelled",
    "MessageDead",
    "MessageState",
    "MessageStatus",
    "Middleware",
    "ObserveOptions",
    "Outcome",
    "PublishOptions",
    "Queue",
    "QueueOptions",
    "Receipt",
    "Reject",
    "ResultError",
    "ResultNotKept",
    "ResultTimeout",
    "RetryAfter",
    "RouteStatus",
    "Scoped",
    "Snooze",
    "StageHandler",
    "SyncClient",
    "SyncScoped",
    "SyncWorker",
    "Topic",
    "WaybillError",
    "WorkOptions",
    "Worker",
    "connect",
    "connect_sync",
    "current_delivery",
    "publish_tx",
    "publish_tx_async",
]
