// Frames batch deliveries or outcomes into one NATS message. See "Frames" in docs/development/sdk-protocol.md.

import { splitStack } from "./failure.js";

const version = 1;
const flags = {
  unsampled: 1,
  fifo: 2,
  traced: 4,
  execution: 8,
  keepsResult: 16,
  payloadLimit: 32,
  concurrency: 64,
  reportStart: 128,
  prefetched: 256,
  joinRoute: 512,
  startsTrace: 1024,
};
const noHeaders = Object.freeze({});

/** One item of a delivery frame. Only its decoder sets the flags and the optional fields. */
export class WireDelivery {
  isUnsampled = false;
  isFifo = false;
  /** The traceparent header names the router's span for this delivery. */
  isTraced = false;
  /** The message's trace is full, so the handler's span is the root of a linked one. */
  startsTrace? = false;
  keepsResult? = false;
  /** Set only for a subscription to all executions. */
  execution?: string | undefined;
  /** The maximum payload size of a follow-up in bytes, unless it is the default. */
  payloadLimit?: number | undefined;
  /** The mesh's default for a subscription without a concurrency. Prefetched deliveries exceed it. */
  concurrency?: number | undefined;
  /** NATS must have received the signal `started` before the handler starts. */
  reportsStart? = false;
  /** The router has sent the delivery beyond the concurrency. */
  isPrefetched? = false;
  /** Set if only a join needs the result: the route of that join's message. */
  joinRoute?: string | undefined;

  constructor(
    readonly subscription: string,
    readonly token: string,
    readonly id: string,
    readonly attempt: number,
    readonly generation: number,
    readonly maxRetries: number,
    readonly timeoutMs: number,
    readonly priority: number,
    readonly group: string,
    readonly headers: Readonly<Record<string, string>>,
    readonly data: Buffer,
  ) {}
}

type Outcome =
  | "acknowledged"
  | "failed"
  | "snoozed"
  | "rejected"
  | "incompatible"
  | "cancelled"
  | "revoked"
  | "declined"
  | "timeout";

/** The result of a delivery. The outcome `cancelled` requeues the message without consuming an attempt. */
export interface Settlement {
  readonly outcome: Outcome | Signal;
  readonly text: string;
  readonly retryAfterMs?: number;
  /** The follow-up frame of an acknowledgment, which must never be sent without it. Each character is one byte. */
  readonly followUps?: string;
  /**
   * The handler's output, unless it is omitted. Each character is one byte. If it is shorter than resultSize, it is
   * the reason why the output could not be encoded.
   */
  readonly result?: string;
  /** The size of the handler's output in bytes, even if it is omitted. */
  readonly resultSize?: number;
}

/** A signal is encoded like an outcome, but does not end its delivery. */
export type Signal = "hold" | "ready" | "overdue" | "started";

/** The measurements from which a router sizes a worker's prefetch. */
export interface Timing {
  /** From the arrival of the delivery to the start of its handler. */
  readonly waitedMs: number;
  /** From that start until the handler's slot was free again. */
  readonly ranMs: number;
}

class Reader {
  offset = 0;
  end: number; // of the current item

  constructor(readonly buffer: Buffer) {
    this.end = buffer.length;
  }

  /** Advances by length bytes and returns the previous offset. */
  skip(length: number): number {
    if (length > this.end - this.offset) throw new Error("the delivery frame is truncated");
    this.offset += length;
    return this.offset - length;
  }

  number(): number {
    for (let value = 0, scale = 1; ; scale *= 128) {
      const byte = this.buffer[this.skip(1)] as number;
      value += (byte & 127) * scale;
      if (byte < 128) return value;
    }
  }

  text(): string {
    const start = this.skip(this.number());
    return start === this.offset ? "" : this.buffer.toString("utf8", start, this.offset);
  }

  uuid(): string {
    const hex = this.buffer.toString("hex", this.skip(16), this.offset);
    return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-${hex.slice(12, 16)}-${hex.slice(16, 20)}-${hex.slice(20)}`;
  }

  headers(): Readonly<Record<string, string>> {
    let remaining = this.number();
    if (remaining === 0) return noHeaders;
    const entries: [string, string][] = [];
    for (; remaining > 0; remaining--) {
      const name = this.text();
      for (let i = 0, values = this.number(); i < values; i++) {
        const value = this.text();
        if (i === 0) entries.push([name, value]);
      }
    }
    return Object.fromEntries(entries);
  }

  delivery(): WireDelivery {
    const wire = new WireDelivery(
      this.text(), // subscription
      this.text(), // token
      this.uuid(),
      this.number(), // attempt
      this.number(), // generation
      this.number(), // maxRetries
      this.number(), // timeoutMs
      this.number(), // priority
      this.text(), // group
      this.headers(),
      this.buffer.subarray(this.skip(this.number()), this.offset),
    );
    const bits = this.offset < this.end ? this.number() : 0;
    wire.isUnsampled = (bits & flags.unsampled) !== 0;
    wire.isFifo = (bits & flags.fifo) !== 0;
    wire.isTraced = (bits & flags.traced) !== 0;
    wire.startsTrace = (bits & flags.startsTrace) !== 0;
    wire.keepsResult = (bits & flags.keepsResult) !== 0;
    wire.reportsStart = (bits & flags.reportStart) !== 0;
    wire.isPrefetched = (bits & flags.prefetched) !== 0;
    if (bits & flags.execution) wire.execution = this.text();
    if (bits & flags.payloadLimit) wire.payloadLimit = this.number();
    if (bits & flags.concurrency) wire.concurrency = this.number();
    if (bits & flags.joinRoute) wire.joinRoute = this.text();
    return wire;
  }
}

/** Decodes a delivery frame, or throws if it is malformed. The payloads share the memory of frame. */
export function decodeDeliveries(frame: Uint8Array): { epoch: number; deliveries: WireDelivery[] } {
  const reader = new Reader(Buffer.from(frame.buffer, frame.byteOffset, frame.length));
  if (frame[reader.skip(1)] !== version) throw new Error(`unknown frame version ${frame[0]}`);
  const epoch = reader.number();
  const deliveries: WireDelivery[] = [];
  while (reader.offset < frame.length) {
    const start = reader.skip(reader.number());
    reader.end = reader.offset;
    reader.offset = start;
    deliveries.push(reader.delivery());
    reader.offset = reader.end; // later versions can append fields
    reader.end = frame.length;
  }
  return { epoch, deliveries };
}

/** Builds an outcome frame. */
export class OutcomeFrame {
  // Each character is one byte. Appending to a string is much faster than many small writes to a Buffer.
  #bytes = String.fromCharCode(version);

  get size(): number {
    return this.#bytes.length;
  }

  /** The token must be ASCII, as every subject token of the mesh is. */
  add(token: string, settlement: Settlement, timing?: Timing): void {
    const { outcome, text, retryAfterMs = 0, followUps, result = "", resultSize = 0 } = settlement;
    const { error, stack } = splitStack(text);
    let item = sized(token);
    if (outcome !== "acknowledged") item += sized(outcome) + field(error) + varint(retryAfterMs);
    else if (followUps || resultSize) item += sized(outcome) + sized(result) + varint(resultSize);
    else if (timing) item += "\0\0\0"; // an empty outcome is an acknowledgment
    if (followUps) item += sized(followUps);
    else if (stack) item += field(stack);
    else if (timing) item += sized("");
    if (timing) item += microseconds(timing.waitedMs, 0) + microseconds(timing.ranMs, 1);
    this.#bytes += sized(item);
  }

  encode(): Buffer {
    return Buffer.from(this.#bytes, "latin1");
  }
}

/** Appends a follow-up to a frame, or starts one if frame is empty. Each character is one byte. */
export function appendFollowUp(frame: string, route: string, headers: [string, string][], data: Uint8Array): string {
  const item = sized(route) + varint(headers.length) + headers.flat().map(field).join("") + field(data);
  return (frame || String.fromCharCode(version)) + sized(item);
}

function field(value: string | Uint8Array): string {
  return sized(Buffer.from(value).toString("latin1"));
}

function microseconds(ms: number, least: number): string {
  return varint(Math.max(Math.round(1000 * ms), least));
}

function varint(n: number): string {
  return n < 128 ? String.fromCharCode(n) : String.fromCharCode((n % 128) + 128) + varint(Math.floor(n / 128));
}

function sized(bytes: string): string {
  return varint(bytes.length) + bytes;
}
