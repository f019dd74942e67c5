import type { Context } from "@opentelemetry/api";
import { splitStack } from "../wire/failure.js";
import { OutcomeFrame, type Settlement, type Signal, type Timing, type WireDelivery } from "../wire/frames.js";
import { deliveryFields, LazyAbort, type Origin, revoked, sourceField } from "./delivery.js";

const retentionMs = 60_000;
const maxGenerationBytes = 8 << 20;
const entryBytes = 256; // an estimate, without the error text, follow-ups and result
const maxFrameBytes = 64 << 10;

/** A delivery that this client holds, from its arrival to its outcome. */
export class Attempt extends LazyAbort {
  /** The lease term in which the delivery arrived or was last confirmed. */
  term = 0;
  arrivedAt = 0;
  /** Its place in the order of arrival at its line. */
  position = 0;
  startedAt = 0;
  deadline = Infinity;
  /** When a running handler's delivery is next revalidated. */
  checkAt = 0;
  isRunning = false;
  isOverdue = false;
  isRevoked = false;
  timer: NodeJS.Timeout | undefined;
  /** The failure text with the stack of a handler that has timed out, if the stack is known. */
  timeoutText = "";
  /** The trace context of the handler, once it has started. */
  context: Context | undefined;
  /** Set when a consumer receives the delivery. */
  consumer: { readonly source: string; readonly origin: Origin } | undefined;

  constructor(
    readonly key: string,
    readonly shard: string,
    readonly wire: WireDelivery,
  ) {
    super();
  }

  logFields(): Record<string, unknown> {
    const { consumer, wire } = this;
    if (!consumer) return { message_id: wire.id };
    return { ...sourceField(consumer.source, consumer.origin), ...deliveryFields({ ...consumer, wire }, this.context) };
  }
}

/**
 * Records the held deliveries and the recent outcomes, and sends outcomes in frames. It ensures that a duplicate
 * delivery runs only once, and that an outcome which was lost with a connection or router can be sent again.
 * Keys have the form <shard>.<token>.
 */
export class Tracker {
  readonly held = new Map<string, Attempt>();
  /** The number of outcomes so far. */
  settled = 0;
  #confirmed = 0; // the number of outcomes that NATS has received
  // Outcomes are kept in two generations, oldest first, so that eviction costs nothing per delivery.
  #recent = new Map<string, Settlement>();
  #older = new Map<string, Settlement>();
  #recentBytes = 0;
  #rotatedAt = performance.now();
  readonly #epochs = new Map<string, number>();
  readonly #outbox = new Map<string, OutcomeFrame>(); // by shard
  #flusher: NodeJS.Immediate | undefined;

  constructor(private readonly publish: (subject: string, frame: Uint8Array) => void) {}

  /** Records the epoch of a shard's owner. It returns false if a newer owner is known. */
  observeOwner(shard: string, epoch: number): boolean {
    if (epoch < (this.#epochs.get(shard) ?? 0)) return false;
    this.#epochs.set(shard, epoch);
    return true;
  }

  /** Records a delivery as held. It returns undefined for a duplicate, which must not run. */
  begin(shard: string, wire: WireDelivery): Attempt | undefined {
    const key = `${shard}.${wire.token}`;
    if (this.held.has(key)) return undefined;
    const previous = this.#recent.get(key) ?? this.#older.get(key);
    const wasRequeued = previous?.outcome === "cancelled" || previous?.outcome === "declined";
    if (previous && !wasRequeued) return void this.#send(shard, wire.token, previous);
    if (previous && !this.#recent.delete(key)) this.#older.delete(key);
    const attempt = new Attempt(key, shard, wire);
    this.held.set(key, attempt);
    return attempt;
  }

  /** Records and sends an outcome, unless the delivery is no longer held. Later copies omit the timing. */
  settle(attempt: Attempt, settlement: Settlement, timing?: Timing): void {
    if (!this.drop(attempt)) return;
    this.#retain(attempt.key, settlement);
    this.#send(attempt.shard, attempt.wire.token, settlement, timing);
  }

  /** Sends a signal once, in order with the outcomes. */
  signal(shard: string, token: string, signal: Signal, text = ""): void {
    this.#send(shard, token, { outcome: signal, text });
  }

  /** Reports a reassigned delivery as revoked. It keeps no record, because the same token may arrive again. */
  discard(attempt: Attempt): void {
    if (this.drop(attempt)) this.#send(attempt.shard, attempt.wire.token, revoked);
  }

  /** Forgets a delivery without an outcome, and reports whether it was held. */
  drop(attempt: Attempt): boolean {
    return this.held.get(attempt.key) === attempt && this.held.delete(attempt.key);
  }

  /** Returns the held delivery of a cancelled message. If the signal overtook the delivery, that will not run. */
  cancel(shard: string, token: string): Attempt | undefined {
    const key = `${shard}.${token}`;
    const attempt = this.held.get(key);
    if (!attempt && !this.#recent.has(key) && !this.#older.has(key)) this.#retain(key, revoked);
    return attempt;
  }

  /** Records that NATS has received the first count outcomes. */
  confirm(count: number): void {
    this.#confirmed = Math.max(this.#confirmed, count);
    if (performance.now() - this.#rotatedAt >= retentionMs) this.#rotate();
  }

  resendUnconfirmed(): void {
    if (this.settled === this.#confirmed) return;
    for (const [key, settlement] of [...this.#older, ...this.#recent].slice(this.#confirmed - this.settled)) {
      const dot = key.indexOf(".");
      this.#send(key.slice(0, dot), key.slice(dot + 1), settlement);
    }
  }

  /** Sends the retained outcomes again whose follow-ups or results a router has requested. */
  resend(shard: string, tokens: readonly string[]): void {
    for (const token of tokens) {
      const key = `${shard}.${token}`;
      const settlement = this.#recent.get(key) ?? this.#older.get(key);
      if (settlement) this.#send(shard, token, settlement);
    }
  }

  /** Lists all held deliveries of a shard, and as many of its latest outcomes as fit in about maxBytes. */
  report(shard: string, maxBytes: number) {
    const prefix = `${shard}.`;
    const running = [...this.held.values()].filter((attempt) => attempt.shard === shard).map(({ wire }) => wire.token);
    let room = maxBytes - JSON.stringify(running).length;
    const completed = [];
    for (const generation of [this.#recent, this.#older]) {
      for (const key of [...generation.keys()].reverse()) {
        if (!key.startsWith(prefix)) continue;
        const { outcome, text: withStack, retryAfterMs, followUps, resultSize } = generation.get(key) as Settlement;
        const text = splitStack(withStack).error; // stacks would displace other outcomes
        room -= key.length + 96 + (text ? Buffer.byteLength(JSON.stringify(text)) : 0);
        if (room < 0) return { running, completed };
        completed.push({
          token: key.slice(prefix.length),
          outcome,
          error: text || undefined,
          retry_after_ms: retryAfterMs,
          follow_ups: followUps || resultSize ? true : undefined,
        });
      }
    }
    return { running, completed };
  }

  /** Sends the queued outcomes now. While the client is disconnected, they are left to resendUnconfirmed. */
  flush(): void {
    clearImmediate(this.#flusher);
    this.#flusher = undefined;
    for (const [shard, frame] of this.#outbox) {
      this.#outbox.delete(shard);
      this.publish(`wb.v1.outcome.${shard}.frame`, frame.encode());
    }
  }

  #send(shard: string, token: string, settlement: Settlement, timing?: Timing): void {
    // A large outcome is certain to fit within max_payload only in a frame of its own.
    const size = attachedBytes(settlement);
    if (size > 0 && size + (this.#outbox.get(shard)?.size ?? 0) > maxFrameBytes) this.flush();
    let frame = this.#outbox.get(shard);
    if (!frame) {
      frame = new OutcomeFrame();
      this.#outbox.set(shard, frame);
    }
    frame.add(token, settlement, timing);
    if (frame.size >= maxFrameBytes) this.flush();
    else this.#flusher ??= setImmediate(() => this.flush());
  }

  #retain(key: string, settlement: Settlement): void {
    if (this.#recentBytes >= maxGenerationBytes) this.#rotate();
    this.#recent.set(key, settlement);
    this.#recentBytes += entryBytes + settlement.text.length + attachedBytes(settlement);
    this.settled++;
  }

  #rotate(): void {
    this.#older = this.#recent;
    this.#recent = new Map();
    this.#recentBytes = 0;
    this.#rotatedAt = performance.now();
  }
}

function attachedBytes({ followUps = "", result = "" }: Settlement): number {
  return followUps.length + result.length;
}
