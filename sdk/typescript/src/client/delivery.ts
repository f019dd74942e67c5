import { type Limit, limitOf } from "../wire/async.js";
import { encodePayload, nativeCodec, type Payload } from "../wire/codec.js";
import {
  errorText,
  HandlerAbortError,
  invalidArgs,
  RejectError,
  RetryAfterError,
  SnoozeError,
  WaybillError,
} from "../wire/errors.js";
import { failureText } from "../wire/failure.js";
import type { FollowUps } from "../wire/follow-ups.js";
import type { Settlement, WireDelivery } from "../wire/frames.js";
import { decodeLabels, type Labels, labelsHeader } from "../wire/labels.js";
import type { MessageOptions } from "../wire/message.js";
import { extract, traceIdOf } from "../wire/tracing.js";
import { maxScheduleMs } from "../wire/validate.js";
import { encodeExactly } from "../wire/values.js";

const maxProgressBytes = 4 << 10;
const maxStateBytes = 1 << 10;
const transferMarginMs = 1000; // the most time before the attempt's timeout at which it stops waiting for a blob store
const minTransferMs = 5000;

/** One attempt to process a message. */
export interface Delivery {
  /** The message's id. It stays the same across attempts and redrives. */
  readonly id: string;
  /** The execution of the queue or subscription, if it has one. */
  readonly execution: string | undefined;
  /** Set for a message from an execution's queue. */
  readonly route: string | undefined;
  /** Set for a message from a topic. */
  readonly topic: string | undefined;
  /** Starts at 1, and is reset by a redrive. */
  readonly attempt: number;
  /** The number of failed attempts after which the message is dead-lettered. */
  readonly maxRetries: number;
  /** The number of times that the message was redriven. */
  readonly generation: number;
  /** The message's ordering key, if it has one. */
  readonly group: string | undefined;
  /** 0 to 255. */
  readonly priority: number;
  /** The `jobReceipt` with which a job was enqueued. */
  readonly jobReceipt: string | undefined;
  /** The time by which the first attempt had to start. Retries are delivered after that time too. */
  readonly expiresAt: Date | undefined;
  /** The publisher's headers. Names are case-sensitive. */
  readonly headers: Readonly<Record<string, string>>;
  /** The labels of the message or of its run. */
  readonly labels: Labels;
  /** The payload. It shares memory with other deliveries, so copy it if you keep it after the handler has ended. */
  readonly data: Uint8Array;
  /** Aborts with a {@link HandlerAbortError} on timeout, shutdown, revocation or cancellation. */
  readonly signal: AbortSignal;
  /** Whether the handler's return value is kept, because the queue has a `resultTtlMs` or a join or run needs it. */
  readonly keepsResult: boolean;
  /** Returns the payload decoded as UTF-8. */
  text(): string;
  /**
   * Returns the payload parsed as JSON. The value is not checked against T.
   *
   * @throws RejectError if the payload is not JSON, because no retry could succeed.
   */
  json<T = unknown>(): T;
  /**
   * Adds a follow-up: a message to a route of this execution that is stored only if this attempt succeeds. It copies
   * the data and buffers the message until the handler returns. An error does not affect earlier follow-ups.
   *
   * @throws PAYLOAD_TOO_LARGE if the follow-ups would exceed the limit for one handler, UNSUPPORTED for a job or topic
   * message, and INVALID_ARGS after the handler has ended, which is also logged as an error.
   */
  emit(route: string, data: Payload, options?: MessageOptions): void;
  /**
   * Makes a JSON value the `progress` in the message's status. It does not wait for the mesh, and sends at most ten
   * values a second, including the latest. It has no effect after the handler has ended.
   *
   * @throws PAYLOAD_TOO_LARGE above 4 KiB, and INVALID_ARGS if JSON would change the value, as it would a `Map`, a
   * `Date` or `NaN`.
   */
  setProgress(value: unknown): void;
  /**
   * Makes a JSON value the `stateValue` in the status of the run, if and only if this attempt succeeds. It replaces the
   * previous value, so of concurrent handlers the last to finish decides.
   *
   * @throws PAYLOAD_TOO_LARGE above 1 KiB, UNSUPPORTED for a job or topic message, and INVALID_ARGS if the handler has
   * ended or JSON would change the value, as it would a `Map`, a `Date` or `NaN`.
   */
  setState(value: unknown): void;
}

/**
 * Processes one delivery. Returning acknowledges the message. Throwing a {@link RejectError} dead-letters it. Throwing
 * anything else fails the attempt, so that the message is retried with backoff until its attempts are exhausted.
 * Throwing a {@link SnoozeError} postpones it, also without consuming one.
 * Returning an error counts as throwing it, and an `Outcome` has the effect that it names. Once a shutdown has aborted
 * the signal, any other failure requeues the message without consuming an attempt.
 *
 * If the queue keeps results, the return value is the result: a string as UTF-8, a Uint8Array as it is, and any other
 * value as JSON. A result that is kept dead-letters its message if it exceeds 1 MiB or cannot be encoded.
 */
export type Handler = (delivery: Delivery) => unknown;

/** A {@link Handler} of `Client.workAll`, whose deliveries always have an execution. */
export type ExecutionHandler = (delivery: Delivery & { readonly execution: string }) => unknown;

/** Where a subscription's messages come from. */
export interface Origin {
  readonly execution?: string | undefined;
  readonly route?: string | undefined;
  readonly topic?: string | undefined;
}

/** Returns the log attribute for a queue, a topic or a function. */
export function sourceField(source: string, { route, topic }: Origin): { queue: string } | { function: string } {
  return route || topic ? { queue: source } : { function: source };
}

/** Returns the log attributes that identify an attempt. The default context is that of the delivery's headers. */
export function deliveryFields(
  { source, origin, wire }: { source: string; origin: Origin; wire: WireDelivery },
  context = extract(wire.headers),
): Record<string, string | number> {
  const execution = wire.execution ?? origin.execution;
  const traceId = traceIdOf(context);
  return {
    ...(execution && { execution }),
    ...(origin.route ? { stage: origin.route } : !origin.topic && { job: source }),
    message_id: wire.id,
    attempt: wire.attempt,
    ...(traceId && { trace_id: traceId }),
    ...decodeLabels(wire.headers[labelsHeader], "label."),
  };
}

/** An abort signal that is created on first use, because that costs more than the rest of a delivery. */
export class LazyAbort {
  reason: HandlerAbortError | undefined;
  /** Called at the first abort. It is cheaper than a listener of the signal. */
  onAbort: ((reason: HandlerAbortError) => void) | undefined;
  #controller: AbortController | undefined;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  abort(kind: HandlerAbortError["kind"], message: string): void {
    if (this.reason) return;
    this.reason = new HandlerAbortError(kind, message);
    this.onAbort?.(this.reason);
    this.#controller?.abort(this.reason);
  }
}

export class ReceivedDelivery implements Delivery {
  readonly id: string;
  readonly execution: string | undefined;
  readonly route: string | undefined;
  readonly topic: string | undefined;
  readonly attempt: number;
  readonly maxRetries: number;
  readonly generation: number;
  readonly group: string | undefined;
  readonly priority: number;
  readonly jobReceipt: string | undefined;
  readonly data: Buffer;
  readonly keepsResult: boolean;
  readonly #wireHeaders: Readonly<Record<string, string>>;
  #headers: Readonly<Record<string, string>> | undefined;
  readonly #abort: LazyAbort;
  readonly #deadline: number;
  readonly #timeoutMs: number;
  readonly #followUps: FollowUps | undefined;
  readonly #reportProgress: (json: string) => void;

  constructor(
    origin: Origin,
    wire: WireDelivery,
    abort: LazyAbort,
    followUps: FollowUps | undefined,
    reportProgress: (json: string) => void,
  ) {
    this.id = wire.id;
    this.execution = wire.execution ?? origin.execution;
    this.route = origin.route;
    this.topic = origin.topic;
    this.attempt = wire.attempt;
    this.maxRetries = wire.maxRetries;
    this.generation = wire.generation;
    this.group = wire.group || undefined;
    this.priority = wire.priority;
    this.jobReceipt = wire.headers["Waybill-Receipt"];
    this.data = wire.data;
    this.#wireHeaders = wire.headers;
    this.#abort = abort;
    this.#timeoutMs = wire.timeoutMs || Infinity;
    this.#deadline = performance.now() + this.#timeoutMs;
    this.#followUps = followUps;
    this.keepsResult = wire.keepsResult === true;
    this.#reportProgress = reportProgress;
  }

  get expiresAt(): Date | undefined {
    const ms = this.#wireHeaders["Waybill-Expires-At"];
    return ms === undefined ? undefined : new Date(Number(ms));
  }

  get headers(): Readonly<Record<string, string>> {
    this.#headers ??= Object.fromEntries(
      Object.entries(this.#wireHeaders).filter(([name]) => !/^waybill-/i.test(name)),
    );
    return this.#headers;
  }

  get labels(): Labels {
    return decodeLabels(this.#wireHeaders[labelsHeader]);
  }

  get signal(): AbortSignal {
    return this.#abort.signal;
  }

  get followUps(): FollowUps {
    if (!this.#followUps) {
      const remedy = "publish instead of emitting";
      throw new WaybillError("UNSUPPORTED", `the message is not from a route of an execution: ${remedy}`);
    }
    return this.#followUps;
  }

  /** Returns one of the reserved headers, which `headers` omits. */
  meshHeader(name: string): string | undefined {
    return this.#wireHeaders[name];
  }

  /**
   * Limits the transfer of a blob. It ends before the attempt times out, so that the outcome names the store. The
   * minimum lets a handler that has used up its own time fail, instead of being snoozed forever.
   */
  transferLimit(): Limit {
    const leftMs = this.#deadline - performance.now();
    const leastMs = Math.min(minTransferMs, this.#timeoutMs / 4);
    return limitOf(Math.max(leastMs, leftMs - Math.min(leftMs / 4, transferMarginMs)), this.signal);
  }

  emit(route: string, data: Payload, options: MessageOptions = {}): void {
    this.followUps.add(route, { data: encodePayload(data) }, options);
  }

  setProgress(value: unknown): void {
    this.#reportProgress(encodeLimited("progress", value, maxProgressBytes).toString());
  }

  setState(value: unknown): void {
    const followUps = this.#followUps;
    if (!followUps) throw new WaybillError("UNSUPPORTED", "only a stage can set a state: use setProgress in a job");
    if (followUps.hasEnded) throw invalidArgs("the handler has ended, so the state was not set: await what sets it");
    followUps.state = encodeLimited("state", value, maxStateBytes);
  }

  text(): string {
    return this.data.toString();
  }

  json<T>(): T {
    try {
      return nativeCodec.decode(this.data) as T;
    } catch (cause) {
      throw new RejectError("the payload is not JSON", { cause });
    }
  }
}

/** Encodes a value exactly, or throws INVALID_ARGS or PAYLOAD_TOO_LARGE. */
function encodeLimited(what: string, value: unknown, maxBytes: number): Buffer {
  const json = encodeExactly(what, value ?? null);
  if (json.length <= maxBytes) return json;
  const detail = `the ${what} of ${json.length} bytes exceeds the limit of ${maxBytes}: report a summary`;
  throw new WaybillError("PAYLOAD_TOO_LARGE", detail);
}

/** Requeues a delivery without consuming an attempt. */
export class RequeueError extends Error {}

/** Hands a delivery back for a worker of another version, without consuming an attempt. */
export class IncompatibleError extends Error {}

export const acknowledged: Settlement = { outcome: "acknowledged", text: "" };
export const revoked: Settlement = { outcome: "revoked", text: "" };
export const declined: Settlement = { outcome: "declined", text: "" };
export const timedOut: Settlement = { outcome: "timeout", text: "" };
export const shuttingDown: Settlement = { outcome: "cancelled", text: "the worker is shutting down" };

/** Converts the error that a handler threw to its delivery's result. */
export function settlementOf(error: unknown, abort: LazyAbort): Settlement {
  const text = error instanceof RequeueError || error instanceof SnoozeError ? errorText(error) : failureText(error);
  if (abort.reason?.kind === "cancelled") return revoked;
  if (error instanceof RequeueError) return { outcome: "cancelled", text };
  if (error instanceof IncompatibleError) return { outcome: "incompatible", text: errorText(error) };
  if (error instanceof RejectError) return { outcome: "rejected", text };
  // Libraries report an abort with their own errors, so the error cannot show whether the shutdown caused it.
  if (abort.reason?.kind === "shutdown" && !(error instanceof SnoozeError)) return shuttingDown;
  if (!(error instanceof RetryAfterError || error instanceof SnoozeError)) return { outcome: "failed", text };
  const outcome = error instanceof SnoozeError ? "snoozed" : "failed";
  return { outcome, text, retryAfterMs: Math.min(Math.ceil(error.delayMs), maxScheduleMs) };
}
