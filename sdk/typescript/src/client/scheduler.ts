import { setImmediate } from "node:timers/promises";
import type { Tasks } from "../wire/async.js";

const batchMs = 1; // handlers that take less in total share one write of their outcomes

/** A source of handlers. A turn lasts from the call of one handler until it has ended or awaits I/O. */
export interface Startable {
  readonly isBlocking: boolean;
  beginTurn(): void;
  endTurn(now: number): void;
}

/**
 * Starts the handlers of a client one at a time, because any of them can block the process. A handler that has returned
 * is settled before the next one starts, so a later handler cannot make it time out.
 */
export class Scheduler {
  readonly #ready = new Set<Startable>();
  #isRunning = false;

  constructor(
    private readonly flushOutcomes: () => void,
    private readonly tasks: Tasks,
  ) {}

  /** Requests one turn, which never begins during this call. */
  add(source: Startable): void {
    this.#ready.add(source);
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.tasks.add(this.#run());
  }

  async #run(): Promise<void> {
    try {
      let batchStart = performance.now();
      await promisesSettled();
      let now = performance.now();
      for (const source of this.#ready) {
        if (source.isBlocking || now - batchStart >= batchMs) {
          this.flushOutcomes();
          await setImmediate(); // lets the event loop write them
          batchStart = performance.now();
        }
        this.#ready.delete(source);
        source.beginTurn();
        await promisesSettled();
        now = performance.now();
        source.endTurn(now);
      }
    } finally {
      this.#isRunning = false;
    }
  }
}

/** Waits for all pending promise callbacks. A tick that one of them requests runs only after the last one. */
function promisesSettled(): Promise<void> {
  return new Promise((resolve) => process.nextTick(resolve));
}
