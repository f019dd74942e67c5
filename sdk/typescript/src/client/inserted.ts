// What this process has inserted into an outbox table. The mesh knows nothing of a row until the relay has sent it.

import { sleep } from "../wire/async.js";
import { WaybillError } from "../wire/errors.js";

const recentKeys = 10_000;
const pauseMs = 50;

/** Holds at least the recentKeys keys that were added last. */
class RecentSet {
  #newer = new Set<string>();
  #older = new Set<string>();

  add(key: string): void {
    if (this.#newer.size === recentKeys) [this.#newer, this.#older] = [new Set(), this.#newer];
    this.#newer.add(key);
  }

  has(key: string): boolean {
    return this.#newer.has(key) || this.#older.has(key);
  }

  delete(key: string): void {
    this.#newer.delete(key);
    this.#older.delete(key);
  }
}

/** @internal The executions for which `publishTx` has inserted a message. */
export const outboxInputs = new RecentSet();

/** @internal The starts and closes, and the messages, that no wait has found in the mesh yet. */
export const awaited = { executions: new RecentSet(), handles: new RecentSet() };

/**
 * @internal Sends one status request of a wait, which the mesh may hold for holdMs. If key is in rows, it repeats the
 * request until the status shows the effect of that row, and rejects with UNAVAILABLE after holdMs.
 */
export async function outlastRelay<S extends { readonly state: string }>(
  rows: RecentSet,
  key: string,
  { holdMs, signal }: { holdMs: number; signal: AbortSignal | undefined },
  request: (holdMs: number) => Promise<S>,
): Promise<S> {
  const until = performance.now() + holdMs;
  for (let remainingMs = holdMs; ; remainingMs = Math.max(Math.ceil(until - performance.now()), 1)) {
    const isAwaited = rows.has(key);
    try {
      const status = await request(remainingMs);
      if (!isAwaited || (status.state !== "open" && status.state !== "unknown")) {
        rows.delete(key);
        return status;
      }
    } catch (error) {
      if (!isAwaited || (error as Partial<WaybillError>).code !== "NOT_FOUND") throw error;
    }
    if (performance.now() >= until) {
      const remedy = "commit the transaction, run `waybill relay`, and check the row's error";
      throw new WaybillError("UNAVAILABLE", `its row has not left the table waybill_outbox: ${remedy}`);
    }
    await sleep(pauseMs, signal);
  }
}
