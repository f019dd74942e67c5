import type { TracerProvider } from "@opentelemetry/api";
import { type Limit, limitOf } from "../wire/async.js";
import { type AuthOptions, checkAuth } from "../wire/auth.js";
import type { Codec } from "../wire/codec.js";
import { invalidArgs, quote, WaybillError } from "../wire/errors.js";
import type { Logger } from "../wire/logger.js";
import {
  type Destination,
  destinationRule,
  type HeldOptions,
  type MessageOptions,
  messageRules,
  type Payload,
} from "../wire/message.js";
import { choice, type Parser, parse, rate } from "../wire/text.js";
import * as is from "../wire/validate.js";

export interface AbortOptions {
  /** Stops the operation, which then rejects with the signal's reason. The operation may still have taken effect. */
  signal?: AbortSignal | undefined;
}

export interface RequestOptions extends AbortOptions {
  /** Limits the operation, in milliseconds. The default is 10 s. On a cluster it is 25 s, except for `call`. */
  timeoutMs?: number | undefined;
}

/** The options with which a signal is sent. */
export interface SignalOptions extends RequestOptions {
  /** Distinguishes the signals of one name, such as the messages of a chat. At most 256 bytes. */
  id?: string | undefined;
  /**
   * Corrects the value of the signal with this name and id, and runs its message again. That message must be a dead
   * letter, or have been handed back.
   */
  replace?: boolean | undefined;
}

/** The messages with which an execution ends. The data and headers of each have at most 32 KiB. */
export interface CloseExecutionOptions extends RequestOptions {
  /** The final stage: a message for a route of the execution. It runs when all others have succeeded or were skipped. */
  final?: (HeldOptions & { to: Destination; data: Payload }) | undefined;
  /** A job that the mesh stores each time the execution succeeds, fails or is cancelled. Its payload is a `RunEnd`. */
  onEnd?: (HeldOptions & { to: Destination }) | undefined;
}

export interface StopOptions {
  /** Ends the drain timeout early, so that the signals of running handlers are aborted at once. */
  signal?: AbortSignal | undefined;
}

export interface ConnectOptions extends AbortOptions {
  /**
   * The worker's name in listings, and the publisher in the history of its messages. A restarted worker with the same
   * name and namespace reclaims its observer ids at once. The default is `<host name>/<script name>`, which changes
   * when a container is replaced, so set a stable name if you use `observerId`.
   */
  name?: string | undefined;
  /** Qualifies `name`, and is the default namespace of `enqueue` and `observeFunction`. The default is `default`. */
  namespace?: string | undefined;
  /** The login and TLS options. By default the client uses no credentials; see `authFromEnv`. */
  auth?: AuthOptions | undefined;
  /** The Waybill user that the client acts as. The default is the user that `auth.nkeyFile` names. */
  user?: string | undefined;
  /**
   * How long a shutdown waits for running handlers before it aborts their signals, in milliseconds. The default is 25
   * s.
   */
  drainTimeoutMs?: number | undefined;
  /**
   * How long the event loop may be blocked, or the client disconnected, before the mesh redelivers its messages, in
   * milliseconds: from 15,000 to the mesh's `max_liveness_timeout_ms`. Use the longest block plus 10 s. After a crash,
   * the messages wait this long. By default a worker is lost after 15 s. It then raises its own timeout once
   * it has been blocked for 10 s, so that a repeated run can finish.
   */
  livenessTimeoutMs?: number | undefined;
  /** Limits the publishes that await their acknowledgement. Further ones wait in memory. The default is 4,096. */
  maxPending?: number | undefined;
  /**
   * Converts the inputs and outputs of functions to and from JSON. The default is JavaScript's JSON, which rounds large
   * integers. `jsonCodec` does not.
   */
  codec?: Codec | undefined;
  /** By default, warnings and errors go to standard error. */
  logger?: Logger | undefined;
  /** Creates the client's spans. The default is OpenTelemetry's global provider. */
  tracerProvider?: TracerProvider | undefined;
}

export interface PublishOptions extends MessageOptions, RequestOptions {}

export interface EnqueueOptions extends PublishOptions {
  /** The function's namespace. The default is the client's. */
  namespace?: string | undefined;
}

/** What a FIFO queue does with the rest of a group after one of its messages is dead-lettered. */
export type OnDeadLetter = "continue" | "block" | "divert";

/**
 * The options of any kind of queue, for `define`, `work` and `observe`. An omitted option keeps the value that the
 * queue has stored. In an app, it has its default instead. See docs/reference/queue-options.md.
 */
export interface QueueOptions {
  /**
   * `fifo` delivers each group's messages in order, one at a time, for a route in each execution. The default is
   * `concurrent`.
   */
  type?: "concurrent" | "fifo" | undefined;
  /**
   * Takes each message's group from this field of its JSON payload. Groups take turns. It enables FIFO order unless
   * `type` is `concurrent`.
   */
  groupField?: string | undefined;
  /**
   * Enables FIFO order. true treats all messages as one group, which is the default of a FIFO observer. false uses the
   * publishers' groups.
   */
  serial?: boolean | undefined;
  /** Applies to a FIFO queue. The default is `continue`. */
  onDeadLetter?: OnDeadLetter | undefined;
  /** 1 to 255 enables priorities, and higher priorities count as this value. A FIFO queue has no priorities. */
  maxPriority?: number | undefined;
  /** Takes each message's priority from this field of its JSON payload. Observers cannot have it. */
  priorityField?: string | undefined;
  /** Of a route's messages with the same string or integer in this payload field, an execution stores only the first. */
  onceField?: string | undefined;
  /**
   * Limits the deliveries in flight across all workers, for a route in each execution. The default is no limit, or 10
   * for a named queue that no app declares.
   */
  queueConcurrency?: number | undefined;
  /** Like `queueConcurrency`, for each message group. The default is no limit. */
  groupConcurrency?: number | undefined;
  /**
   * The most deliveries, including retries, that start in any period across all workers, such as `10/s`. With
   * `100/1m,burst=20`, 20 of them can start at once. On a stage, and on a route in all executions, it limits all
   * executions together. The default is `none`.
   */
  rateLimit?: string | undefined;
  /** Like `rateLimit`, for each message group. On a stage, a group's limit spans all runs. */
  groupRateLimit?: string | undefined;
  /**
   * Pauses a route while a route that it feeds has a large backlog in the same execution. The default is true for a
   * stage of an app, and otherwise false. Only routes can have this option.
   */
  backpressure?: boolean | undefined;
  /**
   * The failure budget: the number of a route's failed items that each execution may skip without an operator. An
   * execution skips them once it has all of its input and nothing else to run. It fails instead, and skips nothing, if a
   * failing route exceeds its budget or has had no success. The default is 0. Only routes can have this option.
   */
  maxFailed?: number | undefined;
  /** Delays the first delivery of each message until this many milliseconds after its publish. The default is 0. */
  delayMs?: number | undefined;
  /**
   * Limits one attempt, in milliseconds. The default is 30 minutes, or 30 s for an observer. A subscription's value
   * applies only to its own deliveries.
   */
  timeoutMs?: number | undefined;
  /** The number of failed attempts, including the first, after which a message is dead-lettered. The default is 3. */
  maxRetries?: number | undefined;
  /** The delay before the second attempt, in milliseconds. The default is 1 s. */
  backoffMs?: number | undefined;
  /** How the delay grows from `backoffMs`. The default is `exponential`, which doubles it with each attempt. */
  backoffType?: "exponential" | "linear" | "fixed" | undefined;
  /** The maximum delay in milliseconds, at least `backoffMs`. The default is one hour, or `backoffMs` if longer. */
  backoffMaxMs?: number | undefined;
  /** Shortens each delay at random: `equal` by up to a half, `full` by up to seven eighths. The default is `none`. */
  backoffJitter?: "none" | "equal" | "full" | undefined;
  /**
   * How long an observer's queue keeps receiving its topic without a subscriber, in milliseconds: up to one year, or
   * Infinity. The default is Infinity with an `observerId` or a `consumerGroup`, and otherwise 30 s.
   */
  retentionMs?: number | undefined;
  /**
   * Keeps the result or error of each finished message for this many milliseconds, which waiting for a result
   * requires. By default none is kept. Observers cannot have this option.
   */
  resultTtlMs?: number | undefined;
  /** Limits the total size of the kept results, from 1 MiB. It requires `resultTtlMs`. The default is no limit. */
  resultMaxBytes?: number | undefined;
  /**
   * How long a message waits for a worker that can decode it before it is dead-lettered, in milliseconds since a worker
   * first handed it back. The default is one hour.
   */
  incompatibleGraceMs?: number | undefined;
}

export interface DefineOptions extends RequestOptions {
  /** The queue options whose defaults are restored. */
  reset?: readonly (keyof QueueOptions)[] | undefined;
}

/** The options of every subscription. */
export interface SubscriptionOptions extends Pick<QueueOptions, "type" | "onDeadLetter" | "maxPriority" | "timeoutMs"> {
  /** The name in listings. The default is the route or topic. */
  name?: string | undefined;
  /** Limits the deliveries that this client handles at once, up to 65,536. 0 pauses delivery. The default is 10. */
  concurrency?: number | undefined;
  /** Stops waiting for the registration. It has no effect once the subscription is registered; use `stop` then. */
  signal?: AbortSignal | undefined;
}

export interface WorkOptions extends SubscriptionOptions, QueueOptions {}

export interface ListenOptions extends SubscriptionOptions {
  /** Assigns the subscription to an execution in listings. It still receives all messages of the topic. */
  execution?: string | undefined;
}

export interface ObserveOptions extends WorkOptions, ListenOptions {
  /**
   * Names the observer's durable queue. Only one worker can hold an id at a time. The default is a random UUID, which
   * leaves an orphaned queue when the observer stops.
   */
  observerId?: string | undefined;
  /** Shares one durable queue with all observers of the topic that use this name. */
  consumerGroup?: string | undefined;
  /** Delivers only the matching messages, such as `{ "input.total": { $gte: 100 } }`; see docs/reference/filters.md. */
  filter?: Readonly<Record<string, unknown>> | undefined;
}

export interface ObserveFunctionOptions extends ObserveOptions {
  /** The function's namespace. The default is the client's. */
  namespace?: string | undefined;
}

export interface HandleOptions {
  /** Limits the calls, and separately the jobs, that this client handles at once: 1 to 65,536. The default is 10. */
  concurrency?: number | undefined;
  /** Stops waiting for the registration. It has no effect once the function is registered; use `stop` then. */
  signal?: AbortSignal | undefined;
}

/** @internal */
export const defaultConcurrency = 10;
const maxConcurrency = 65_536;

const abort: is.Rules<AbortOptions> = { signal: is.signal };
const request: is.Rules<RequestOptions> = { ...abort, timeoutMs: is.timeout };
const signalId = is.rule(
  "a string of 1 to 256 bytes in UTF-8",
  (v) => typeof v === "string" && v !== "" && v.isWellFormed() && Buffer.byteLength(v) <= 256,
);
const publish: is.Rules<PublishOptions> = { ...messageRules, ...request };
/** The queue options that are text. Each parser returns the wire form. */
const textOptions: Readonly<Record<string, Parser<string>>> = {
  type: choice("concurrent", "fifo"),
  onDeadLetter: choice("continue", "block", "divert"),
  rateLimit: rate,
  groupRateLimit: rate,
  backoffType: choice("exponential", "linear", "fixed"),
  backoffJitter: choice("none", "equal", "full"),
};
/** Returns the wire form of a queue option's value. It is also the rule of the textOptions. */
const wireValue = (value: unknown, option: string) => {
  const parser = textOptions[option];
  return parser && value !== undefined ? parse(parser, value, option) : value;
};
const delivery = {
  timeoutMs: is.duration,
  type: wireValue,
  onDeadLetter: wireValue,
  maxPriority: is.integer(1, 255),
};
const queue: is.Rules<QueueOptions> = {
  ...delivery,
  groupField: is.text,
  serial: is.flag,
  priorityField: is.text,
  onceField: is.text,
  queueConcurrency: is.integer(1, maxConcurrency),
  groupConcurrency: is.integer(1, maxConcurrency),
  rateLimit: wireValue,
  groupRateLimit: wireValue,
  backpressure: is.flag,
  maxFailed: is.integer(0, 2 ** 31 - 1),
  delayMs: is.integer(0, is.maxScheduleMs),
  maxRetries: is.integer(1, 1_000_000),
  backoffMs: is.duration,
  backoffType: wireValue,
  backoffMaxMs: is.duration,
  backoffJitter: wireValue,
  retentionMs: (value, option) => value === Infinity || is.integer(0, is.yearMs)(value, option),
  resultTtlMs: is.duration,
  resultMaxBytes: is.integer(1 << 20, 2 ** 50),
  incompatibleGraceMs: is.duration,
};
const queueOptionNames = Object.keys(queue) as (keyof QueueOptions)[];
const subscription = { name: is.text, concurrency: is.integer(0, maxConcurrency), ...delivery, ...abort };
const listen: is.Rules<ListenOptions> = { ...subscription, execution: is.name("execution") };
const observe: is.Rules<ObserveOptions> = {
  ...listen,
  ...queue,
  observerId: is.name("observer"),
  consumerGroup: is.name("group"),
  filter: is.record,
};

/** @internal The rules for the options of each operation. */
export const rules = {
  abort,
  request,
  signal: { ...request, id: signalId, replace: is.flag } satisfies is.Rules<SignalOptions>,
  status: { ...request, payload: is.flag },
  publish,
  listen,
  observe,
  closeExecution: { ...request, final: is.record, onEnd: is.record } satisfies is.Rules<CloseExecutionOptions>,
  connect: {
    ...abort,
    name: is.text,
    namespace: is.name("namespace"),
    auth: checkAuth,
    user: is.text,
    drainTimeoutMs: is.integer(0, is.maxTimerMs),
    livenessTimeoutMs: is.integer(15_000, is.maxScheduleMs),
    maxPending: is.integer(1, 1 << 20),
    codec: is.withMethods("encode", "decode"),
    logger: is.withMethods("debug", "info", "warn", "error"),
    tracerProvider: is.withMethods("getTracer"),
  } satisfies is.Rules<ConnectOptions>,
  message: { ...messageRules, to: destinationRule, data: () => {} },
  enqueue: { ...publish, namespace: is.name("namespace") } satisfies is.Rules<EnqueueOptions>,
  work: { ...subscription, ...queue } satisfies is.Rules<WorkOptions>,
  observeFunction: { ...observe, namespace: is.name("namespace") } satisfies is.Rules<ObserveFunctionOptions>,
  handle: { ...abort, concurrency: is.integer(1, maxConcurrency) } satisfies is.Rules<HandleOptions>,
  queue,
  define: {
    ...request,
    reset: (value, option) => {
      if (!Array.isArray(value)) throw invalidArgs(`${option} must be an array of queue option names`);
      for (const name of value) is.oneOf(...queueOptionNames)(name, option);
    },
  } satisfies is.Rules<DefineOptions>,
};

/** @internal Returns the limit of an operation that has no default timeout. */
export function explicitLimit({ timeoutMs = Infinity, signal }: RequestOptions): Limit {
  return limitOf(timeoutMs, signal);
}

/** @internal Returns the wire form of validated subscription options. JSON omits the undefined fields. */
export function subscriptionSpec(o: ObserveOptions) {
  return {
    name: o.name,
    execution: o.execution,
    observer_id: o.observerId,
    group: o.consumerGroup,
    concurrency: o.concurrency,
    filters: o.filter && copyFilter(o.filter),
    ...encodeQueueOptions(o),
  };
}

/** @internal Returns the wire form of validated queue options. Unset options in reset have the value null. */
export function encodeQueueOptions(o: QueueOptions, reset: readonly string[] = []) {
  const impliesFifo = o.serial !== undefined || (o.groupField !== undefined && o.type === undefined);
  if (impliesFifo && wireValue(o.type, "type") === "concurrent")
    throw invalidArgs("type is concurrent, but serial requests FIFO order: remove one of them");
  const fields: Record<string, unknown> = {};
  for (const name of queueOptionNames) {
    const field = name === "retentionMs" ? "retention" : name.replace(/[A-Z]/g, "_$&").toLowerCase();
    fields[field] = wireValue(o[name], name) ?? (reset.includes(name) ? null : undefined);
  }
  if (o.retentionMs !== undefined) fields.retention = o.retentionMs === Infinity ? "forever" : `${o.retentionMs}ms`;
  return { ...fields, type: impliesFifo ? "fifo" : (fields.type as string | undefined) };
}

// JSON.stringify would drop an undefined operand or turn a RegExp into {}, and the filter would then match more
// messages.
function copyFilter(filter: unknown): unknown {
  const check = (key: string, value: unknown) => {
    const isJson = /^\[object (Object|Array|String|Boolean|Null)\]$/.test(Object.prototype.toString.call(value));
    if (!isJson && !Number.isFinite(value))
      throw new WaybillError("INVALID_FILTER", `the value of ${quote(key)} in the filter is not JSON`);
    return value;
  };
  return JSON.parse(JSON.stringify(filter, check));
}
