// See "Follow-ups" in docs/reference/protocol.md.

import { invalidArgs, WaybillError } from "./errors.js";
import { appendFollowUp } from "./frames.js";
import { labelsHeader } from "./labels.js";
import type { Destination, HeldOptions, MessageOptions, SignalWaitOptions } from "./message.js";
import { checkHeldOptions, headerRecord, heldRules, messageRules, queue } from "./message.js";
import { queuePrefix } from "./names.js";
import { maxInlineAfter, type Packed, sizeRemedy } from "./packed.js";
import { sharedStorage } from "./shared.js";
import { checkOptions, flag, integer, signalName, yearMs } from "./validate.js";

const defaultPayloadLimit = 1 << 20;
const maxCommitBytes = 4 << 20;
const messageOverhead = 128;
const headerOverhead = 16;
const onceKeyOverhead = 64;
const maxJoinHeaderBytes = headerOverhead + "Waybill-After".length + 5; // a frame has fewer than 100,000 joins

export type Headers = readonly [string, string][];

/** Returns the bytes that the follow-ups and the result of one acknowledgment may have together. */
export function maxAttachedBytes(maxPayload: number): number {
  return Math.floor(Math.min(maxPayload, maxCommitBytes) / 16) * 15;
}

/** Returns the bytes that a message counts toward the limit of an acknowledgment or a start. */
export function sizeOf(execution: string, route: string, data: Uint8Array, headers: Headers): number {
  let size = messageOverhead + execution.length + route.length + data.length;
  for (const [header, value] of headers) {
    size += headerOverhead + header.length + Buffer.byteLength(value);
    if (header === "Waybill-Once-Key") size += onceKeyOverhead + execution.length + route.length;
  }
  return size;
}

const current = sharedStorage<Pick<FollowUps, "tokenFor">>("parent");
const currentBlock = sharedStorage<{ owner: FollowUps; held: FollowUp }>("join");

const maxSignalNames = 16;

/** The signal for which a held message waits. */
export interface SignalWait {
  /** Several names are separated by spaces. */
  readonly name: string;
  readonly timeoutMs?: number;
  readonly peek?: true;
}

/** A buffered message. */
export interface FollowUp extends Packed {
  readonly route: string;
  readonly options: MessageOptions;
  readonly headers: Headers;
  readonly signal: SignalWait | undefined;
  readonly size: number;
  /** The held message of the join into which it was emitted. */
  readonly join: FollowUp | undefined;
  /** Set for a held message: the state of the callback that emits its members. */
  block: "running" | "returned" | "failed" | undefined;
}

/** Returns the headers of the publish that reports a follow-up of the acknowledged delivery with this token. */
export function lateHeaders({ headers, block, join }: FollowUp, token: string): Headers {
  const kind = block ? "held" : join ? "member" : "item";
  const own = headers.filter(([name]) => !/^(X-)?Waybill-Signal/.test(name));
  return [...own, ["Waybill-Late", kind], ["Waybill-Parent", token]];
}

/** Returns the error for a follow-up of an attempt that has ended without an acknowledgment. */
export function handlerEnded(name: string): WaybillError {
  const remedy = "await every promise, timer and thread that emits, before the handler returns";
  return invalidArgs(`the handler has ended, so the message for ${name} was not emitted: ${remedy}`);
}

function isDropped(followUp: FollowUp | undefined): boolean {
  return followUp !== undefined && (followUp.block === "failed" || isDropped(followUp.join));
}

/** Returns the frame of follow-ups, or "" if there are none. */
export function encodeFollowUps(followUps: readonly FollowUp[]): string {
  const numbers = new Map<FollowUp, number>();
  let frame = "";
  for (const followUp of followUps) {
    const headers = [...followUp.headers];
    if (followUp.join) headers.push(["Waybill-Join", String(numbers.get(followUp.join))]);
    if (followUp.block) {
      numbers.set(followUp, numbers.size + 1);
      headers.push(["Waybill-After", String(numbers.size)]);
    }
    frame = appendFollowUp(frame, followUp.route, headers, followUp.data);
  }
  return frame;
}

/** Returns a frame of follow-ups with the entry that sets the state value, for a delivery from this route. */
export function appendState(frame: string, route: string, state: Uint8Array): string {
  return appendFollowUp(frame, route, [["Waybill-State", "true"]], Buffer.from(state));
}

/** Buffers the messages that one attempt emits, and links its immediate publishes to its delivery. */
export class FollowUps {
  /** The JSON value that becomes the state value of the execution. */
  state: Uint8Array | undefined;
  readonly #limit: number;
  readonly #labelBytes: number; // the mesh adds their header to each follow-up
  #accepted: FollowUp[] = [];
  #size = 0;
  #hasEnded = false;
  #runningBlocks = 0;
  #strayRoute: string | undefined; // of a follow-up whose join is unknown
  #onLateAdd: ((followUp: FollowUp) => void) | undefined;

  constructor(
    private readonly execution: string,
    private readonly token: string,
    maxPayload: number,
    private readonly payloadLimit = defaultPayloadLimit,
    labels?: string,
  ) {
    this.#limit = maxAttachedBytes(maxPayload);
    this.#labelBytes = labels ? headerOverhead + labelsHeader.length + labels.length : 0;
  }

  /** Returns the token of the calling handler's delivery, if it is running and to is a route of its execution. */
  static parentFor(to: Destination): string | undefined {
    return current.getStore()?.tokenFor(to);
  }

  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** The size above which the next follow-up, or the result, belongs in a blob store. */
  get maxInlineBytes(): number {
    return maxInlineAfter(this.#size, this.#limit);
  }

  tokenFor(to: Destination): string | undefined {
    return !this.#hasEnded && to.name.startsWith(`${queuePrefix}${this.execution}/`) ? this.token : undefined;
  }

  /** Calls the handler with this attempt as the parent of its publishes. */
  run<T>(handler: () => T): T {
    return current.run(this, handler);
  }

  /** Adds a held message, whose members are the follow-ups that emitMembers adds. If that fails, all are dropped. */
  after<T>(name: string, payload: Packed, options: HeldOptions, emitMembers: () => T): T {
    checkHeldOptions(options);
    const held = this.add(name, payload, options, "running");
    this.#runningBlocks++;
    const keep = <V>(value: V) => {
      this.#runningBlocks--;
      held.block = "returned";
      return value;
    };
    const drop = (error: unknown) => {
      this.#runningBlocks--;
      held.block = "failed";
      this.#accepted = this.#accepted.filter((followUp) => !isDropped(followUp));
      this.#size = this.#accepted.reduce((sum, { size }) => sum + size, 0);
      throw error;
    };
    try {
      const value = currentBlock.run({ owner: this, held }, emitMembers);
      const isAsync = typeof (value as Partial<PromiseLike<unknown>> | undefined)?.then === "function";
      return isAsync ? (Promise.resolve(value).then(keep, drop) as T) : keep(value);
    } catch (error) {
      return drop(error);
    }
  }

  /** Adds a held message whose only member is a signal. */
  afterSignal(signals: string | readonly string[], name: string, payload: Packed, options: SignalWaitOptions): void {
    const names = [signals].flat();
    for (const signal of names) signalName(signal, "signal name");
    if (names.length === 0 || names.length > maxSignalNames || new Set(names).size < names.length) {
      throw invalidArgs(`invalid signals [${names.join(", ")}]: name 1 to ${maxSignalNames} signals, each once`);
    }
    checkOptions("emitOn", options, { ...heldRules, timeoutMs: integer(1, yearMs), peek: flag });
    const { timeoutMs, peek, ...held } = options;
    const wait = { name: names.join(" "), ...(timeoutMs && { timeoutMs }), ...(peek && { peek }) };
    this.add(name, payload, held, "returned", wait);
  }

  add(
    name: string,
    { data, blob, onceKey }: Packed,
    options: MessageOptions,
    block?: FollowUp["block"],
    signal?: SignalWait,
  ): FollowUp {
    if (this.#hasEnded && !this.#onLateAdd) throw handlerEnded(name);
    checkOptions("emit", options, messageRules);
    const to = queue(this.execution, name);
    const route = to.name.slice(to.name.lastIndexOf("/") + 1);
    if (data.length > this.payloadLimit) {
      throw new WaybillError(
        "PAYLOAD_TOO_LARGE",
        `the payload of ${data.length} bytes exceeds the limit of ${this.payloadLimit} and was not emitted: ` +
          sizeRemedy,
      );
    }
    const headers = Object.entries(headerRecord(to, options, onceKey));
    if (signal) headers.push(["Waybill-Signal", signal.name], ["X-Waybill-Signal-Mode", signal.peek ? "peek" : "take"]);
    if (signal?.timeoutMs) headers.push(["Waybill-Signal-Timeout-Ms", String(signal.timeoutMs)]);
    const enclosing = currentBlock.getStore();
    const join = enclosing?.owner === this ? enclosing.held : undefined;
    // An error thrown here would reach an event emitter instead of the handler, so end throws it.
    if (!join && this.#runningBlocks > 0 && current.getStore() !== this) this.#strayRoute ??= route;
    let size = sizeOf(this.execution, route, data, headers) + this.#labelBytes;
    if (join) size += maxJoinHeaderBytes;
    if (block) size += maxJoinHeaderBytes;
    if (!this.#hasEnded && this.#size + size > this.#limit) {
      throw new WaybillError(
        "PAYLOAD_TOO_LARGE",
        `follow-up ${this.#accepted.length + 1} exceeds the limit of ${this.#limit} bytes for one handler and was not emitted: ` +
          "emit a part, and a continuation message for the rest",
      );
    }
    const followUp = { route, data: Buffer.from(data), blob, options, headers, size, join, block, signal };
    // The other tasks of a failed callback can still be running.
    if (isDropped(join)) return followUp;
    if (this.#onLateAdd) {
      this.#onLateAdd(followUp);
      return followUp;
    }
    this.#accepted.push(followUp);
    this.#size += size;
    return followUp;
  }

  /**
   * Returns the accepted follow-ups. Further ones go to onLateAdd or, without it, are refused. It throws INVALID_ARGS if
   * a join may lack members.
   */
  end(onLateAdd?: (followUp: FollowUp) => void): readonly FollowUp[] {
    const accepted = this.#accepted;
    this.discard();
    this.#onLateAdd = onLateAdd;
    if (this.#strayRoute) {
      const fault = `a callback outside the handler's asynchronous context emitted to ${this.#strayRoute} during after()`;
      throw invalidArgs(`${fault}, so its join is unknown: emit after an await, or wrap it with AsyncResource.bind`);
    }
    const held = accepted.find(({ block }) => block === "running");
    if (!held) return accepted;
    throw invalidArgs(`the handler returned while the callback of after() for ${held.route} was running: await it`);
  }

  /** Refuses further follow-ups, and drops the accepted ones. */
  discard(): void {
    this.#accepted = [];
    this.#hasEnded = true;
    this.#onLateAdd = undefined;
  }
}
