import { Queue } from "../wire/async.js";
import type { Attempt, Tracker } from "./tracker.js";

const refillWaitMs = 20; // for a router to use a released hold
const holdTimeoutMs = 5000; // after which a router releases a hold itself

interface Hold {
  readonly shard: string;
  readonly token: string;
  readonly since: number;
}

/**
 * The holds that wait for the slots of one capacity. Each keeps a slot occupied at its router. Subscriptions and shards
 * take turns, because the declined prefetch of one can leave hundreds of holds.
 */
export class Holds {
  readonly #queues = new Map<string, Queue<Hold>>(); // in the order of their turns; none is empty
  #expected = 0; // released holds for which no delivery has arrived yet
  #refillTimer: NodeJS.Timeout | undefined;

  constructor(
    private readonly tracker: Tracker,
    private readonly freeSlots: () => number,
  ) {}

  get isEmpty(): boolean {
    return this.#queues.size === 0;
  }

  /** Holds the slot of a delivery. It must precede the outcome. */
  add({ shard, wire: { subscription, token } }: Attempt, now: number): void {
    this.tracker.signal(shard, token, "hold");
    const key = `${shard}.${subscription}`;
    const queue = this.#queues.get(key) ?? new Queue();
    this.#releaseExpired(queue, now);
    queue.push({ shard, token, since: now });
    this.#queues.set(key, queue);
  }

  recordArrival(): void {
    if (this.#expected > 0) this.#expected--;
  }

  /** Releases one hold for each free slot, but no fewer than atLeast. */
  release(now: number, atLeast = 0): void {
    let wanted = Math.max(atLeast, this.freeSlots() - this.#expected);
    // The loop visits a queue again after it has moved to the end.
    for (const [key, queue] of this.#queues) {
      this.#releaseExpired(queue, now);
      if (queue.size > 0 && wanted-- <= 0) return;
      const hold = queue.shift();
      this.#queues.delete(key);
      if (queue.size > 0) this.#queues.set(key, queue);
      if (!hold) continue;
      this.tracker.signal(hold.shard, hold.token, "ready");
      if (++this.#expected > 1) continue;
      clearTimeout(this.#refillTimer);
      this.#refillTimer = setTimeout(() => this.#refill(), refillWaitMs);
    }
  }

  /** Leaves the remaining holds to expire at their routers. */
  close(): void {
    clearTimeout(this.#refillTimer);
  }

  #releaseExpired(queue: Queue<Hold>, now: number): void {
    for (let hold = queue.peek(); hold && now - hold.since >= holdTimeoutMs; hold = queue.peek()) {
      queue.shift();
      this.tracker.signal(hold.shard, hold.token, "ready");
    }
  }

  /** Stops waiting for the routers that had no message. Doubling quickly reaches a router that has a backlog. */
  #refill(): void {
    const unused = this.#expected;
    this.#expected = 0;
    if (this.freeSlots() > 0) this.release(performance.now(), 2 * unused);
  }
}
