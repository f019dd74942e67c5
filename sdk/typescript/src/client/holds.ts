import { Queue } from "../wire/async.js";
import type { Attempt, Tracker } from "./tracker.js";

const refillWaitMs = 20; // for a router to use a released hold
const holdTimeoutMs = 5000; // after which a router releases a hold itself

/**
 * The holds that wait for the slots of one capacity. Each keeps a slot occupied at its router. They are released in
 * order, so routers and stages take turns.
 */
export class Holds {
  readonly #queue = new Queue<{ shard: string; token: string; since: number }>();
  #expected = 0; // released holds for which no delivery has arrived yet
  #refillTimer: NodeJS.Timeout | undefined;

  constructor(
    private readonly tracker: Tracker,
    private readonly freeSlots: () => number,
  ) {}

  get size(): number {
    return this.#queue.size;
  }

  /** Holds the slot of a delivery. It must precede the outcome. */
  add({ shard, wire: { token } }: Attempt, now: number): void {
    this.tracker.signal(shard, token, "hold");
    this.#queue.push({ shard, token, since: now });
  }

  recordArrival(): void {
    if (this.#expected > 0) this.#expected--;
  }

  /** Releases the expired holds, and then one for each free slot, but no fewer than atLeast. */
  release(now: number, atLeast = 0): void {
    let wanted = Math.max(atLeast, this.freeSlots() - this.#expected);
    for (let hold = this.#queue.peek(); hold; hold = this.#queue.peek()) {
      const isExpired = now - hold.since >= holdTimeoutMs;
      if (!isExpired && wanted-- <= 0) return;
      this.#queue.shift();
      this.tracker.signal(hold.shard, hold.token, "ready");
      if (isExpired || ++this.#expected > 1) continue;
      clearTimeout(this.#refillTimer);
      this.#refillTimer = setTimeout(() => this.#refill(), refillWaitMs);
    }
  }

  /** Leaves the remaining holds to expire at their routers. */
  close(): void {
    clearTimeout(this.#refillTimer);
  }

  /** Stops waiting for the routers that had no message. Doubling quickly reaches a router that has a backlog. */
  #refill(): void {
    const unused = this.#expected;
    this.#expected = 0;
    if (this.freeSlots() > 0) this.release(performance.now(), 2 * unused);
  }
}
