// See "Status and results" in docs/reference/protocol.md.

import { type Limit, limitOf, sleep } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { invalidArgs, isTransient, quote, WaybillError } from "../wire/errors.js";
import { requestService } from "../wire/request.js";
import { brand } from "../wire/shared.js";
import { checkOptions } from "../wire/validate.js";
import { awaited, outlastRelay } from "./inserted.js";
import { explicitLimit, type RequestOptions, rules } from "./options.js";
import { WaitLog } from "./wait-log.js";

const requestTimeoutMs = 25_000;
const maxHoldMs = 5000; // how long a router holds back a status; a lost request is noticed only after that
const replyMarginMs = 1000; // lets the status that is due at the deadline arrive
const pauseMs = 50;

/** @internal The connection and name of the client that a handle uses. */
export interface Requester {
  readonly connection: Connection;
  readonly name: string;
}

type Decoder<R> = (result: Uint8Array, limit: Limit) => R | Promise<R>;

/** Confirms that a message is stored. */
export interface Receipt {
  /** The message's id. For a duplicate, it is the id of the original. */
  readonly messageId: string;
  /** Reads the message's status, waits for its result and cancels it. */
  readonly handle: MessageHandle;
  /** Whether nothing new was stored, because the `dedupId` or once key was known, or the `uniqueKey` is held. */
  readonly duplicate: boolean;
  /** Whether nothing was stored because the message `messageId` holds the `uniqueKey` or the once key. */
  readonly keyHeld: boolean;
  /** The id of the pending message that this one has replaced. */
  readonly replaced: string | undefined;
  /** The position in the queue's log. Several messages can share one. */
  readonly seq: number;
  /** The name of the broker that stores the message. */
  readonly broker: string;
  /** Describes the weakest stored copy; see docs/reference/protocol.md. */
  readonly durability: "fsync" | "replicated" | "interval" | "memory" | "none";
  /** The number of the queue's consumers or the topic's subscribers. */
  readonly listeners: number;
}

/** The state of a message. docs/how-to/jobs.md#check-the-status describes each state. */
export type MessageState = "ready" | "delayed" | "running" | "succeeded" | "dead" | "cancelled" | "pending" | "unknown";

/** The state of a message and, once it has finished, its result or error. */
export interface MessageStatus {
  readonly handle: string;
  readonly messageId: string;
  /** The full name, such as `/jobs/emails`. */
  readonly queue: string;
  readonly state: MessageState;
  /** Whether the state is `succeeded`, `dead` or `cancelled`. */
  readonly finished: boolean;
  /** The number of the running, next or last attempt, from 1. It is 0 if unknown. */
  readonly attempt: number;
  /** When a delayed message becomes ready. */
  readonly due: Date | undefined;
  /** The start of the running attempt, or of the last attempt of a delayed, dead or succeeded message. */
  readonly startedAt: Date | undefined;
  /** The latest JSON value that the running handler has reported. A failover resets it. */
  readonly progress: unknown;
  /**
   * The data of the message, if it was requested. It is undefined if it exceeds 256 KiB, if the message is waiting
   * inside a remote broker, and once the message has succeeded or was deleted.
   */
  readonly payload: Uint8Array | undefined;
  readonly finishedAt: Date | undefined;
  /** When the result expires, unless a byte limit evicts it first. */
  readonly keptUntil: Date | undefined;
  /** The output of the handler that succeeded. It is empty if there is none. */
  readonly result: Uint8Array;
  /** Why the output of a handler that succeeded was not kept. */
  readonly resultError: string | undefined;
  /** The dead-letter reason of a dead message, `expired`, or `incompatible` while workers hand the message back. */
  readonly reason: string | undefined;
  /** The error of the last attempt of a delayed or dead message, or why workers hand it back. */
  readonly error: string | undefined;
  readonly stack: string | undefined;
}

type WireStatus = Pick<MessageStatus, "handle" | "queue" | "state" | "finished" | "progress"> &
  Partial<Record<"due" | "started_at" | "finished_at" | "kept_until" | "result" | "result_error", string>> &
  Partial<Record<"reason" | "error" | "stack" | "payload", string>> & {
    message_id: string;
    attempt?: number;
    warnings?: string[];
  };

/**
 * The error of a wait that ended without a result. Its code is FUNCTION_FAILED for a dead message, CONFLICT for a
 * cancelled or expired one, PAYLOAD_TOO_LARGE if the result was not kept, and TIMEOUT if the message has not finished.
 */
export class ResultError extends WaybillError {
  static {
    brand(this, "ResultError");
  }

  constructor(
    code: "FUNCTION_FAILED" | "CONFLICT" | "PAYLOAD_TOO_LARGE" | "TIMEOUT",
    detail: string,
    /** The latest status. It is undefined only after a TIMEOUT without any reply. */
    readonly status: MessageStatus | undefined,
  ) {
    super(code, detail);
  }
}

/**
 * Follows one message of a named queue or a route. Any client whose user may publish to that queue can use its `id`.
 * Every method rejects with NOT_FOUND if the message has finished and its result is not kept (see `resultTtlMs`), and
 * with INVALID_ARGS for a topic message.
 */
export class MessageHandle<R = Uint8Array> {
  /** The handle as a string, such as `job.reports.01a22903-…`. It is empty for a topic message. */
  readonly id: string;
  readonly #link: () => Requester | Promise<Requester>;
  readonly #decode: Decoder<R>;

  /** @internal */
  constructor(id: string, link: () => Requester | Promise<Requester>, decode: Decoder<R>) {
    this.id = id;
    this.#link = link;
    this.#decode = decode;
  }

  /** Resolves with the current status, which has the `payload` if that option is true. The default timeout is 25 s. */
  async status(options: RequestOptions & { payload?: boolean } = {}): Promise<MessageStatus> {
    checkOptions("status", options, rules.status);
    return this.#request("status", options.payload ? { payload: true } : {}, options);
  }

  /**
   * Deletes the message, and aborts the signal of its running handler. It is idempotent while the queue keeps the
   * result. The default timeout is 25 s.
   *
   * @throws CONFLICT if the message has succeeded or is dead, and UNSUPPORTED if it may be inside a remote broker.
   */
  async cancel(options: RequestOptions = {}): Promise<MessageStatus> {
    checkOptions("cancel", options, rules.request);
    return this.#request("cancel", { actor: (await this.#link()).name }, options);
  }

  /**
   * Resolves when the message has finished. Check `state`: a dead or cancelled message does not reject. It outlasts
   * outages, logs a warning if workers cannot decode the message, and has no default timeout.
   *
   * @throws a {@link ResultError} with the code TIMEOUT, and INVALID_ARGS if the queue keeps no results.
   */
  async wait(options: RequestOptions = {}): Promise<MessageStatus> {
    checkOptions("wait", options, rules.request);
    const { deadline, signal } = explicitLimit(options);
    const remainingMs = () => Math.max(Math.ceil(deadline - performance.now()), 0);
    const { connection } = await this.#link();
    const waitLog = new WaitLog(connection.log, "message", this.id);
    let latest: MessageStatus | undefined;
    for (;;) {
      let cause: string;
      try {
        const hold = { holdMs: Math.max(Math.min(maxHoldMs, remainingMs()), 1), signal };
        const timeoutMs = Math.min(requestTimeoutMs, remainingMs() + replyMarginMs);
        latest = await outlastRelay(awaited.handles, this.id, hold, (holdMs) =>
          this.#request("status", { wait_ms: holdMs }, { timeoutMs, signal }),
        );
        if (latest.finished) return latest;
        cause = [`its state is ${latest.state}`, ...warningsOf(latest)].join("; ");
      } catch (error) {
        if (connection.endError || !isTransient(error)) throw error;
        cause = (latest ? `its last known state is ${latest.state}; ` : "") + (error as WaybillError).detail;
      }
      await sleep(Math.min(pauseMs, remainingMs()), signal);
      signal?.throwIfAborted();
      if (remainingMs() === 0) {
        throw new ResultError("TIMEOUT", `timed out waiting for message ${this.id}: ${cause}`, latest);
      }
      waitLog.report(warningsOf(latest));
    }
  }

  /**
   * Like `wait`, but resolves with the output of the handler.
   *
   * @throws a {@link ResultError} if there is none, and the errors of `wait`. The handle of a job or stage throws
   * INVALID_ARGS for a result that it cannot decode, and ignores the fields that its `resultSchema` strips.
   */
  async result(options: RequestOptions = {}): Promise<R> {
    checkOptions("result", options, rules.request);
    const limit = explicitLimit(options);
    const status = await this.wait(options);
    const { state, reason, error = "", resultError } = status;
    const name = `message ${status.messageId}`;
    if (state === "dead") {
      throw new ResultError("FUNCTION_FAILED", `${name} was dead-lettered (${reason}): ${error}`, status);
    }
    if (state === "cancelled") {
      const event = reason === "expired" ? "expired before its first attempt" : "was cancelled";
      throw new ResultError("CONFLICT", `${name} ${event}`, status);
    }
    if (resultError) throw new ResultError("PAYLOAD_TOO_LARGE", `${name} succeeded, but ${resultError}`, status);
    return this.#decode(status.result, limit);
  }

  toString(): string {
    return this.id;
  }

  toJSON(): string {
    return this.id;
  }

  async #request(
    verb: "status" | "cancel",
    body: { wait_ms?: number; actor?: string; payload?: boolean },
    { timeoutMs = requestTimeoutMs, signal }: RequestOptions,
  ): Promise<MessageStatus> {
    const handle = checkHandle(this.id);
    const action = `${verb === "status" ? "read the status of" : verb} message ${handle}`;
    const policy = { repeats: true, holdMs: verb === "cancel" ? maxHoldMs : (body.wait_ms ?? 0) };
    const limit = limitOf(timeoutMs, signal);
    const { connection } = await this.#link();
    return decodeStatus(
      await requestService(connection, `message.${verb}`, { handle, ...body }, action, limit, policy),
    );
  }
}

/** Returns handle, or throws INVALID_ARGS if it does not have the form of one. The mesh validates the names in it. */
export function checkHandle(handle: unknown): string {
  if (typeof handle === "string" && /^(job|queue\.[\w-]+)\.[\w.-]+\.[\da-f-]{36}$/i.test(handle)) return handle;
  throw invalidArgs(
    `invalid handle ${quote(handle)}: use the handle from a publish, which is job.QUEUE.MESSAGE_ID or ` +
      "queue.EXECUTION.ROUTE.MESSAGE_ID; topic messages have none",
  );
}

function warningsOf(unfinished: MessageStatus | undefined): string[] {
  return unfinished?.reason === "incompatible" ? [`a worker cannot decode it: ${unfinished.error}`] : [];
}

function decodeStatus(wire: WireStatus): MessageStatus {
  const { handle, queue, state, finished, attempt = 0, progress, reason, error, stack } = wire;
  const date = (text: string | undefined) => (text ? new Date(text) : undefined);
  return {
    ...{ handle, messageId: wire.message_id, queue, state, finished, attempt, progress, reason, error, stack },
    due: date(wire.due),
    startedAt: date(wire.started_at),
    finishedAt: date(wire.finished_at),
    keptUntil: date(wire.kept_until),
    payload: wire.payload === undefined ? undefined : Buffer.from(wire.payload, "base64"),
    result: Buffer.from(wire.result ?? "", "base64"),
    resultError: wire.result_error,
  };
}
