// See "Follow-ups" in docs/reference/protocol.md.

import { invalidArgs, WaybillError } from "./errors.js";
import { appendFollowUp } from "./frames.js";
import type { Destination, MessageOptions, Payload } from "./message.js";
import { encodePayload, headerRecord, messageRules, queue } from "./message.js";
import { queuePrefix } from "./names.js";
import { sharedStorage } from "./shared.js";
import { checkOptions } from "./validate.js";

const defaultPayloadLimit = 1 << 20;
const maxCommitBytes = 4 << 20;
const messageOverhead = 128;
const headerOverhead = 16;

/** Returns the bytes that the follow-ups and the result of one acknowledgment may have together. */
export function maxAttachedBytes(maxPayload: number): number {
  return Math.floor(Math.min(maxPayload, maxCommitBytes) / 16) * 15;
}

const current = sharedStorage<Pick<FollowUps, "tokenFor">>("parent");

/** Buffers the messages that one attempt emits, and links its immediate publishes to its delivery. */
export class FollowUps {
  readonly #limit: number;
  #frame = "";
  #count = 0;
  #size = 0;
  #hasEnded = false;

  constructor(
    private readonly execution: string,
    private readonly token: string,
    maxPayload: number,
    private readonly payloadLimit = defaultPayloadLimit,
  ) {
    this.#limit = maxAttachedBytes(maxPayload);
  }

  /** Returns the token of the calling handler's delivery, if it is running and to is a route of its execution. */
  static parentFor(to: Destination): string | undefined {
    return current.getStore()?.tokenFor(to);
  }

  tokenFor(to: Destination): string | undefined {
    return !this.#hasEnded && to.name.startsWith(`${queuePrefix}${this.execution}/`) ? this.token : undefined;
  }

  /** Calls the handler with this attempt as the parent of its publishes. */
  run<T>(handler: () => T): T {
    return current.run(this, handler);
  }

  add(name: string, payload: Payload, options: MessageOptions): void {
    if (this.#hasEnded) {
      throw invalidArgs("the handler has ended, so the message was not emitted: emit before the handler returns");
    }
    checkOptions("emit", options, messageRules);
    const to = queue(this.execution, name);
    const route = to.name.slice(to.name.lastIndexOf("/") + 1);
    const data = encodePayload(payload);
    if (data.length > this.payloadLimit) {
      throw new WaybillError(
        "PAYLOAD_TOO_LARGE",
        `the payload of ${data.length} bytes exceeds the limit of ${this.payloadLimit} and was not emitted: ` +
          "store it elsewhere and emit a reference",
      );
    }
    const headers = Object.entries(headerRecord(to, options));
    let size = messageOverhead + this.execution.length + route.length + data.length;
    for (const [header, value] of headers) size += headerOverhead + header.length + Buffer.byteLength(value);
    if (this.#size + size > this.#limit) {
      throw new WaybillError(
        "PAYLOAD_TOO_LARGE",
        `follow-up ${this.#count + 1} exceeds the limit of ${this.#limit} bytes for one handler and was not emitted: ` +
          "emit a part, and a continuation message for the rest",
      );
    }
    this.#frame = appendFollowUp(this.#frame, route, headers, data);
    this.#size += size;
    this.#count++;
  }

  /** Refuses further follow-ups, and returns the frame of the accepted ones, or "" if there are none. */
  end(): string {
    const frame = this.#frame;
    this.#frame = "";
    this.#hasEnded = true;
    return frame;
  }
}
