import { type MsgHdrs, headers as newHeaders } from "@nats-io/transport-node";
import { encodePayload, type Payload, parseVerbatim } from "./codec.js";
import { invalidArgs, quote, WaybillError } from "./errors.js";
import { encodeLabels, type Labels, labelsHeader, labelsRule } from "./labels.js";
import { checkName, parseRoute, parseTopic, queuePrefix, topicPrefix } from "./names.js";
import type { Packed, Role } from "./packed.js";
import { brand } from "./shared.js";
import { activeContext, inject } from "./tracing.js";
import * as is from "./validate.js";
import { encodeExactly } from "./values.js";

/** @internal A queue of an application. A producer creates a missing named queue, and only workers declare stages. */
export interface DeclaredQueue {
  readonly application: string;
  /** The name in the form that `Client.define` takes. */
  readonly name: string;
  /** The validated QueueOptions. */
  readonly options: object;
}

/** Identifies where a message is published. Create one with {@link queue}, {@link topic} or {@link job}. */
export class Destination {
  static {
    brand(this, "Destination");
  }

  /** The full name: `/queue/<execution>/<route>`, `/topic/<topic>` or `/jobs/<queue>`. */
  readonly name: string;
  /** @internal The end of the publish subject. */
  readonly path: string;
  /** @internal */
  readonly functionId: string | undefined;
  /** @internal */
  declare declaredQueue?: DeclaredQueue;
  /** @internal Set for a job or stage of an app. */
  declare pack?: (data: Uint8Array, role: Role) => Packed;
  /** @internal Set for a job or stage of an app. It returns the input that the handler would receive. */
  declare decode?: (data: Uint8Array) => unknown;

  /** @internal */
  constructor(name: string, path: string, functionId?: string) {
    this.name = name;
    this.path = path;
    this.functionId = functionId;
  }
}

/**
 * Returns the destination for a route (a queue name) within an execution (one run of a pipeline).
 *
 * @throws INVALID_NAME
 */
export function queue(execution: string, route: string): Destination {
  route = parseRoute(execution, route);
  return new Destination(`${queuePrefix}${execution}/${route}`, `queue.${execution}.${route}`);
}

/**
 * Returns the destination for a topic. Every listener and observer of the topic receives a copy of each message.
 *
 * @throws INVALID_NAME
 */
export function topic(name: string): Destination {
  name = parseTopic(name);
  return new Destination(topicPrefix + name, `topic.${name}`);
}

/**
 * Returns the destination for the jobs of a function in a named queue. The payload is the function's JSON input.
 *
 * @throws INVALID_NAME
 */
export function job(queueName: string, namespace: string, functionId: string): Destination {
  const name = `/jobs/${checkName("queue", queueName)}`;
  return new Destination(
    name,
    `job.${checkName("namespace", namespace)}.${queueName}`,
    checkName("function", functionId),
  );
}

/** The optional fields of a message. */
export interface MessageOptions {
  /** Delivered unchanged. Names that start with `Nats-` or `Waybill-`, or that a broker interprets, are reserved. */
  headers?: Readonly<Record<string, string>> | undefined;
  /**
   * Makes publishing idempotent; at most 512 bytes. A second publish with the same id to the same queue or topic within
   * two minutes is not stored, and returns the receipt of the first.
   */
  dedupId?: string | undefined;
  /**
   * The publish is not stored while a message with this key waits, and waits for one that runs; at most 256 bytes.
   * Topics and remote brokers fail with UNSUPPORTED.
   */
  uniqueKey?: string | undefined;
  /** Stores the message even if its `uniqueKey` is held, and discards the pending one. With a delay, this debounces. */
  replace?: boolean | undefined;
  /** Delays delivery by this many milliseconds, rounded up, for at most ten years. It excludes `deliverAt`. */
  delayMs?: number | undefined;
  /** Delays delivery until this time, at most ten years ahead. A past time means immediate delivery. */
  deliverAt?: Date | undefined;
  /** Discards the message unless its first attempt starts within this many milliseconds after it is due. */
  ttlMs?: number | undefined;
  /** Discards the message unless its first attempt starts by this time. It excludes `ttlMs`. */
  expiresAt?: Date | undefined;
  /** The ordering key, at most 256 bytes. A FIFO queue delivers the messages of a group in order, one at a time. */
  group?: string | undefined;
  /** 0 (the default) to 255. A priority queue delivers higher values first. */
  priority?: number | undefined;
  /** For jobs only: an id of at most 256 bytes that is delivered with the job. */
  jobReceipt?: string | undefined;
  /** They reach the message's logs, spans and dead letter. Those of a run's first message become the labels of the run. */
  labels?: Labels | undefined;
  /**
   * For jobs only: another job of the application, or the result of its `bind`. It is stored when this job succeeds,
   * becomes a dead letter, expires or is cancelled, and takes a `RunEnd` with up to 4 KiB of arguments.
   */
  onEnd?: EndJob | { bind: () => EndJob } | undefined;
}

/** A job that the mesh stores at an outcome. Its payload is a `RunEnd`, which has the JSON value `args`. */
export interface EndJob extends HeldOptions {
  to: Destination;
  args?: unknown;
}

/** A message for `Client.publishMany`. */
export interface Message extends MessageOptions {
  to: Destination;
  data: Payload;
}

/** Returns the handle of a message as a string, which is empty for a topic. */
export function handleOf(to: Destination, messageId: string): string {
  const { path } = to;
  if (path.startsWith("topic.")) return "";
  return `${to.functionId ? `job${path.slice(path.indexOf(".", "job.".length))}` : path}.${messageId}`;
}

function scheduledDate(value: unknown, option: string): void {
  is.date(value, option);
  is.rule("a Date at most ten years ahead", (v) => Number(v) - Date.now() <= is.maxScheduleMs)(value, option);
}

export const messageRules: is.Rules<MessageOptions> = {
  headers: is.record,
  dedupId: is.text,
  uniqueKey: is.text,
  replace: is.flag,
  delayMs: is.rule("from 0 to ten years", (v) => typeof v === "number" && v >= 0 && v <= is.maxScheduleMs),
  deliverAt: (value, option) => (value instanceof Date && +value <= 0) || scheduledDate(value, option),
  ttlMs: is.rule("above 0 and at most ten years", (v) => typeof v === "number" && v > 0 && v <= is.maxScheduleMs),
  expiresAt: is.date,
  group: is.text,
  priority: is.integer(0, 255),
  jobReceipt: is.text,
  labels: labelsRule,
  onEnd: is.rule(
    "a job of an app, or the result of its bind()",
    (v) => "to" in Object(v) || ("enqueue" in Object(v) && !("start" in Object(v))),
  ),
};

export const destinationRule = is.rule("the result of queue(), topic() or job()", (v) => v instanceof Destination);

const maxHeaderBytes = 64 << 10;
const maxEndJobBytes = 4 << 10;

/** @internal Validates a destination and a payload, and returns the form in which the payload is sent. */
export function packPayload(to: Destination, payload: Payload, role: Role = "item"): Packed {
  destinationRule(to, "destination");
  const data = encodePayload(payload);
  return to.pack?.(data, role) ?? { data };
}

/** The options of a message that waits for other messages. */
export type HeldOptions = Pick<MessageOptions, "headers" | "group" | "priority">;

export const heldRules: is.Rules<HeldOptions> = {
  headers: messageRules.headers,
  group: messageRules.group,
  priority: messageRules.priority,
};

/** The options of a message that waits for a signal. */
export interface SignalWaitOptions extends HeldOptions {
  /** Releases the message without a value after this many milliseconds, at most one year. The default is no limit. */
  timeoutMs?: number | undefined;
  /** Reads the signal without taking it, so that one signal releases many messages. */
  peek?: boolean | undefined;
}

export function checkHeldOptions(options: HeldOptions): void {
  is.checkOptions("a stage that waits for other messages", options, heldRules);
}

/** @internal Returns the job that a valid option onEnd names. */
export function endJobOf(option: NonNullable<MessageOptions["onEnd"]>): EndJob {
  return "to" in option ? option : option.bind();
}

/** @internal Returns the queue that a producer creates for an option onEnd, which need not be valid. */
export function endQueueOf(option: unknown): DeclaredQueue | undefined {
  const { to, spec } = (option ?? {}) as { to?: Destination; spec?: { queue: DeclaredQueue } };
  return to?.declaredQueue ?? spec?.queue;
}

/** @internal Validates an end job, and returns its wire form. */
export function encodeEndJob(endJob: EndJob, encode: typeof headerRecord) {
  is.checkOptions("onEnd", endJob, { ...heldRules, to: destinationRule, args: () => {} });
  const { to, args } = endJob;
  if (!to?.functionId) throw invalidArgs("invalid destination for onEnd: pass { to: job(queue, namespace, function) }");
  const { "Waybill-Function": functionId, ...headers } = encode(to, endJob);
  const [, namespace, ...name] = to.path.split(".");
  const encoded = args !== undefined && { args: parseVerbatim(encodeExactly("args of onEnd", args)) };
  return { queue: name.join("."), namespace, function: functionId, headers, ...encoded };
}

function endJobHeader(to: Destination, option: NonNullable<MessageOptions["onEnd"]>): string {
  if (!to.functionId) throw invalidArgs("onEnd is only valid for jobs: for a run, pass it to the start or the close");
  const text = JSON.stringify(encodeEndJob(endJobOf(option), ownHeaders));
  const size = Buffer.byteLength(text);
  if (size <= maxEndJobBytes) return text;
  const remedy = "pass a reference as its argument";
  throw new WaybillError("LIMIT_EXCEEDED", `onEnd has ${size} bytes, more than ${maxEndJobBytes}: ${remedy}`);
}

/** @internal Returns the headers of a message whose options have passed messageRules, or undefined if it needs none. */
export function encodeHeaders(to: Destination, options: MessageOptions, onceKey?: string): MsgHdrs | undefined {
  const { dedupId, delayMs, deliverAt, group, priority, jobReceipt } = options;
  if (delayMs && deliverAt) throw invalidArgs("both delayMs and deliverAt are set: use only one");
  const { ttlMs, expiresAt } = options;
  if (ttlMs && expiresAt) throw invalidArgs("both ttlMs and expiresAt are set: use only one");
  if (jobReceipt && !to.functionId)
    throw invalidArgs("jobReceipt is only valid for jobs: use enqueue, or publish to job()");
  if (dedupId && Buffer.byteLength(dedupId) > 512) {
    throw new WaybillError("LIMIT_EXCEEDED", "the dedupId exceeds the limit of 512 bytes: use a hash of it");
  }
  const { uniqueKey, replace } = options;
  if (replace && !uniqueKey) throw invalidArgs("replace needs a uniqueKey: set one, or omit replace");
  if (uniqueKey && Buffer.byteLength(uniqueKey) > 256) {
    throw new WaybillError("LIMIT_EXCEEDED", "the uniqueKey exceeds the limit of 256 bytes: use a hash of it");
  }
  if (group && Buffer.byteLength(group) > 256)
    throw invalidArgs(`invalid group ${quote(group)}: must be 1 to 256 bytes`);
  let headers: MsgHdrs | undefined;
  const set = (name: string, value: string) => {
    headers ??= newHeaders();
    headers.append(name, checkHeaderValue(name, value));
  };
  if (options.headers) {
    let size = 0;
    for (const [name, value] of Object.entries(options.headers)) {
      set(checkHeaderName(name), value);
      size += name.length + Buffer.byteLength(value) + 4;
    }
    if (size > maxHeaderBytes) {
      throw new WaybillError("LIMIT_EXCEEDED", `headers of ${size} bytes exceed the limit of ${maxHeaderBytes}`);
    }
  }
  if (to.functionId) set("Waybill-Function", to.functionId);
  if (jobReceipt) set("Waybill-Receipt", jobReceipt);
  if (dedupId) set("Nats-Msg-Id", dedupId);
  if (uniqueKey) set("Waybill-Unique-Key", uniqueKey);
  if (onceKey) set("Waybill-Once-Key", onceKey);
  if (replace) set("Waybill-Unique-Replace", "true");
  if (delayMs) set("Waybill-Delay-Ms", String(Math.ceil(delayMs)));
  if (deliverAt) set("Waybill-Deliver-At", String(Math.max(+deliverAt, 0)));
  if (ttlMs) set("Waybill-Ttl-Ms", String(Math.ceil(ttlMs)));
  if (expiresAt) set("Waybill-Expires-At", String(+expiresAt));
  if (group) set("Waybill-Group", group);
  if (priority) set("Waybill-Priority", String(priority));
  const labels = options.labels && encodeLabels(options.labels);
  if (labels) set(labelsHeader, labels);
  if (options.onEnd) set("Waybill-On-End", endJobHeader(to, options.onEnd));
  return headers;
}

/** Like encodeHeaders, for a message inside a frame or a request. It adds the current trace context. */
export function headerRecord(to: Destination, options: MessageOptions, onceKey?: string): Record<string, string> {
  const carrier = options.headers?.traceparent ? undefined : inject(activeContext());
  return { ...ownHeaders(to, options, onceKey), ...carrier };
}

function ownHeaders(to: Destination, options: MessageOptions, onceKey?: string): Record<string, string> {
  const entries = [...(encodeHeaders(to, options, onceKey) ?? [])];
  return Object.fromEntries(entries.map(([name, [value = ""]]) => [name, value]));
}

// The mesh rejects the names that brokers interpret. These names must not be sent at all, because NATS or the mesh
// would act on them.
function checkHeaderName(name: string): string {
  if (/^(nats-|waybill-|status$)/i.test(name)) {
    const remedy = "rename it, or use an option such as dedupId, delayMs, group or priority";
    throw new WaybillError("RESERVED_HEADER", `header ${quote(name)} is reserved: ${remedy}`);
  }
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name)) {
    throw invalidArgs(`header name ${quote(name)} is malformed: use only letters, digits and !#$%&'*+-.^_\`|~`);
  }
  return name;
}

function checkHeaderValue(name: string, value: unknown): string {
  const invalid = (fault: string) => invalidArgs(`the value of header ${quote(name)} ${fault}: encode it`);
  if (typeof value !== "string") throw invalid("is not a string");
  if (/[\r\n\0]/.test(value)) throw invalid("contains CR, LF or NUL");
  if (value.trim() !== value) throw invalid("begins or ends with white space, which NATS strips");
  return value;
}
