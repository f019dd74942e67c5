"""Publish and consume Waybill messages, jobs and function calls.

Use `connect` in an asyncio program and `connect_sync` in a program without an event loop. Both clients accept `def`
and `async def` handlers. All durations are seconds.
"""

from ._auth import Auth
from ._client import Client, Scoped, Worker, connect
from ._delivery import Call, CancelReason, Delivery, FunctionHandler, Handler
from ._errors import BatchError, Cancelled, Code, Outcome, Reject, RetryAfter, Snooze, WaybillError
from ._execution import ExecutionCounts, ExecutionState, ExecutionStatus, RouteStatus
from ._handle import (
    Handle, MessageCancelled, MessageDead, MessageState, MessageStatus, ResultError, ResultNotKept, ResultTimeout,
)  # fmt: skip
from ._message import Destination, Job, Message, PublishOptions, Queue, Receipt, Topic
from ._options import ConnectOptions, ListenOptions, ObserveOptions, QueueOptions, WorkOptions
from ._sync import SyncClient, SyncScoped, SyncWorker, connect_sync
from ._transaction import publish_tx, publish_tx_async

__all__ = [
    "Auth",
    "BatchError",
    "Call",
    "CancelReason",
    "Cancelled",
    "Client",
    "Code",
    "ConnectOptions",
    "Delivery",
    "Destination",
    "ExecutionCounts",
    "ExecutionState",
    "ExecutionStatus",
    "FunctionHandler",
    "Handle",
    "Handler",
    "Job",
    "ListenOptions",
    "Message",
    "MessageCancelled",
    "MessageDead",
    "MessageState",
    "MessageStatus",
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
    "SyncClient",
    "SyncScoped",
    "SyncWorker",
    "Topic",
    "WaybillError",
    "WorkOptions",
    "Worker",
    "connect",
    "connect_sync",
    "publish_tx",
    "publish_tx_async",
]
