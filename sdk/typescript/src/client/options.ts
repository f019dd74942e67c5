import type { TracerProvider } from "@opentelemetry/api";
import { type Limit, limitOf } from "../wire/async.js";
import { type AuthOptions, checkAuth } from "../wire/auth.js";
import type { Codec, Payload } from "../wire/codec.js";
import { invalidArgs, quote, WaybillError } from "../wire/errors.js";
import type { Logger } from "../wire/logger.js";
import {
  type Destination,
  destinationRule,
  type EndJob,
  type HeldOptions,
  type MessageOptions,
  messageRules,
} from "../wire/message.js";
import * as is from "../wire/validate.js";
import { encodeQueueOptions, queueRules, queueRulesOf } from "./queue-encoding.js";
import type { ListenerQueueOptions, QueueOptions } from "./queue-options.js";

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
  onEnd?: EndJob | undefined;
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

export interface DefineOptions extends RequestOptions {
  /** The queue options whose defaults are restored. */
  reset?: readonly (keyof QueueOptions)[] | undefined;
}

/** The options of every subscription. */
export interface SubscriptionOptions extends ListenerQueueOptions {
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
  /** Must be 1, the default, because a listener attempts each message once. For retries, use `observe`. */
  maxRetries?: number | undefined;
}

export interface ObserveOptions extends WorkOptions, Omit<ListenOptions, "maxRetries"> {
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

/** The rules for the options of T that are not queue options. */
type OwnRules<T> = is.Rules<Omit<T, keyof QueueOptions>>;

const abort: is.Rules<AbortOptions> = { signal: is.signal };
const request: is.Rules<RequestOptions> = { ...abort, timeoutMs: is.timeout };
const signalId = is.rule(
  "a string of 1 to 256 bytes in UTF-8",
  (v) => typeof v === "string" && v !== "" && v.isWellFormed() && Buffer.byteLength(v) <= 256,
);
const publish: is.Rules<PublishOptions> = { ...messageRules, ...request };
const subscription = { name: is.text, concurrency: is.integer(0, maxConcurrency), ...abort };
const listen = { ...subscription, execution: is.name("execution") } satisfies OwnRules<ListenOptions>;
const observe = {
  ...listen,
  observerId: is.name("observer"),
  consumerGroup: is.name("group"),
  filter: is.record,
} satisfies OwnRules<ObserveOptions>;

/** @internal The rules for the options of each operation. */
export const rules = {
  abort,
  request,
  signal: { ...request, id: signalId, replace: is.flag } satisfies is.Rules<SignalOptions>,
  status: { ...request, payload: is.flag },
  publish,
  listen: { ...listen, ...queueRulesOf("listener"), maxRetries: is.rule("1 for a listener", (v) => v === 1) },
  observe: { ...observe, ...queueRulesOf("observer") },
  subscribe: { ...observe, ...queueRules },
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
  work: { ...subscription, ...queueRulesOf("route") } satisfies OwnRules<WorkOptions>,
  observeFunction: {
    ...observe,
    ...queueRulesOf("observer"),
    namespace: is.name("namespace"),
  } satisfies OwnRules<ObserveFunctionOptions>,
  handle: { ...abort, concurrency: is.integer(1, maxConcurrency) } satisfies is.Rules<HandleOptions>,
  queue: queueRules,
  define: {
    ...request,
    reset: (value, option) => {
      if (!Array.isArray(value)) throw invalidArgs(`${option} must be an array of queue option names`);
      for (const name of value) is.oneOf(...Object.keys(queueRules))(name, option);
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
