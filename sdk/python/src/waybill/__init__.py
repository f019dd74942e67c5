"""Publish and consume Waybill messages, jobs and function calls.

Declare typed jobs and stages on an `App`, and run them with `waybill-worker`. `connect` and `connect_sync` return the
client on which an `App` is built. A `Duration` is a number of seconds or a `timedelta`.
"""

from waybill._application._app import App
from waybill._application._codec import Codec, JSONCodec
from waybill._application._declared import Invocation, Middleware
from waybill._application._job import JobHandler
from waybill._application._queues import JobQueue
from waybill._application._results import Results, ResultView
from waybill._application._schedules import ScheduleOptions
from waybill._application._scope import current_delivery, set_state
from waybill._application._serving import AppWorker, ServeOptions
from waybill._application._stage import BoundStage, StageHandler, Starter, StartOptions, WaitingStage
from waybill._client._client import Client, Scoped, SyncClient, SyncScoped, SyncWorker, Worker, connect, connect_sync
from waybill._client._control import QueueControl, QueueCounts
from waybill._client._execution import (
    AwaitedSignal,
    ExecutionCounts,
    ExecutionState,
    ExecutionStatus,
    FailedItem,
    JoinStatus,
    RouteStatus,
    StageMessage,
    StageProgress,
)
from waybill._client._handle import (
    FailedAttempt,
    Handle,
    MessageCancelled,
    MessageDead,
    MessageState,
    MessageStatus,
    ResultError,
    ResultNotKept,
    ResultTimeout,
)
from waybill._client._listing import DeadLetter, DeadLetterFilter, Listing, RunFilter
from waybill._client._receipt import BatchError, Receipt
from waybill._client._run import Run, RunCancelled, RunError, RunFailed, RunOptions
from waybill._client._transaction import close_tx, close_tx_async, publish_tx, publish_tx_async
from waybill._wire._auth import Auth
from waybill._wire._delivery import Call, CancelReason, Delivery, FunctionHandler, Handler
from waybill._wire._errors import Cancelled, Code, Duration, Outcome, Reject, RetryAfter, Snooze, WaybillError
from waybill._wire._message import Destination, Job, Message, PublishOptions, Queue, Topic
from waybill._wire._options import (
    AppOptions,
    ConnectOptions,
    CronOptions,
    HandlerOptions,
    ListenOptions,
    ObserveOptions,
    StageOptions,
    WorkOptions,
)
from waybill._wire._queue_options import JobQueueOptions, QueueOptions
from waybill._wire._run_end import RunEnd

__all__ = [
    "App",
    "AppOptions",
    "AppWorker",
    "Auth",
    "AwaitedSignal",
    "BatchError",
    "BoundStage",
    "Call",
    "CancelReason",
    "Cancelled",
    "Client",
    "Code",
    "Codec",
    "ConnectOptions",
    "CronOptions",
    "DeadLetter",
    "DeadLetterFilter",
    "Delivery",
    "Destination",
    "Duration",
    "ExecutionCounts",
    "ExecutionState",
    "ExecutionStatus",
    "FailedAttempt",
    "FailedItem",
    "FunctionHandler",
    "Handle",
    "Handler",
    "HandlerOptions",
    "Invocation",
    "JSONCodec",
    "Job",
    "JobHandler",
    "JobQueue",
    "JobQueueOptions",
    "JoinStatus",
    "ListenOptions",
    "Listing",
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
    "QueueControl",
    "QueueCounts",
    "QueueOptions",
    "Receipt",
    "Reject",
    "ResultError",
    "ResultNotKept",
    "ResultTimeout",
    "ResultView",
    "Results",
    "RetryAfter",
    "RouteStatus",
    "Run",
    "RunCancelled",
    "RunEnd",
    "RunError",
    "RunFailed",
    "RunFilter",
    "RunOptions",
    "ScheduleOptions",
    "Scoped",
    "ServeOptions",
    "Snooze",
    "StageHandler",
    "StageMessage",
    "StageOptions",
    "StageProgress",
    "StartOptions",
    "Starter",
    "SyncClient",
    "SyncScoped",
    "SyncWorker",
    "Topic",
    "WaitingStage",
    "WaybillError",
    "WorkOptions",
    "Worker",
    "close_tx",
    "close_tx_async",
    "connect",
    "connect_sync",
    "current_delivery",
    "publish_tx",
    "publish_tx_async",
    "set_state",
]
