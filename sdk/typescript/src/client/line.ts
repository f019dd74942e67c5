import { Queue } from "../wire/async.js";
import type { Capacity } from "./capacity.js";
import { Holds } from "./holds.js";
import { maxWaitMs } from "./loop-monitor.js";
import type { Scheduler, Startable } from "./scheduler.js";
import type { Attempt, Tracker } from "./tracker.js";

const slowHandlerMs = maxWaitMs / 4; // from which the surplus of several routers cannot start within maxWaitMs

/** The subscription or function to which a delivery in a line belongs. */
export interface LineOwner {
  /** A handler needs a slot of each. The most specific limit is the first. */
  readonly limits: readonly Capacity[];
  /** Reports whether a delivery may be started or declined. Otherwise the owner has taken it back. */
  admit(attempt: Attempt): boolean;
  /** Sends the signal `started`, and reports whether NATS has received it. The promise is never rejected. */
  reportStart(attempt: Attempt): Promise<boolean>;
  /** Calls the handler. The owner must call Line.finish or Line.putBack later. */
  run(attempt: Attempt, now: number): void;
  decline(attempt: Attempt): void;
}

interface Entry {
  readonly attempt: Attempt;
  readonly owner: LineOwner;
  readonly enteredAt: number;
  startReport: "none" | "pending" | "failed";
}

/**
 * Enforces the concurrency of a subscription, or of a worker with all of its jobs and stages. Routers exceed it,
 * because they prefetch and each fills it separately. Deliveries start in order of arrival, except that one which
 * waits for a limit of its owner delays no other owner. Those that get no slot within 100 ms are declined with a hold.
 */
export class Line implements Startable {
  /** Whether the latest handler blocked the event loop. The line then accepts one delivery at a time. */
  isBlocking = false;
  /** For each owner, the shards that may still have deliveries in transit behind a declined one. */
  readonly #owners = new Map<LineOwner, Set<string>>();
  readonly #waiting = new Map<LineOwner, Queue<Entry>>(); // the deliveries without a slot; no queue is empty
  readonly #starting = new Queue<Entry>(); // the deliveries with a slot, until their turn
  readonly #holds = new Map<Capacity, Holds>();
  #arrivals = 0;
  #turnStartedAt: number | undefined;
  #waitTimer: NodeJS.Timeout | undefined;

  /** A line whose handlers run in other processes needs no scheduler, and starts them immediately. */
  constructor(
    private readonly tracker: Tracker,
    private readonly scheduler: Scheduler | undefined,
  ) {}

  /** Whether hung handlers occupy all slots of some limit. */
  get isHung(): boolean {
    return this.#owners.keys().some(({ limits }) => limits.some((limit) => limit.isHung));
  }

  add(owner: LineOwner): void {
    this.#owners.set(owner, new Set());
    for (const limit of owner.limits) limit.onChange = () => this.#advance(performance.now());
  }

  /** Removes an owner that admits no more deliveries, and returns its unstarted ones to it. */
  remove(owner: LineOwner): void {
    const now = performance.now();
    this.#owners.delete(owner);
    this.#declineUnstarted(now, (other) => other === owner);
    if (this.#owners.size === 0) {
      for (const holds of this.#holds.values()) holds.close();
      this.#holds.clear();
      clearTimeout(this.#waitTimer);
    }
    this.#advance(now);
  }

  /** Starts a delivery when a slot is free, or declines it. */
  submit(attempt: Attempt, owner: LineOwner, now: number): void {
    attempt.position = this.#arrivals++;
    const entry: Entry = { attempt, owner, enteredAt: now, startReport: "none" };
    for (const limit of owner.limits) this.#holds.get(limit)?.recordArrival();
    const full = this.#fullLimit(owner);
    const queue = this.#waiting.get(owner);
    const declinedFrom = this.#owners.get(owner);
    if (!attempt.wire.isPrefetched) declinedFrom?.delete(attempt.shard);
    const isStalled = full && (this.isBlocking || now - full.movedAt >= maxWaitMs);
    if (isStalled || declinedFrom?.has(attempt.shard)) this.#decline(entry, now);
    else if (queue) queue.push(entry);
    else if (full) this.#waiting.set(owner, Queue.of(entry));
    else this.#assignSlot(entry, now);
    this.#advance(now);
  }

  beginTurn(): void {
    const entry = this.#nextToStart();
    if (!entry) return;
    const { attempt, owner } = entry;
    const now = performance.now();
    if (entry.startReport === "failed") {
      this.#declineUnstarted(now, () => true);
      return;
    }
    this.#starting.shift();
    if (!owner.admit(attempt)) {
      releaseSlot(attempt, owner, now);
      return;
    }
    if (this.scheduler) this.#turnStartedAt = now;
    owner.run(attempt, now);
  }

  endTurn(now: number): void {
    this.#detectBlocking(now);
    this.#advance(now);
  }

  /** Frees the slot of a handler that has ended. It must precede the outcome. */
  finish(attempt: Attempt, owner: LineOwner, now: number): void {
    this.#detectBlocking(now);
    this.#declineStale(now); // the timer is late if the event loop was blocked
    releaseSlot(attempt, owner, now);
    this.#assignSlots(now);
    // Another worker may hold the token of a revoked delivery, and an overdue one has no slot at its router.
    if (!attempt.isRevoked && !attempt.isOverdue) this.#passOnSlot(attempt, owner, now);
    this.#advance(now);
  }

  /** Frees the slot of a delivery whose handler has not started after all, and returns the delivery to its place. */
  putBack(attempt: Attempt, owner: LineOwner, now: number): void {
    const entry: Entry = { attempt, owner, enteredAt: attempt.arrivedAt, startReport: "none" };
    releaseSlot(attempt, owner, now);
    if (this.#owners.get(owner)?.has(attempt.shard) ?? true) {
      this.#decline(entry, now);
    } else {
      const queue = this.#waiting.get(owner) ?? new Queue();
      queue.insert(entry, (other) => other.attempt.position < attempt.position);
      this.#waiting.set(owner, queue);
      this.#declineStale(now);
    }
    this.#advance(now);
  }

  #passOnSlot(attempt: Attempt, { limits }: LineOwner, now: number): void {
    for (const limit of limits) {
      const holds = this.#holds.get(limit);
      if (!holds || holds.isEmpty) continue;
      if (now - attempt.startedAt >= slowHandlerMs) {
        holds.add(attempt, now); // the slot passes to the router whose turn is next
        return;
      }
      holds.release(now, 1); // fast handlers use up the holds, because their surplus starts in time
    }
  }

  #advance(now: number): void {
    this.#assignSlots(now);
    while (!this.scheduler && this.#nextToStart()) {
      this.beginTurn();
      this.#assignSlots(now);
    }
    if (this.#nextToStart()) this.scheduler?.add(this);
    for (const holds of this.#holds.values()) holds.release(now);
    const oldest = this.#waitTimer ? undefined : this.#oldestWaiting();
    if (!oldest) return;
    this.#waitTimer = setTimeout(() => this.#onWaitTimer(), Math.max(oldest.enteredAt + maxWaitMs - now, 1));
  }

  #onWaitTimer(): void {
    const now = performance.now();
    this.#waitTimer = undefined;
    this.#declineStale(now);
    this.#advance(now);
  }

  #nextToStart(): Entry | undefined {
    const entry = this.#starting.peek();
    return entry?.startReport === "pending" ? undefined : entry;
  }

  #freeSlots(limit: Capacity): number {
    return this.isBlocking ? Math.min(limit.freeSlots, 1 - this.#starting.size) : limit.freeSlots;
  }

  #fullLimit(owner: LineOwner): Capacity | undefined {
    return owner.limits.find((limit) => this.#freeSlots(limit) <= 0);
  }

  /** Returns the limit for which an owner's deliveries wait. */
  #bottleneck(owner: LineOwner): Capacity {
    return this.#fullLimit(owner) ?? (owner.limits.at(-1) as Capacity);
  }

  #oldestWaiting(matches?: (owner: LineOwner) => boolean): Entry | undefined {
    let oldest: Entry | undefined;
    for (const queue of this.#waiting.values()) {
      const first = queue.peek() as Entry;
      if (oldest && oldest.attempt.position < first.attempt.position) continue;
      if (!matches || matches(first.owner)) oldest = first;
    }
    return oldest;
  }

  #takeWaiting(matches: (owner: LineOwner) => boolean): Entry | undefined {
    const owner = this.#oldestWaiting(matches)?.owner;
    if (!owner) return undefined;
    const queue = this.#waiting.get(owner) as Queue<Entry>;
    if (queue.size === 1) this.#waiting.delete(owner);
    return queue.shift();
  }

  #assignSlots(now: number): void {
    if (this.#waiting.size === 0) return;
    const hasSlot = (owner: LineOwner) => !this.#fullLimit(owner);
    for (let next = this.#takeWaiting(hasSlot); next; next = this.#takeWaiting(hasSlot)) this.#assignSlot(next, now);
  }

  #assignSlot(entry: Entry, now: number): void {
    const { attempt, owner } = entry;
    if (attempt.wire.reportsStart) {
      if (!owner.admit(attempt)) return;
      entry.startReport = "pending";
      // The connection owns this promise, and settles it when it closes.
      void owner.reportStart(attempt).then((isReported) => {
        entry.startReport = isReported ? "none" : "failed";
        this.#advance(performance.now());
      });
    }
    for (const limit of owner.limits) limit.take(now);
    this.#starting.push(entry);
  }

  #detectBlocking(now: number): void {
    if (this.#turnStartedAt === undefined) return;
    this.isBlocking = now - this.#turnStartedAt >= maxWaitMs;
    this.#turnStartedAt = undefined;
    if (this.isBlocking) this.#declineUnstarted(now, () => true);
  }

  /** Declines the deliveries that have waited too long, and all that would overtake them at the same limit. */
  #declineStale(now: number): void {
    for (let next = this.#oldestWaiting(); next && now - next.enteredAt >= maxWaitMs; next = this.#oldestWaiting()) {
      const limit = this.#bottleneck(next.owner);
      limit.movedAt = -Infinity; // also declines the deliveries in transit, until a slot is free
      this.#declineWaiting(now, ({ limits }) => limits.includes(limit));
    }
  }

  #declineUnstarted(now: number, matches: (owner: LineOwner) => boolean): void {
    for (let remaining = this.#starting.size; remaining > 0; remaining--) {
      const entry = this.#starting.shift() as Entry;
      if (matches(entry.owner)) {
        releaseSlot(entry.attempt, entry.owner, now);
        this.#decline(entry, now);
      } else {
        this.#starting.push(entry);
      }
    }
    this.#declineWaiting(now, matches);
  }

  #declineWaiting(now: number, matches: (owner: LineOwner) => boolean): void {
    for (let next = this.#takeWaiting(matches); next; next = this.#takeWaiting(matches)) this.#decline(next, now);
  }

  #decline({ attempt, owner }: Entry, now: number): void {
    if (!owner.admit(attempt)) return;
    this.#owners.get(owner)?.add(attempt.shard);
    const limit = this.#bottleneck(owner);
    const holds = this.#holds.get(limit) ?? new Holds(this.tracker, () => this.#freeSlots(limit));
    this.#holds.set(limit, holds);
    holds.add(attempt, now);
    owner.decline(attempt);
  }
}

function releaseSlot(attempt: Attempt, { limits }: LineOwner, now: number): void {
  for (const limit of limits) limit.release(attempt, now);
}
