import { completes, deferred, type Deferred, Queue } from "./async.js";

const cancelGraceMs = 5000;

/** Starts items in order, with at most limit of them holding a slot. */
export class Limiter<T> {
  readonly running = new Set<T>();
  readonly #queue = new Queue<T>();
  #busy = 0;
  #idle: Deferred<void> | undefined;

  /** start returns false if it has disposed of the item. Otherwise its owner must call finish later. */
  constructor(
    private readonly limit: number,
    private readonly start: (item: T) => boolean,
  ) {}

  submit(item: T): void {
    this.#queue.push(item);
    this.#fill();
  }

  /**
   * Frees the slot of an item that has timed out, so that handlers which ignore their signal do not block the others.
   */
  releaseSlot(): void {
    this.#busy--;
    this.#fill();
  }

  finish(item: T, holdsSlot: boolean): void {
    this.running.delete(item);
    if (holdsSlot) this.releaseSlot();
    if (this.running.size === 0) this.#idle?.resolve();
  }

  /** Removes and yields the items that have not started. */
  *takeQueued(): Iterable<T> {
    for (let item = this.#queue.shift(); item; item = this.#queue.shift()) yield item;
  }

  /**
   * Waits for the running items until timeoutMs elapses or the signal aborts. It then aborts them, waits up to 5 s
   * longer, and reports whether all have finished.
   */
  async drain(timeoutMs: number, signal: AbortSignal | undefined, abort: (item: T) => void): Promise<boolean> {
    if (this.running.size === 0) return true;
    const { promise } = (this.#idle = deferred());
    if (await completes(promise, timeoutMs, signal)) return true;
    this.running.forEach((item) => abort(item));
    return completes(promise, cancelGraceMs);
  }

  #fill(): void {
    while (this.#busy < this.limit) {
      const item = this.#queue.shift();
      if (!item) return;
      // The item counts as running before its handler is called, because the handler may begin a shutdown.
      this.#busy++;
      this.running.add(item);
      if (this.start(item)) continue;
      this.#busy--;
      this.running.delete(item);
    }
  }
}
