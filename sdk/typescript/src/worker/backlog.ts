// The runs that a worker has sent to one handler process. pool-child.ts has the other half of these rules.

import { isNode } from "./runtime.js";

// Only Node.js is known to have written a message when it calls the callback of process.send.
const maxRuns = isNode ? 32 : 1;
const targetMs = 5; // the work that a process holds, so that it need not wait for the worker after each run
const slowMs = 4 * targetMs;
const maxStartDelayMs = 20;

export interface BacklogRun {
  readonly id: number;
  /** The value of performance.now() after which the process must not start the run. */
  readonly startBy: number;
  readonly hasStarted: boolean;
  /** Ends the run without consuming an attempt. */
  giveBack(): void;
}

/**
 * Lists the runs of a process in order, and takes back those that have not started in time.
 *
 * A process reports a start before it checks the time. A run whose start has not been reported by its startBy therefore
 * never starts. The process then also skips all later runs, until it gets one without a time limit.
 */
export class Backlog<T extends BacklogRun> {
  readonly #runs: T[] = [];
  #averageMs = slowMs;
  #isWatching = false;

  /** The run that the process is running or will start next. */
  get head(): T | undefined {
    return this.#runs[0];
  }

  get size(): number {
    return this.#runs.length;
  }

  /** The number of runs that the process may hold. It exceeds 1 only while its handlers are fast. */
  get capacity(): number {
    return Math.max(1, this.size, Math.min(Math.floor(targetMs / this.#averageMs), maxRuns));
  }

  /** Returns the startBy of the next run, at most latest. An idle process gets no limit, because nothing delays it. */
  startBy(latest: number): number {
    return this.size === 0 ? Infinity : Math.min(performance.now() + maxStartDelayMs, latest);
  }

  add(run: T): void {
    this.#runs.push(run);
    this.#watch(run);
  }

  /** Removes the head, whose handler has ended. */
  finish(durationMs: number): void {
    this.#runs.shift();
    this.#averageMs += (Math.min(durationMs, slowMs) - this.#averageMs) / 8;
  }

  /** Gives back all runs from an index on. The process must be certain not to start them. */
  takeBack(from: number): void {
    this.#averageMs = slowMs;
    for (const run of this.#runs.splice(from)) run.giveBack();
  }

  #watch({ startBy }: T): void {
    if (this.#isWatching || startBy === Infinity) return;
    this.#isWatching = true;
    const onTimer = () => {
      const now = performance.now();
      setImmediate(() => this.#expire(now)); // the event loop first reads the reports that were sent until now
    };
    setTimeout(onTimer, Math.max(Math.ceil(startBy - performance.now()), 1));
  }

  #expire(now: number): void {
    this.#isWatching = false;
    const index = this.#runs.findIndex((run) => !run.hasStarted && run.startBy < Infinity);
    const run = this.#runs[index];
    if (run && run.startBy < now) this.takeBack(index);
    else if (run) this.#watch(run);
  }
}
