/** Prepares what a handler needs, such as a model or a connection pool. */
export type SetupHook<S = unknown> = () => S | PromiseLike<S>;

/** The options of a job or stage that apply to each worker, not to its queue. */
export interface WorkerOptions<S = unknown> {
  /**
   * Runs once in each process that serves the handler, before the process receives a message. Its awaited value is the
   * context's `setup`. Handlers that name the same function share that value, and producers never call it. If it fails,
   * a starting worker exits with status 1, and a running worker retries it and fails its health check.
   */
  setup?: SetupHook<S> | undefined;
  /**
   * The number of this handler's messages that one worker runs at once, from 1 to 65,536. The worker's `--concurrency`
   * is the default and the maximum. It also limits the processes that run `setup`. Handlers that share a hook share
   * as many processes as the highest of their limits.
   */
  concurrency?: number | undefined;
}

const values = new WeakMap<SetupHook, Promise<unknown>>();

/** @internal Returns the value of a hook, which runs only at the first call and after a failure. */
export function setupValue(hook: SetupHook): Promise<unknown> {
  let value = values.get(hook);
  if (!value) {
    value = Promise.resolve().then(() => hook());
    value.catch(() => values.delete(hook));
    values.set(hook, value);
  }
  return value;
}
