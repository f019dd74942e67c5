import type { Connection } from "../wire/connection.js";
import type { Attempt } from "./tracker.js";

const intervalMs = 100;

/** Sends the progress of one running attempt, at most ten times a second and including the latest value. */
export class Progress {
  #unsent: string | undefined;
  #sentAt = -Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly attempt: Attempt,
  ) {}

  report(json: string): void {
    this.#unsent = json;
    const waitMs = this.#sentAt + intervalMs - performance.now();
    if (waitMs <= 0) this.#send();
    else this.#timer ??= setTimeout(() => this.#send(), Math.ceil(waitMs)).unref();
  }

  #send(): void {
    const { shard, wire, isRunning, isRevoked } = this.attempt;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#sentAt = performance.now();
    if (!isRunning || isRevoked) return;
    // Progress is advisory, so a report that is lost with the connection is not repeated.
    const body = `{"token":${JSON.stringify(wire.token)},"value":${this.#unsent}}`;
    this.connection.publish(`wb.v1.outcome.${shard}.progress`, body);
  }
}
