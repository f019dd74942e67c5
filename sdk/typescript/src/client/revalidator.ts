import { limitOf, type Tasks } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { errorText } from "../wire/errors.js";
import { leaseMs } from "../wire/lease.js";
import { decodeReply, exchange } from "../wire/request.js";
import type { Attempt, Tracker } from "./tracker.js";

export const revalidateIntervalMs = 5000;
const maxTokens = 1024; // per request
const clusterRepeatMs = 500; // after a reconnect, the router may be losing its connection to the same node

/** Confirms with the shard owners that deliveries are still assigned to this worker, and revokes those that are not. */
export class Revalidator {
  readonly #deferred = new Map<Attempt, () => void>();
  readonly #checking = new Set<Attempt>();

  constructor(
    private readonly connection: Connection,
    private readonly tracker: Tracker,
    private readonly workerId: string,
    private readonly tasks: Tasks,
  ) {}

  /** Holds a delivery back, and calls start once it has been confirmed. */
  defer(attempt: Attempt, start: () => void): void {
    this.#deferred.set(attempt, start);
  }

  /** Releases the deferred deliveries to other workers. On a slow link, no confirmation arrives in time. */
  discardDeferred(): void {
    for (const attempt of this.#deferred.keys()) this.#revoke(attempt);
  }

  /** Checks the deliveries that are due. Call it every second while the lease is valid. */
  checkDue(): void {
    const now = performance.now();
    const { term } = this.connection.lease;
    const byShard = new Map<string, Attempt[]>();
    for (const attempt of this.tracker.held.values()) {
      const isDue =
        attempt.isRunning &&
        !attempt.isOverdue &&
        !attempt.isRevoked &&
        (attempt.term !== term || now >= attempt.checkAt);
      if (this.#checking.has(attempt) || !(isDue || this.#deferred.has(attempt))) continue;
      this.#checking.add(attempt);
      if (!byShard.has(attempt.shard)) byShard.set(attempt.shard, []);
      byShard.get(attempt.shard)?.push(attempt);
    }
    for (const [shard, attempts] of byShard) {
      while (attempts.length > 0) this.tasks.add(this.#check(shard, term, attempts.splice(0, maxTokens)));
    }
  }

  async #check(shard: string, term: number, attempts: Attempt[]): Promise<void> {
    const { connection } = this;
    const subject = `${connection.prefix}revalidate.${shard}`;
    const data = JSON.stringify({
      worker_id: this.workerId,
      tokens: attempts.map(({ wire }) => wire.token),
      unstarted: attempts.filter(({ isRunning }) => !isRunning).map(({ wire }) => wire.token),
    });
    const request = {
      subject,
      data,
      action: "revalidate deliveries",
      repeatMs: connection.isClustered ? clusterRepeatMs : Infinity,
    };
    let reply: { valid?: string[] | null; revoked?: string[] | null } = {};
    try {
      reply = decodeReply(await exchange(connection, request, limitOf(leaseMs)), subject);
    } catch (error) {
      connection.log.debug("failed to check whether deliveries are still assigned to this worker", {
        shard,
        error: errorText(error),
      });
    }
    const [valid, revoked] = [new Set(reply.valid), new Set(reply.revoked)];
    for (const attempt of attempts) {
      this.#checking.delete(attempt);
      if (valid.has(attempt.wire.token)) this.#confirm(attempt, term);
      else if (revoked.has(attempt.wire.token)) this.#revoke(attempt);
    }
  }

  #confirm(attempt: Attempt, term: number): void {
    attempt.term = term;
    attempt.checkAt = performance.now() + revalidateIntervalMs;
    const start = this.#deferred.get(attempt);
    this.#deferred.delete(attempt);
    start?.();
  }

  #revoke(attempt: Attempt): void {
    if (this.#deferred.delete(attempt)) {
      this.tracker.discard(attempt);
      return;
    }
    if (!attempt.isRunning) return;
    const fields = attempt.logFields();
    this.connection.log.warn("aborting a handler whose delivery is no longer assigned to this worker", fields);
    attempt.isRevoked = true;
    attempt.abort("revoked", "the delivery is no longer assigned to this worker");
  }
}
