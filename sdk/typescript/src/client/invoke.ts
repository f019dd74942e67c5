// Calls a handler, in this process or in one of a worker's pool, and converts its end to a settlement.

import { type Codec, encodePayload, encodeWith, nativeCodec, type Payload } from "../wire/codec.js";
import { errorText, RejectError, truncate } from "../wire/errors.js";
import {
  appendState,
  encodeFollowUps,
  type FollowUp,
  FollowUps,
  handlerEnded,
  maxAttachedBytes,
} from "../wire/follow-ups.js";
import type { Settlement, WireDelivery } from "../wire/frames.js";
import { labelsHeader } from "../wire/labels.js";
import type { Logger } from "../wire/logger.js";
import { BlobReadError, maxInlineBytes, type Packed, uploadBlobs } from "../wire/packed.js";
import { activeContext } from "../wire/tracing.js";
import type { LazyAbort, Origin } from "./delivery.js";
import { acknowledged, deliveryFields, ReceivedDelivery, settlementOf, sourceField } from "./delivery.js";
import { LateEmits, type PublishLate } from "./late-emits.js";

const ACKNOWLEDGED: unique symbol = Symbol.for("waybill.ACKNOWLEDGED");
const FAILED: unique symbol = Symbol.for("waybill.FAILED");
const REJECTED: unique symbol = Symbol.for("waybill.REJECTED");

/**
 * The outcomes that a handler can return instead of a result. `FAILED` retries the message, and `REJECTED` dead-letters
 * it. To store a reason, throw or return an error instead.
 */
export const Outcome = { ACKNOWLEDGED, FAILED, REJECTED } as const;
export type Outcome = (typeof Outcome)[keyof typeof Outcome];

/** Returns the result in a handler's return value, or throws the failure that the value represents. */
export function resultOf(output: unknown): unknown {
  if (output === undefined || output === ACKNOWLEDGED) return undefined;
  if (output === FAILED) throw new Error("the handler returned FAILED");
  if (output === REJECTED) throw new RejectError("the handler returned REJECTED");
  if (output instanceof Error || Error.isError(output)) throw output;
  return output;
}

/** Describes one run of a handler. */
export interface Invocation {
  /** The queue, topic or function. */
  readonly source: string;
  readonly origin: Origin;
  readonly wire: WireDelivery;
  readonly maxPayload: number;
  /** The value of performance.now() after which an executor must not keep the delivery waiting behind another. */
  readonly startBy?: number;
}

/** Links a running handler to the consumer that holds its delivery. */
export interface Control {
  readonly abort: LazyAbort;
  reportProgress(json: string): void;
  /** Records where the handler was when it timed out. */
  reportStack(stack: string): void;
  /** An executor can set it. It is called if a handler emits after it has succeeded, and can still fail the attempt. */
  onLateEmit?: (error: unknown) => void;
  /** An executor sets it if it has reported a failure, even though the handler may have succeeded. */
  hasFailed?: boolean;
  /** An executor can set it. It must call abort, and resolve once the stack is reported or cannot be obtained. */
  onTimeout?: (abort: () => void) => Promise<void>;
}

export interface Target {
  readonly handler: (delivery: ReceivedDelivery) => unknown;
  /** Encodes the result. Without a codec, a string is the result itself, and other values are JSON. */
  readonly codec?: Codec | undefined;
  /** Replaces codec, also for a Uint8Array. The message of its error is stored in place of the result. */
  readonly encodeResult?: (output: unknown, maxInline: number) => Packed;
  /** Reports whether the handler of a route is known not to read the results of its join. */
  readonly ignoresResults?: (route: string) => boolean;
}

const maxResultBytes = 1 << 20;
const maxJoinResultBytes = 256 << 10; // the mesh applies it to a result that a join or run needs
const maxReasonBytes = 1 << 10;
const outageSnoozeMs = 5000;
const outageWarningIntervalMs = 30_000;
const nextOutageWarning = new WeakMap<Logger, number>();

// The size shows that an output is missing, even if the queue has started to keep results while the handler ran.
const resultOmitted: Settlement = { ...acknowledged, resultSize: 1 };

/** Runs a handler. The promise is never rejected. */
export function invoke(
  target: Target,
  invocation: Invocation,
  control: Control,
  log: Logger,
  publishLate: PublishLate,
): Promise<Settlement> {
  const { origin, wire, maxPayload } = invocation;
  const { route, execution = wire.execution } = origin;
  const emitted =
    route && execution
      ? new FollowUps(execution, wire.token, maxPayload, wire.payloadLimit, wire.headers[labelsHeader])
      : undefined;
  const delivery = new ReceivedDelivery(origin, wire, control.abort, emitted, control.reportProgress);
  const { handler } = target;
  const fail = (error: unknown): Settlement => {
    emitted?.discard();
    if (!(error instanceof BlobReadError) || control.abort.reason) return settlementOf(error, control.abort);
    warnOfOutage("the blob store is unavailable; snoozing messages", error, invocation, log);
    return { outcome: "snoozed", text: errorText(error), retryAfterMs: outageSnoozeMs };
  };
  let uploaded: Promise<Settlement> | undefined;
  let late: LateEmits | undefined;
  const onLateEmit = (followUp: FollowUp) => {
    checkAcknowledged(control, followUp);
    const origin = { execution: execution as string, token: wire.token };
    late ??= new LateEmits(origin, publishLate, log, logFields(invocation));
    if (uploaded) void uploaded.then(({ outcome }) => (outcome === "acknowledged" ? late?.send(followUp) : undefined));
    else void late.send(followUp);
  };
  const acknowledge = (output: unknown) => {
    const messages = emitted?.end(onLateEmit) ?? [];
    if (messages.length === 0 && output === undefined && !emitted?.state) return acknowledged;
    let followUps = messages.length > 0 ? encodeFollowUps(messages) : "";
    if (emitted?.state) followUps = appendState(followUps, route as string, emitted.state);
    const room = maxAttachedBytes(maxPayload) - followUps.length;
    let result: Packed | undefined;
    let settlement = output === undefined ? acknowledged : resultOmitted;
    // A usable result is always sent, because a newer version of the join's handler may read it.
    const isUnread = wire.joinRoute !== undefined && target.ignoresResults?.(wire.joinRoute);
    try {
      result = encodeOutput(output, target, wire, Math.min(room, emitted?.maxInlineBytes ?? maxInlineBytes));
      if (result) settlement = acknowledgmentOf(result.data, wire, room);
    } catch (error) {
      // The handler has succeeded, so it must not run again.
      if (!isUnread) log.warn("failed to encode the result; not keeping it", failureFields(invocation, error));
      settlement = unencodableResult(error, room);
    }
    const { resultSize = 0 } = settlement;
    const isUsable = (settlement.result?.length ?? 0) === resultSize && resultSize <= maxJoinResultBytes;
    if (isUnread && !isUsable) settlement = acknowledged;
    if (followUps) settlement = { ...settlement, followUps };
    const large = (result ? [...messages, result] : messages).filter(({ blob }) => blob);
    if (large.length === 0) return settlement;
    // Only the upload is repeated, because another attempt would repeat the handler's effects.
    const onRetry = (error: unknown) =>
      warnOfOutage("the blob store is unavailable; retrying uploads", error, invocation, log);
    uploaded = (uploadBlobs(large, delivery.transferLimit(), onRetry) as Promise<void>).then(() => settlement, fail);
    return uploaded;
  };
  const succeed = (output: unknown) => {
    try {
      return acknowledge(resultOf(output));
    } catch (error) {
      return fail(error);
    }
  };
  try {
    return Promise.resolve(emitted ? emitted.run(() => handler(delivery)) : handler(delivery)).then(succeed, fail);
  } catch (error) {
    return Promise.resolve(fail(error));
  }
}

/** Throws INVALID_ARGS if the attempt that has emitted a late follow-up has failed, or if its executor fails it now. */
function checkAcknowledged(control: Control, { route }: FollowUp): void {
  const error = handlerEnded(route);
  control.onLateEmit?.(error);
  const abort = control.abort.reason?.kind;
  if (control.hasFailed || (abort && abort !== "shutdown")) throw error;
}

function logFields(invocation: Invocation): Record<string, unknown> {
  return { ...sourceField(invocation.source, invocation.origin), ...deliveryFields(invocation, activeContext()) };
}

function failureFields(invocation: Invocation, error: unknown): Record<string, unknown> {
  return { ...logFields(invocation), error: errorText(error) };
}

function warnOfOutage(message: string, error: unknown, invocation: Invocation, log: Logger): void {
  if (performance.now() < (nextOutageWarning.get(log) ?? 0)) return;
  nextOutageWarning.set(log, performance.now() + outageWarningIntervalMs);
  log.warn(message, failureFields(invocation, error));
}

function unencodableResult(error: unknown, room: number): Settlement {
  const reason = Buffer.from(truncate(errorText(error), Math.min(room, maxReasonBytes)));
  return { ...acknowledged, result: reason.toString("latin1"), resultSize: reason.length + 1 };
}

/** Returns undefined if there is no output, or if it would need a codec and would not be kept. */
function encodeOutput(output: unknown, target: Target, wire: WireDelivery, maxInline: number): Packed | undefined {
  const { codec, encodeResult } = target;
  const isPayload = !encodeResult && (typeof output === "string" ? !codec : output instanceof Uint8Array);
  if (isPayload) return { data: encodePayload(output as Payload) };
  if (output === undefined || !wire.keepsResult) return undefined;
  return encodeResult?.(output, maxInline) ?? { data: encodeWith(codec ?? nativeCodec, "the result", output) };
}

/** Returns an acknowledgment with a result, or with only its size if it exceeds room bytes or would not be kept. */
function acknowledgmentOf(data: Uint8Array, wire: WireDelivery, room: number): Settlement {
  const resultSize = data.length;
  if (!wire.keepsResult || resultSize > Math.min(room, maxResultBytes)) return { ...acknowledged, resultSize };
  return { ...acknowledged, resultSize, result: Buffer.from(data).toString("latin1") };
}
