import { completes, Queue } from "../wire/async.js";

const cancelGraceMs = 5000;

/** The items whose handlers have not ended. */
export class Running<T> extends Set<T> {
  #idle: PromiseWithResolvers<void> | undefined;

  finish(item: T): void {
    this.delete(item);
    if (this.size === 0) this.#idle?.resolve();
  }

  /**
   * Waits for the running items until timeoutMs elapses or the signal aborts. It then aborts them, waits up to 5 s
   * longer, and reports whether all have finished.
   */
  async drain(timeoutMs: number, signal: AbortSignal | undefined, abort: (item: T) => void): Promise<boolean> {
    if (this.size === 0) return true;
    this.#idle = Promise.withResolvers();
    const { promise } = this.#idle;
    if (await completes(promise, timeoutMs, signal)) return true;
    for (const item of this) abort(item);
    return completes(promise, cancelGraceMs);
  }
}

/** Starts items in order, at most limit at a time. */
export class Limiter<T> {
  readonly running = new Running<T>();
  readonly #queue = new Queue<T>();

  /** start returns false if it has disposed of the item. Otherwise its owner must call finish later. */
  constructor(
    private readonly limit: number,
    private readonly start: (item: T) => boolean,
  ) {}

  submit(item: T): void {
    this.#queue.push(item);
    this.#fill(this.limit);
  }

  finish(item: T): void {
    this.#fill(this.limit + 1); // the successor starts first, so that a drain waits for it too
    this.running.finish(item);
  }

  /** Removes and yields the items that have not started. */
  *takeQueued(): Iterable<T> {
    for (let item = this.#queue.shift(); item; item = this.#queue.shift()) yield item;
  }

  #fill(size: number): void {
    while (this.running.size < size) {
      const item = this.#queue.shift();
      if (!item) return;
      // The item counts as running before its handler is called, because the handler may begin a shutdown.
      this.running.add(item);
      if (!this.start(item)) this.running.delete(item);
    }
  }
}
