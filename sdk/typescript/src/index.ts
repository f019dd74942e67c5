/**
 * Publishes and consumes Waybill messages, jobs and function calls.
 *
 * Declare typed jobs and stages on the {@link App} that {@link createApp} returns, and run them with `waybill-worker`.
 * {@link connect} returns the {@link Client} on which an application is built.
 *
 * @module
 */

export { type App, type AppOptions, createApp } from "./app.js";
export { authFromEnv, type AuthOptions } from "./auth.js";
export { BatchError, type Client, connect } from "./client.js";
export { type Codec, jsonCodec } from "./codec.js";
export type {
  Job,
  JobContext,
  JobOptions,
  Middleware,
  Schema,
  Stage,
  StageContext,
  StageOptions,
} from "./declaration.js";
export type { Declaration, ResultOf } from "./declaration.js";
export type { Delivery, ExecutionHandler, Handler } from "./delivery.js";
export {
  type ErrorCode,
  HandlerAbortError,
  RejectError,
  RetryAfterError,
  SnoozeError,
  WaybillError,
} from "./errors.js";
export type { ExecutionCounts, ExecutionState, ExecutionStatus, RouteStatus } from "./execution.js";
export type { FunctionContext, FunctionHandler, ServedFunction } from "./functions.js";
export { type MessageHandle, type MessageState, type MessageStatus, ResultError } from "./handle.js";
export { Outcome } from "./invoke.js";
export type { Logger } from "./logger.js";
export { job, queue, topic } from "./message.js";
export type { Destination, Message, MessageOptions, Payload, Receipt } from "./message.js";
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
  OnDeadLetter,
  PublishOptions,
  QueueOptions,
  RequestOptions,
  StopOptions,
  SubscriptionOptions,
  WorkOptions,
} from "./options.js";
export type { ScopedClient } from "./scoped.js";
export { activeContext, withContext } from "./tracing.js";
export { publishTx, type Transaction } from "./transaction.js";
export type { Worker } from "./worker.js";
