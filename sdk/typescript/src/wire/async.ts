/** Bounds an operation. The deadline is a value of performance.now(). */
export interface Limit {
  readonly deadline: number;
  readonly signal?: AbortSignal | undefined;
}

export function limitOf(timeoutMs: number, signal?: AbortSignal): Limit {
  return { deadline: performance.now() + timeoutMs, signal };
}

/** Returns the result of promise, unless the signal aborts or the deadline, which may be Infinity, passes first. */
export async function within<T>(promise: Promise<T>, { deadline, signal }: Limit, timedOut: () => unknown): Promise<T> {
  const stopped = Promise.withResolvers<never>();
  const abort = () => stopped.reject(signal?.reason);
  const expire = () => stopped.reject(timedOut());
  const timer = deadline === Infinity ? undefined : setTimeout(expire, Math.max(deadline - performance.now(), 1));
  if (signal?.aborted) abort();
  signal?.addEventListener("abort", abort);
  try {
    return await Promise.race([promise, stopped.promise]);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/** Reports whether promise is fulfilled before timeoutMs elapses and before the signal aborts. */
export function completes(promise: Promise<unknown>, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
  return within(promise, limitOf(timeoutMs, signal), () => undefined).then(
    () => true,
    () => false,
  );
}

/** Waits for ms milliseconds, or until the signal aborts. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await completes(new Promise(() => {}), ms, signal);
}

/** Owns background tasks, so that a shutdown can wait for them. */
export class Tasks {
  readonly #running = new Set<Promise<void>>();

  constructor(private readonly onError: (error: unknown) => void) {}

  add(task: Promise<unknown>): void {
    const tracked = task.then(() => {}, this.onError).finally(() => this.#running.delete(tracked));
    this.#running.add(tracked);
  }

  async wait(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running);
  }
}

/** A first-in, first-out queue. Array.shift takes linear time on large arrays. */
export class Queue<T> {
  #incoming: T[] = [];
  #outgoing: T[] = []; // oldest last

  static of<T>(item: T): Queue<T> {
    const queue = new Queue<T>();
    queue.push(item);
    return queue;
  }

  push(item: T): void {
    this.#incoming.push(item);
  }

  /** Adds an item behind the leading items that precede it. It takes linear time. */
  insert(item: T, precedes: (other: T) => boolean): void {
    this.#outgoing = this.#incoming.reverse().concat(this.#outgoing);
    this.#incoming = [];
    this.#outgoing.splice(this.#outgoing.findLastIndex((other) => !precedes(other)) + 1, 0, item);
  }

  get size(): number {
    return this.#incoming.length + this.#outgoing.length;
  }

  peek(): T | undefined {
    return this.#outgoing.at(-1) ?? this.#incoming[0];
  }

  shift(): T | undefined {
    if (this.#outgoing.length === 0) {
      const empty = this.#outgoing;
      this.#outgoing = this.#incoming.reverse();
      this.#incoming = empty;
    }
    return this.#outgoing.pop();
  }
}
