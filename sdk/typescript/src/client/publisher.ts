// The publisher implements "Pipelined publishing" of docs/development/sdk-protocol.md.
//
// The pending publishes of one producer to one destination form a pipeline. Each names its predecessor, so a router
// refuses those that follow a lost one, and each is deduplicated. A pipeline stalls if a publish is refused or
// its oldest publish is unanswered. It then holds new publishes back and repeats only the oldest, as a probe. When the
// probe has a result, the pipeline sends the others again in order.

import { randomBytes } from "node:crypto";
import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { completes, Queue } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { clientClosed, isTransient, WaybillError } from "../wire/errors.js";
import { type Destination, handleOf } from "../wire/message.js";
import { decodeReply } from "../wire/request.js";
import { ShardInfo } from "../wire/shards.js";
import type { MessageHandle, Receipt } from "./handle.js";

const sweepIntervalMs = 100;
const refusedRetryMs = 200;
const unansweredRetryMs = 1000;
const retryWindowMs = 60_000; // a later attempt might fall outside the deduplication window
const slotPauseMs = 10_000; // how long publish slots are omitted after a shard had no room for one

/** Large messages wait longer, because their copies would take most of the capacity of an overloaded mesh. */
function resendDelayMs({ data }: Outgoing): number {
  const bytesPerInterval = 256 << 10;
  const maxIntervals = 4;
  return unansweredRetryMs * Math.min(1 + Math.floor(data.length / bytesPerInterval), maxIntervals);
}

/** A validated message. */
export interface Outgoing {
  readonly to: Destination;
  readonly data: Uint8Array;
  readonly headers: MsgHdrs | undefined;
  readonly hasDedupId: boolean;
  readonly isUnsampled: boolean;
  readonly timeoutMs: number;
  readonly signal: AbortSignal | undefined;
}

/** A series of publishes that keeps its order at each destination. */
export interface Producer {
  readonly id: string;
  readonly pipelines: Map<string, Pipeline>; // by destination name
  /** Set only for a batch. It holds the destinations at which no further message may be stored. */
  readonly failed: Set<string> | undefined;
}

interface PublishSlot {
  readonly index: number;
  /** The start of the request id for all attempts of one message. */
  readonly prefix: string;
}

/**
 * Assigns the publish slots by which routers recognize a resent message. Routers keep state for each slot in use, so
 * the slot that was released last is reused first.
 */
class PublishSlots {
  readonly #session = randomBytes(8).toString("hex");
  readonly #free: number[] = [];
  #created = 0;
  #lastNumber = 0;

  acquire(): PublishSlot {
    const index = this.#free.pop() ?? this.#created++;
    return { index, prefix: `=${this.#session}-${index.toString(16)}-${(++this.#lastNumber).toString(16)}-` };
  }

  /** Frees the slot of a message that will not be sent again. */
  release(slot: PublishSlot): void {
    this.#free.push(slot.index);
  }
}

class Pipeline {
  readonly calls = new Set<Call>(); // oldest first
  lastSequence = 0;
  lastStoredId = 0;
  isStalled = false;
  sweptHead: Call | undefined; // the oldest call at the latest sweep
  headSince = 0;

  get head(): Call | undefined {
    return this.calls.values().next().value;
  }
}

class Call {
  pipeline: Pipeline | undefined; // undefined while the call waits for room
  deadline = Infinity;
  subject = "";
  reply = ""; // of the latest attempt
  chainedReply = ""; // of the latest attempt that was not a probe
  sentAt = -Infinity;
  uncertainSince = 0;
  slot: PublishSlot | undefined;
  usesSlot = false; // the latest attempt named the slot
  isUnanswered = false; // the latest attempt has no reply
  unknownAttempts = 0; // attempts that may have stored the message
  cutOffAttempts = 0; // those of them that were sent on an earlier connection
  refusal: WaybillError | undefined;

  constructor(
    readonly id: number,
    readonly message: Outgoing,
    readonly producer: Producer,
    readonly resolve: (receipt: Receipt) => void,
    readonly reject: (error: unknown) => void,
  ) {}

  /** Reports whether another attempt is allowed, and cannot store a second copy of the message. */
  canSend(now: number): boolean {
    const { to, hasDedupId, signal } = this.message;
    if (signal?.aborted || this.producer.failed?.has(to.name)) return false;
    if (this.unknownAttempts > 0) return (hasDedupId || this.usesSlot) && now - this.uncertainSince < retryWindowMs;
    // A remote broker can refuse a message and store a later one. A batch must not reorder them unnoticed.
    return !this.producer.failed || (this.pipeline?.lastStoredId ?? 0) < this.id;
  }
}

/** The reply to a publish. */
interface PublishAck extends Omit<Receipt, "messageId" | "handle" | "duplicate" | "keyHeld"> {
  message_id: string;
  duplicate?: boolean;
  key_held?: boolean;
}

/** Sends all publishes of a client, and repeats them in order during a failover. */
export class Publisher {
  readonly #inbox: string;
  readonly #shards: ShardInfo;
  readonly #defaultProducer: Producer;
  readonly #calls = new Map<number, Call>();
  readonly #slots = new PublishSlots();
  readonly #waiting = new Queue<Call>();
  readonly #pipelines = new Set<Pipeline>();
  readonly #slotPausedUntil = new Map<string, number>(); // by destination name
  #admitted = 0; // calls in pipelines
  #lastId = 0;
  #lastSequence = 0;
  #sweeper: NodeJS.Timeout | undefined;
  #refresh: Promise<void> | undefined;
  #refreshedAt = -Infinity;
  #closing: PromiseWithResolvers<void> | undefined; // resolved when no call is left

  /** name, if set, appears as the publisher in the history of each message. */
  constructor(
    private readonly connection: Connection,
    private readonly maxPending: number,
    name: string | undefined,
    private readonly newHandle: (id: string) => MessageHandle,
  ) {
    this.#inbox = connection.newInbox() + (name ? `.by=${encodePublisher(name)}` : "");
    this.#shards = new ShardInfo(connection);
    this.#defaultProducer = { id: this.#inbox, pipelines: new Map(), failed: undefined };
    connection.subscribe(`${this.#inbox}.>`, (msg) => this.#receive(msg));
    connection.on("disconnected", () => this.#onDisconnect());
    connection.on("denied", (subject) => this.#onDenied(subject));
    connection.on("ended", () => this.#failAll(connection.endError));
  }

  newBatch(): Producer {
    return { id: `${this.#inbox}.${++this.#lastId}`, pipelines: new Map(), failed: new Set() };
  }

  publish(message: Outgoing, producer = this.#defaultProducer): Promise<Receipt> {
    return new Promise((resolve, reject) => {
      message.signal?.throwIfAborted();
      if (this.connection.endError || this.#closing) throw this.connection.endError ?? clientClosed();
      const call = new Call(++this.#lastId, message, producer, resolve, reject);
      // The timeout in a batch starts at admission, so that the size of the batch does not matter.
      if (!producer.failed) call.deadline = performance.now() + message.timeoutMs;
      this.#calls.set(call.id, call);
      this.#waiting.push(call);
      this.#sweeper ??= setInterval(() => this.#sweep(), sweepIntervalMs);
      this.#admit();
    });
  }

  /** Rejects new publishes, and waits for the pending ones until the signal aborts. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    this.#closing = Promise.withResolvers();
    if (this.#calls.size > 0) await completes(this.#closing.promise, Infinity, signal);
    this.#failAll(clientClosed());
    clearInterval(this.#sweeper);
  }

  /** Waits for the background request. Call it after the connection has ended. */
  async wait(): Promise<void> {
    await this.#refresh;
  }

  /** Moves waiting calls to their pipelines while there is room. */
  #admit(): void {
    while (this.#admitted < this.maxPending) {
      const call = this.#waiting.shift();
      if (!call) return;
      if (!this.#calls.has(call.id)) continue;
      const now = performance.now();
      if (!call.canSend(now)) {
        this.#abandon(call);
        continue;
      }
      const { producer, message } = call;
      let pipeline = producer.pipelines.get(message.to.name);
      if (!pipeline) {
        pipeline = new Pipeline();
        producer.pipelines.set(message.to.name, pipeline);
        this.#pipelines.add(pipeline);
      }
      this.#admitted++;
      pipeline.calls.add(call);
      call.pipeline = pipeline;
      call.deadline = Math.min(call.deadline, now + message.timeoutMs);
      if (!pipeline.isStalled) this.#send(call, pipeline, now, false);
    }
  }

  /** Makes an attempt, or stalls the pipeline if that is not possible now. */
  #send(call: Call, pipeline: Pipeline, now: number, isProbe: boolean): void {
    const shards = this.#shards;
    if (!shards.isUsable(now) || !call.canSend(now)) {
      pipeline.isStalled = true;
      this.#refreshShards(now);
      return;
    }
    const { to, data, headers, hasDedupId, isUnsampled } = call.message;
    if (call.unknownAttempts === 0) {
      call.uncertainSince = now;
      call.usesSlot = !hasDedupId && now >= (this.#slotPausedUntil.get(to.name) ?? 0);
    }
    const sequence = ++this.#lastSequence;
    const stamp = `${sequence}-${isProbe ? 0 : pipeline.lastSequence}-${shards.expiry(now)}`;
    if (call.usesSlot) call.slot ??= this.#slots.acquire();
    const slot = call.usesSlot ? call.slot?.prefix : "";
    const reply = `${call.producer.id}.${stamp}.${slot}${call.id}${isUnsampled ? "~" : ""}`;
    call.subject = `${this.connection.prefix}shard.${shards.shardOf(to.name)}.${to.path}`;
    try {
      if (!this.connection.publish(call.subject, data, reply, headers)) {
        pipeline.isStalled = true;
        return;
      }
    } catch (error) {
      this.#fail(call, error);
      return;
    }
    pipeline.lastSequence = sequence;
    call.reply = reply;
    if (!isProbe) call.chainedReply = reply;
    call.sentAt = now;
    call.isUnanswered = true;
    call.unknownAttempts++;
  }

  /** Sends all calls of a stalled pipeline in order. */
  #resume(pipeline: Pipeline): void {
    const now = performance.now();
    pipeline.isStalled = false;
    pipeline.lastSequence = 0;
    for (const call of pipeline.calls) {
      this.#send(call, pipeline, now, false);
      if (pipeline.isStalled) return;
    }
  }

  #receive(msg: Msg): void {
    const { subject } = msg;
    const start = Math.max(subject.lastIndexOf("."), subject.lastIndexOf("-")) + 1;
    const call = this.#calls.get(parseInt(subject.slice(start), 10));
    const pipeline = call?.pipeline;
    if (!call || !pipeline) return;
    const endsStall = pipeline.isStalled && pipeline.head === call;
    try {
      const ack = decodeReply<PublishAck>(msg, call.subject);
      const keyHeld = ack.key_held === true;
      const duplicate = keyHeld || (ack.duplicate === true && call.message.hasDedupId);
      const { message_id: messageId, replaced, seq, broker, durability, listeners } = ack;
      pipeline.lastStoredId = Math.max(pipeline.lastStoredId, call.id);
      this.#remove(call);
      const handle = this.newHandle(handleOf(call.message.to, messageId));
      call.resolve({ messageId, handle, duplicate, keyHeld, replaced, seq, broker, durability, listeners });
    } catch (error) {
      this.#onRefusal(call, pipeline, subject, error as WaybillError);
    }
    // After a reply to a chained attempt, the router may still reply to the attempts that followed it.
    if (endsStall && !pipeline.calls.has(call) && (subject !== call.chainedReply || !pipeline.head?.isUnanswered)) {
      this.#resume(pipeline);
    }
    this.#admit();
  }

  #onRefusal(call: Call, pipeline: Pipeline, reply: string, error: WaybillError): void {
    if (error.code !== "TIMEOUT") call.unknownAttempts = Math.max(call.unknownAttempts - 1, 0);
    if (reply !== call.reply) return; // the reply to the latest attempt decides
    call.isUnanswered = false;
    if (error.code === "INVALID_ARGS" && error.detail.startsWith("wrong shard")) {
      this.#shards.invalidate(); // the mesh was restored with another shard count
      error = new WaybillError("UNAVAILABLE", error.detail);
    }
    if (isTransient(error)) {
      call.refusal = error;
      pipeline.isStalled = true;
    } else if (error.code === "LIMIT_EXCEEDED" && call.usesSlot) {
      // The shard may have no room for another slot. It would have recognized the slot of a stored message.
      const now = performance.now();
      call.unknownAttempts = 0;
      pipeline.isStalled = true;
      this.#slotPausedUntil.set(call.message.to.name, now + slotPauseMs);
      if (pipeline.head === call) this.#send(call, pipeline, now, true);
    } else {
      this.#fail(call, error);
    }
  }

  #onDenied(subject: string): void {
    for (const call of this.#calls.values()) {
      if (call.subject !== subject || !call.isUnanswered) continue;
      // NATS has denied every attempt on this connection.
      call.unknownAttempts = Math.min(call.unknownAttempts - 1, call.cutOffAttempts);
      this.#fail(call, this.#forbidden(call));
    }
    this.#admit();
  }

  #forbidden({ message }: Call): WaybillError {
    const { name, path, functionId } = message.to;
    const action = functionId ? `enqueue jobs for namespace ${path.split(".")[1]} in` : "publish to";
    return this.connection.forbidden(`${action} ${name}; nothing was stored`);
  }

  #onDisconnect(): void {
    this.#shards.invalidate(); // the next connection may lead to a new mesh
    for (const pipeline of this.#pipelines) pipeline.isStalled = true;
    for (const call of this.#calls.values()) {
      call.isUnanswered = false;
      call.cutOffAttempts = call.unknownAttempts;
    }
  }

  /** Fails the calls that are out of time or were aborted, and probes the pipelines that make no progress. */
  #sweep(): void {
    const now = performance.now();
    // Signals are polled, because a listener per publish is slow.
    for (const call of this.#calls.values()) {
      const isHopeless = !call.isUnanswered && !call.canSend(now);
      if (isHopeless || now >= call.deadline || call.message.signal?.aborted) this.#abandon(call);
    }
    for (const pipeline of this.#pipelines) {
      const head = pipeline.head as Call;
      if (head !== pipeline.sweptHead) {
        pipeline.sweptHead = head;
        pipeline.headSince = now;
      }
      const dueAt = head.isUnanswered
        ? Math.max(head.sentAt, pipeline.headSince) + resendDelayMs(head.message)
        : head.sentAt + refusedRetryMs;
      if (now < dueAt) continue;
      pipeline.isStalled = true;
      this.#send(head, pipeline, now, true);
      this.#refreshShards(now); // the estimate of the routers' clock may be wrong, and the reply names an outage
    }
    for (const [name, until] of this.#slotPausedUntil) if (now >= until) this.#slotPausedUntil.delete(name);
    this.#admit();
    if (this.#calls.size > 0) return;
    clearInterval(this.#sweeper);
    this.#sweeper = undefined;
  }

  #refreshShards(now: number): void {
    const wasUsable = this.#shards.isUsable(now);
    if (this.#refresh || now - this.#refreshedAt < (wasUsable ? unansweredRetryMs : refusedRetryMs)) return;
    this.#refreshedAt = now;
    const onSuccess = () => {
      if (wasUsable) return;
      for (const pipeline of this.#pipelines) if (pipeline.isStalled) this.#resume(pipeline);
    };
    const onFailure = (error: WaybillError) => {
      if (wasUsable) return;
      for (const call of this.#calls.values()) {
        if (error.code === "UNAVAILABLE") call.refusal = error;
        else if (error.code !== "TIMEOUT") this.#fail(call, error.code === "FORBIDDEN" ? this.#forbidden(call) : error);
      }
    };
    this.#refresh = this.#shards
      .refresh()
      .then(onSuccess, onFailure)
      .finally(() => {
        this.#refresh = undefined;
        this.#admit();
      });
  }

  /** Fails a call that gets no further attempt. */
  #abandon(call: Call): void {
    const notSent = (cause: string) => new WaybillError("UNAVAILABLE", `${cause}; the message was not stored`);
    let error = this.connection.isOnline ? call.refusal : this.connection.notConnected();
    if (call.producer.failed?.has(call.message.to.name))
      error ??= notSent("an earlier message to this destination failed");
    error ??= notSent(
      call.pipeline ? "no router replied in time" : "timed out waiting for pending publishes (maxPending)",
    );
    this.#fail(call, error);
  }

  #failAll(error: unknown): void {
    for (const call of this.#calls.values()) this.#fail(call, error);
  }

  /** Rejects a call. Unless it was aborted, the code is TIMEOUT if and only if the message may have been stored. */
  #fail(call: Call, cause: unknown): void {
    const { to, signal } = call.message;
    let error = cause as WaybillError;
    if (call.unknownAttempts > 0) {
      const remedy = "a repetition is safe only if both calls have the same dedupId, within two minutes";
      error = new WaybillError(
        "TIMEOUT",
        `the publish was not acknowledged: the message may have been stored; ${remedy}`,
      );
    }
    const outage = isTransient(error) ? this.#shards.outage() : "";
    if (outage) error = new WaybillError(error.code, `${outage}; ${error.detail}`);
    if (signal?.aborted || isTransient(error) || error.code === "QUOTA_EXCEEDED") call.producer.failed?.add(to.name);
    this.#remove(call);
    call.reject(signal?.aborted ? signal.reason : error);
  }

  #remove(call: Call): void {
    const { pipeline } = call;
    this.#calls.delete(call.id);
    if (call.slot) this.#slots.release(call.slot);
    call.slot = undefined;
    if (this.#calls.size === 0) this.#closing?.resolve();
    if (!pipeline) return;
    this.#admitted--;
    pipeline.calls.delete(call);
    if (pipeline.calls.size > 0) return;
    this.#pipelines.delete(pipeline);
    call.producer.pipelines.delete(call.message.to.name);
  }
}

/** Percent-encodes a publisher's name for a reply subject, in at most 96 bytes. */
export function encodePublisher(name: string): string {
  const percentEncode = (char: string) => Buffer.from(char).toString("hex").toUpperCase().replace(/../g, "%$&");
  return name
    .replace(/[^\w/:@+=-]/gu, percentEncode)
    .slice(0, 96)
    .replace(/%.?$/, "");
}
