import { Queue } from "../wire/async.js";
import { defaultConcurrency } from "./options.js";
import type { Scheduler, Startable } from "./scheduler.js";
import type { Attempt, LineOwner, Tracker } from "./tracker.js";

const maxWaitMs = 100; // after which a delivery that cannot start is declined
const slowHandlerMs = maxWaitMs / 4; // from which the surplus of several routers cannot start within maxWaitMs
const refillWaitMs = 20; // for a router to use a released hold
const hungMs = 5000; // after its timeout
const holdTimeoutMs = 5000; // after which a router releases a hold itself

/**
 * Enforces the concurrency of a subscription or of a whole worker, which each router fills separately. It declines the
 * deliveries that cannot start soon. Each leaves a hold, which keeps one slot occupied at its router. Holds are
 * released in order as handlers end, so the routers take turns.
 */
export class Line implements Startable {
  /** Whether the latest handler blocked the event loop. The line then accepts one delivery at a time. */
  isBlocking = false;
  readonly #waiting = new Queue<Attempt>();
  #holds = new Queue<{ shard: string; token: string; since: number }>();
  readonly #overdue = new Set<Attempt>(); // running handlers that have timed out
  #limit: number;
  #available = Infinity;
  #busy = 0;
  #expected = 0; // released holds for which no delivery has arrived yet
  #movedAt = 0; // when a slot was last free
  #turnStartedAt: number | undefined;
  #waitTimer: NodeJS.Timeout | undefined;
  #refillTimer: NodeJS.Timeout | undefined;

  /** If concurrency is unset, the routers apply their default, and the line limits only while a handler is overdue. */
  constructor(
    private readonly concurrency: number | undefined,
    private readonly tracker: Tracker,
    private readonly scheduler: Scheduler,
  ) {
    this.#limit = concurrency ?? Infinity;
  }

  /** Whether every slot belongs to a handler that has long outlasted its timeout. */
  get isHung(): boolean {
    return [...this.#overdue].filter(({ deadline }) => deadline + hungMs < performance.now()).length >= this.#limit;
  }

  /** Starts a delivery when a slot is free, or declines it. */
  submit(attempt: Attempt, owner: LineOwner): void {
    attempt.owner = owner;
    const now = performance.now();
    attempt.arrivedAt = now;
    if (this.#expected > 0) this.#expected--;
    const hasSlot = this.#freeSlots() > 0;
    if (hasSlot) this.#movedAt = now;
    if (hasSlot || (!this.isBlocking && now - this.#movedAt < maxWaitMs)) this.#waiting.push(attempt);
    else this.#decline(attempt, now);
    this.#advance(now);
  }

  beginTurn(): void {
    const attempt = this.#busy < this.#usableSlots() ? this.#waiting.shift() : undefined;
    if (!attempt?.owner.admit(attempt)) return;
    this.#busy++;
    this.#turnStartedAt = performance.now();
    attempt.owner.run(attempt, this.#turnStartedAt);
  }

  endTurn(now: number): void {
    this.#detectBlocking(now);
    this.#advance(now);
  }

  /** Reports that a handler has timed out. It keeps its slot until it ends, so that hung handlers cannot accumulate. */
  expire(attempt: Attempt): void {
    // The router no longer counts an overdue handler toward its default limit.
    if (this.#overdue.add(attempt).size === 1 && this.concurrency === undefined)
      this.#limit = Math.max(defaultConcurrency, this.#busy);
    this.#signalOverdue(attempt);
  }

  /** Frees the slot of a handler that has ended. It must precede the outcome. */
  finish(attempt: Attempt, now: number): void {
    this.#detectBlocking(now);
    this.#busy--;
    if (this.#overdue.delete(attempt) && this.#overdue.size === 0) this.#limit = this.concurrency ?? Infinity;
    this.#movedAt = now;
    let atLeast = 0;
    if (attempt.isRevoked) {
      // Another worker may hold the same token, so no signal is sent.
    } else if (now >= attempt.deadline) {
      this.#signalOverdue(attempt);
    } else if (this.#holds.size > 0 && now - attempt.startedAt >= slowHandlerMs) {
      this.#hold(attempt, now); // the slot passes to the router that has waited longest
    } else {
      atLeast = 1; // fast handlers use up the holds, because their surplus starts in time
    }
    this.#advance(now, atLeast);
  }

  /** Frees the slot of a delivery whose handler has not started. */
  release(): void {
    this.#busy--;
    this.#advance(performance.now());
  }

  /** Limits the line to fewer slots than its concurrency, until the next call. */
  setAvailable(slots: number): void {
    this.#available = slots;
    this.#advance(performance.now());
  }

  /** Declines the waiting deliveries. The routers let the holds expire. */
  close(): void {
    for (let next = this.#waiting.shift(); next; next = this.#waiting.shift()) next.owner.decline(next);
    this.#holds = new Queue();
    clearTimeout(this.#waitTimer);
    clearTimeout(this.#refillTimer);
  }

  #usableSlots(): number {
    return Math.min(this.#limit, this.#available);
  }

  /** Returns the slots that no running or waiting delivery needs. It is negative if there is a surplus. */
  #freeSlots(): number {
    return Math.min(this.#usableSlots() - this.#busy, this.isBlocking ? 1 : Infinity) - this.#waiting.size;
  }

  #signalOverdue(attempt: Attempt): void {
    // Another worker may hold the token of a revoked delivery.
    if (!attempt.isOverdue && !attempt.isRevoked)
      this.tracker.signal(attempt.shard, attempt.wire.token, "overdue", attempt.timeoutText);
    attempt.isOverdue = true;
  }

  #detectBlocking(now: number): void {
    if (this.#turnStartedAt === undefined) return;
    this.isBlocking = now - this.#turnStartedAt >= maxWaitMs;
    this.#turnStartedAt = undefined;
    if (!this.isBlocking) return;
    for (let next = this.#waiting.shift(); next; next = this.#waiting.shift()) this.#decline(next, now);
  }

  #advance(now: number, atLeast = 0): void {
    this.#releaseHolds(now, atLeast);
    const oldest = this.#waiting.peek();
    if (!oldest) return;
    if (this.#busy < this.#usableSlots()) this.scheduler.add(this);
    if (this.#freeSlots() >= 0) return;
    this.#waitTimer ??= setTimeout(() => this.#declineSurplus(), Math.max(oldest.arrivedAt + maxWaitMs - now, 1));
  }

  #declineSurplus(): void {
    const now = performance.now();
    this.#waitTimer = undefined;
    while (this.#freeSlots() < 0 && now - (this.#waiting.peek()?.arrivedAt ?? now) >= maxWaitMs) {
      this.#decline(this.#waiting.shift() as Attempt, now);
    }
    this.#advance(now);
  }

  #decline(attempt: Attempt, now: number): void {
    if (!attempt.owner.admit(attempt)) return;
    this.#hold(attempt, now);
    attempt.owner.decline(attempt);
  }

  #hold({ shard, wire: { token } }: Attempt, since: number): void {
    this.tracker.signal(shard, token, "hold");
    this.#holds.push({ shard, token, since });
  }

  /** Releases the expired holds, and then one for each free slot, but no fewer than atLeast. */
  #releaseHolds(now: number, atLeast: number): void {
    let wanted = Math.max(atLeast, this.#freeSlots() - this.#expected);
    for (let hold = this.#holds.peek(); hold; hold = this.#holds.peek()) {
      const isExpired = now - hold.since >= holdTimeoutMs;
      if (!isExpired && wanted-- <= 0) return;
      this.#holds.shift();
      this.tracker.signal(hold.shard, hold.token, "ready");
      if (isExpired || ++this.#expected > 1) continue;
      clearTimeout(this.#refillTimer);
      this.#refillTimer = setTimeout(() => this.#refill(), refillWaitMs);
    }
  }

  /** Stops waiting for the routers that had no message. Doubling quickly reaches a router that has a backlog. */
  #refill(): void {
    const unused = this.#expected;
    this.#expected = 0;
    if (this.#freeSlots() > 0) this.#releaseHolds(performance.now(), 2 * unused);
  }
}
