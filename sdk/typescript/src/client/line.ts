import { Queue } from "../wire/async.js";
import type { Capacity } from "./capacity.js";
import { Holds } from "./holds.js";
import { maxWaitMs } from "./loop-monitor.js";
import type { Scheduler, Startable } from "./scheduler.js";
import type { Attempt, Tracker } from "./tracker.js";

const slowHandlerMs = maxWaitMs / 4; // from which the surplus of several routers cannot start within maxWaitMs

/** The subscription or function to which a delivery in a line belongs. */
export interface Lane {
  /** A handler needs a slot of each. The most specific limit is the first. */
  readonly limits: readonly Capacity[];
  /** Reports whether a delivery may be started or declined. Otherwise the lane has taken it back. */
  admit(attempt: Attempt): boolean;
  /** Sends the signal `started`, and reports whether NATS has received it. The promise is never rejected. */
  reportStart(attempt: Attempt): Promise<boolean>;
  /** Calls the handler. The lane must call Line.finish later. */
  run(attempt: Attempt, now: number): void;
  decline(attempt: Attempt): void;
}

interface Entry {
  readonly attempt: Attempt;
  readonly lane: Lane;
  readonly position: number;
  readonly enteredAt: number;
  startReport: "none" | "pending" | "failed";
}

/**
 * Enforces the concurrency of a subscription, or of a worker with all of its jobs and stages. Routers exceed it,
 * because they prefetch and each fills it separately. Deliveries start in order of arrival, except that one which
 * waits for its lane's own limit delays no other lane. Those that get no slot within 100 ms are declined with a hold.
 */
export class Line implements Startable {
  /** Whether the latest handler blocked the event loop. The line then accepts one delivery at a time. */
  isBlocking = false;
  readonly #lanes = new Set<Lane>();
  readonly #waiting = new Map<Lane, Queue<Entry>>(); // the deliveries without a slot; no queue is empty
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
    return [...this.#lanes].some(({ limits }) => limits.some((limit) => limit.isHung));
  }

  add(lane: Lane): void {
    this.#lanes.add(lane);
    for (const limit of lane.limits) limit.onChange = () => this.#advance(performance.now());
  }

  /** Removes a lane that admits no more deliveries, and returns its unstarted ones to it. */
  remove(lane: Lane): void {
    const now = performance.now();
    this.#lanes.delete(lane);
    this.#declineUnstarted(now, (other) => other === lane);
    if (this.#lanes.size === 0) {
      for (const holds of this.#holds.values()) holds.close();
      this.#holds.clear();
      clearTimeout(this.#waitTimer);
    }
    this.#advance(now);
  }

  /** Starts a delivery when a slot is free, or declines it. */
  submit(attempt: Attempt, lane: Lane, now: number): void {
    const entry: Entry = { attempt, lane, position: this.#arrivals++, enteredAt: now, startReport: "none" };
    for (const limit of lane.limits) this.#holds.get(limit)?.recordArrival();
    const full = this.#fullLimit(lane);
    const queue = this.#waiting.get(lane);
    if (full && (this.isBlocking || now - full.movedAt >= maxWaitMs)) this.#decline(entry, now);
    else if (queue) queue.push(entry);
    else if (full) this.#waiting.set(lane, Queue.of(entry));
    else this.#assignSlot(entry, now);
    this.#advance(now);
  }

  beginTurn(): void {
    const entry = this.#nextToStart();
    if (!entry) return;
    const { attempt, lane } = entry;
    const now = performance.now();
    if (entry.startReport === "failed") {
      this.#declineUnstarted(now, () => true);
      return;
    }
    this.#starting.shift();
    if (!lane.admit(attempt)) {
      releaseSlot(attempt, lane, now);
      return;
    }
    if (this.scheduler) this.#turnStartedAt = now;
    lane.run(attempt, now);
  }

  endTurn(now: number): void {
    this.#detectBlocking(now);
    this.#advance(now);
  }

  /** Frees the slot of a handler that has ended. It must precede the outcome. */
  finish(attempt: Attempt, lane: Lane, now: number): void {
    this.#detectBlocking(now);
    this.#declineStale(now); // the timer is late if the event loop was blocked
    releaseSlot(attempt, lane, now);
    this.#assignSlots(now);
    // Another worker may hold the token of a revoked delivery, and an overdue one has no slot at its router.
    if (!attempt.isRevoked && !attempt.isOverdue) this.#passOnSlot(attempt, lane, now);
    this.#advance(now);
  }

  #passOnSlot(attempt: Attempt, { limits }: Lane, now: number): void {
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

  #fullLimit(lane: Lane): Capacity | undefined {
    return lane.limits.find((limit) => this.#freeSlots(limit) <= 0);
  }

  /** Returns the limit for which a lane's deliveries wait. */
  #bottleneck(lane: Lane): Capacity {
    return this.#fullLimit(lane) ?? (lane.limits.at(-1) as Capacity);
  }

  #oldestWaiting(matches?: (lane: Lane) => boolean): Entry | undefined {
    let oldest: Entry | undefined;
    for (const queue of this.#waiting.values()) {
      const first = queue.peek() as Entry;
      if (oldest && oldest.position < first.position) continue;
      if (!matches || matches(first.lane)) oldest = first;
    }
    return oldest;
  }

  #takeWaiting(matches: (lane: Lane) => boolean): Entry | undefined {
    const lane = this.#oldestWaiting(matches)?.lane;
    if (!lane) return undefined;
    const queue = this.#waiting.get(lane) as Queue<Entry>;
    if (queue.size === 1) this.#waiting.delete(lane);
    return queue.shift();
  }

  #assignSlots(now: number): void {
    if (this.#waiting.size === 0) return;
    const hasSlot = (lane: Lane) => !this.#fullLimit(lane);
    for (let next = this.#takeWaiting(hasSlot); next; next = this.#takeWaiting(hasSlot)) this.#assignSlot(next, now);
  }

  #assignSlot(entry: Entry, now: number): void {
    const { attempt, lane } = entry;
    if (attempt.wire.reportsStart) {
      if (!lane.admit(attempt)) return;
      entry.startReport = "pending";
      // The connection owns this promise, and settles it when it closes.
      void lane.reportStart(attempt).then((isReported) => {
        entry.startReport = isReported ? "none" : "failed";
        this.#advance(performance.now());
      });
    }
    for (const limit of lane.limits) limit.take(now);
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
      const limit = this.#bottleneck(next.lane);
      this.#declineWaiting(now, ({ limits }) => limits.includes(limit));
    }
  }

  #declineUnstarted(now: number, matches: (lane: Lane) => boolean): void {
    for (let remaining = this.#starting.size; remaining > 0; remaining--) {
      const entry = this.#starting.shift() as Entry;
      if (matches(entry.lane)) {
        releaseSlot(entry.attempt, entry.lane, now);
        this.#decline(entry, now);
      } else {
        this.#starting.push(entry);
      }
    }
    this.#declineWaiting(now, matches);
  }

  #declineWaiting(now: number, matches: (lane: Lane) => boolean): void {
    for (let next = this.#takeWaiting(matches); next; next = this.#takeWaiting(matches)) this.#decline(next, now);
  }

  #decline({ attempt, lane }: Entry, now: number): void {
    if (!lane.admit(attempt)) return;
    const limit = this.#bottleneck(lane);
    const holds = this.#holds.get(limit) ?? new Holds(this.tracker, () => this.#freeSlots(limit));
    this.#holds.set(limit, holds);
    holds.add(attempt, now);
    lane.decline(attempt);
  }
}

function releaseSlot(attempt: Attempt, { limits }: Lane, now: number): void {
  for (const limit of limits) limit.release(attempt, now);
}
