/**
 * Publishes and consumes Waybill messages, jobs and function calls.
 *
 * Declare typed jobs and stages on the {@link App} that {@link createApp} returns, and run them with `waybill-worker`.
 * {@link connect} returns the {@link Client} on which an application is built.
 *
 * @module
 */

import "./wire/bundle.js";

export { type App, type AppOptions, createApp } from "./application/app.js";
export type { BoundStage } from "./application/bound-stage.js";
export type {
  Declaration,
  ExternalOptions,
  InputOf,
  Job,
  JobContext,
  JobOptions,
  Middleware,
  ResultOf,
  Stage,
  StageContext,
  StageOptions,
} from "./application/declaration.js";
export { type EndingOptions, RunEnd } from "./application/ending.js";
export { type HandlerLogger, logFields } from "./application/handler-log.js";
export type { DeadLetter, DeadLetterFilter, RunFilter } from "./application/listings.js";
export type { PurgeOptions, QueueControl, QueueCounts } from "./application/queue-control.js";
export type { JobQueue } from "./application/queues.js";
export type { ResultSource, Results, ResultsOf } from "./application/results.js";
export {
  type RerunOptions,
  type Run,
  RunError,
  type RunStatusOptions,
} from "./application/run.js";
export type { CronOptions, ScheduleOptions } from "./application/schedules.js";
export type { Schema } from "./application/schema.js";
export type { AppWorker, ServeOptions } from "./application/serving.js";
export type { SetupHook, WorkerOptions } from "./application/setup.js";
export type { CloseRunOptions, StartOptions, StartTxOptions } from "./application/start.js";
export { BatchError, type Client, connect } from "./client/client.js";
export type { Delivery, ExecutionHandler, Handler } from "./client/delivery.js";
export type {
  AwaitedSignal,
  EndReason,
  ExecutionCounts,
  ExecutionState,
  ExecutionStatus,
  FailedItem,
  JoinStatus,
  RouteStatus,
  StageMessage,
  StageProgress,
  WaitReason,
} from "./client/execution-status.js";
export type { FunctionContext, FunctionHandler, ServedFunction } from "./client/functions.js";
export {
  type MessageHandle,
  type MessageState,
  type MessageStatus,
  type Receipt,
  ResultError,
} from "./client/handle.js";
export { Outcome } from "./client/invoke.js";
export type {
  AbortOptions,
  CloseExecutionOptions,
  ConnectOptions,
  DefineOptions,
  EnqueueOptions,
  HandleOptions,
  ListenOptions,
  ObserveFunctionOptions,
  ObserveOptions,
  PublishOptions,
  RequestOptions,
  SignalOptions,
  StopOptions,
  SubscriptionOptions,
  WorkOptions,
} from "./client/options.js";
export type { JobQueueOptions, OnDeadLetter, QueueOptions } from "./client/queue-options.js";
export type { ScopedClient } from "./client/scoped.js";
export { closeTx, publishTx, type Transaction } from "./client/transaction.js";
export type { Worker } from "./client/worker.js";
export { type AuthOptions, authFromEnv } from "./wire/auth.js";
export { type Codec, jsonCodec, type Payload } from "./wire/codec.js";
export {
  type ErrorCode,
  HandlerAbortError,
  RejectError,
  RetryAfterError,
  SnoozeError,
  WaybillError,
} from "./wire/errors.js";
export type { Labels } from "./wire/labels.js";
export type { Logger } from "./wire/logger.js";
export type { Destination, EndJob, HeldOptions, Message, MessageOptions, SignalWaitOptions } from "./wire/message.js";
export { job, queue, topic } from "./wire/message.js";
export { activeContext, withContext } from "./wire/tracing.js";
