import { brand } from "./shared.js";

const httpStatus = {
  CONFLICT: 409,
  EXECUTION_CLOSED: 410,
  FORBIDDEN: 403,
  FUNCTION_FAILED: 502,
  FUNCTION_NOT_FOUND: 404,
  INTERNAL: 500,
  INVALID_ARGS: 400,
  INVALID_FILTER: 400,
  INVALID_NAME: 400,
  LIMIT_EXCEEDED: 429,
  NOT_FOUND: 404,
  OBSERVER_ID_CONFLICT: 409,
  OBSERVER_NOT_ACTIVE: 409,
  PAYLOAD_TOO_LARGE: 413,
  QUOTA_EXCEEDED: 429,
  RESERVED_HEADER: 400,
  TIMEOUT: 504,
  UNAUTHENTICATED: 401,
  UNAVAILABLE: 503,
  UNSUPPORTED: 501,
} as const;

/** A class of error. docs/reference/errors.md gives the remedy for each code. */
export type ErrorCode = keyof typeof httpStatus;

/** The error of a failed operation. Its message is `<code>: <detail>`. */
export class WaybillError extends Error {
  static {
    brand(this, "WaybillError");
  }

  override name = "WaybillError";

  constructor(
    readonly code: ErrorCode,
    readonly detail: string,
    options?: ErrorOptions,
  ) {
    super(`${code}: ${detail}`, options);
  }
}

/** Throw a RejectError from a handler to dead-letter the message immediately with the error's message. */
export class RejectError extends Error {
  static {
    brand(this, "RejectError");
  }

  override name = "RejectError";
}

/**
 * Throw a RetryAfterError from a handler to fail the attempt and retry after `delayMs` milliseconds or the backoff,
 * whichever is longer. The mesh caps the delay at one hour, or at the backoff if that is longer.
 */
export class RetryAfterError extends Error {
  static {
    brand(this, "RetryAfterError");
  }

  override name = "RetryAfterError";

  /** @throws INVALID_ARGS if `delayMs` is negative or not finite. */
  constructor(
    message: string,
    readonly delayMs: number,
    options?: ErrorOptions,
  ) {
    super(message, options);
    if (!Number.isFinite(delayMs) || delayMs < 0) {
      throw invalidArgs(`invalid retry delay ${quote(delayMs)} for ${quote(message)}: use 0 or more milliseconds`);
    }
  }
}

/**
 * Throw a SnoozeError from a handler to deliver the message again after `delayMs` milliseconds, without consuming an
 * attempt. The mesh uses at least 100 ms and at most one year. The message keeps its position in a FIFO group.
 */
export class SnoozeError extends Error {
  static {
    brand(this, "SnoozeError");
  }

  override name = "SnoozeError";

  /** @throws INVALID_ARGS if `delayMs` is negative or not finite. */
  constructor(readonly delayMs: number) {
    super(`snoozed for ${delayMs}ms`);
    if (!Number.isFinite(delayMs) || delayMs < 0) {
      throw invalidArgs(`invalid snooze delay ${quote(delayMs)}: use 0 or more milliseconds`);
    }
  }
}

/** The `reason` of a handler's aborted signal. */
export class HandlerAbortError extends Error {
  static {
    brand(this, "HandlerAbortError");
  }

  override name = "AbortError";

  constructor(
    /**
     * - `timeout`: the attempt or call exceeded its timeout.
     * - `shutdown`: the drain timeout expired while the worker was stopping.
     * - `revoked`: the delivery was reassigned, for example while this process was paused.
     * - `cancelled`: an operator cancelled the message.
     */
    readonly kind: "timeout" | "shutdown" | "revoked" | "cancelled",
    message: string,
  ) {
    super(message);
  }
}

export function invalidArgs(detail: string, options?: ErrorOptions): WaybillError {
  return new WaybillError("INVALID_ARGS", detail, options);
}

export function clientClosed(): WaybillError {
  return new WaybillError("UNAVAILABLE", "the client is closed");
}

/** Reports whether a failover or restart may have caused the error. */
export function isTransient(error: unknown): boolean {
  return error instanceof WaybillError && (error.code === "UNAVAILABLE" || error.code === "TIMEOUT");
}

/** Converts an error from the wire. An unknown code becomes INTERNAL. */
export function wireError({ code, message }: { code: string; message: string }): WaybillError {
  if (Object.hasOwn(httpStatus, code)) return new WaybillError(code as ErrorCode, message);
  return new WaybillError("INTERNAL", `${code}: ${message}`);
}

/** Returns the error in a decoded reply, or undefined if the reply is a result. */
export function replyError(body: unknown): WaybillError | undefined {
  const { error, code, message } = (body ?? {}) as { error?: unknown; code?: unknown; message?: unknown };
  return error && typeof code === "string" ? wireError({ code, message: String(message) }) : undefined;
}

/** Returns the body of an error reply. */
export function errorBody({ code, detail, message }: WaybillError) {
  return { error: { code: httpStatus[code], description: message }, code, message: detail };
}

export const maxErrorBytes = 8 << 10;

/** Describes any thrown value in at most the 8 KiB that the mesh stores. */
export function errorText(error: unknown): string {
  let text: string;
  try {
    const isPlain = error instanceof Error && /^(Waybill|Reject|RetryAfter|Snooze|Abort)?Error$/.test(error.name);
    text = isPlain && error.message ? String(error.message) : describe(error);
  } catch {
    text = "the thrown value cannot be converted to text";
  }
  return truncate(text, maxErrorBytes);
}

/** Shortens text to at most maxBytes of UTF-8. */
export function truncate(text: string, maxBytes: number): string {
  // In streaming mode, the decoder omits a character that the limit has cut in two.
  return new TextDecoder().decode(Buffer.from(text).subarray(0, Math.max(maxBytes, 0)), { stream: true });
}

function describe(value: unknown): string {
  return typeof value === "object" && !(value instanceof Error) ? JSON.stringify(value) : String(value);
}

/** Formats user input for an error message. */
export function quote(value: unknown): string {
  if (typeof value !== "string") return typeof value === "object" && value ? "(an object)" : String(value);
  return JSON.stringify(value.slice(0, 80)) + (value.length > 80 ? "…" : "");
}
