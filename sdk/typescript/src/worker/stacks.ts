// Reads the stacks of running handlers. This is the only module that depends on how V8 builds stack traces.

import * as v8 from "node:v8";
import { isNode } from "./runtime.js";

const maxFrames = 50;
const maxAwaits = 4096;
const maxInspected = 256;
const maxStacks = 3;
const microtaskRunner = "node:internal/process/task_queues";

/** Whether the runtime has the promise hooks and the inspector that reveal a handler's stack. */
export const hasStacks = isNode;

/** Returns the frames below the latest call of top, innermost first. */
export function framesBelow(top: () => unknown): string[] {
  const { stackTraceLimit } = Error;
  const error = new Error();
  Error.stackTraceLimit = maxFrames;
  Error.captureStackTrace(error, top);
  Error.stackTraceLimit = stackTraceLimit;
  return String(error.stack).split("\n").slice(1);
}

/**
 * Resolves with the frames of the async functions that wait for a promise, which it leaves unchanged.
 *
 * V8 extends the stack of a promise callback by following the chain of promises that depend on that callback. A species
 * constructor makes the given promise appear as the next link. V8 stops at a promise that has several waiters.
 */
function framesAwaiting(promise: Promise<unknown>): Promise<string[]> {
  const ignore = () => {};
  function Species(executor: (resolve: () => void, reject: () => void) => void) {
    executor(ignore, ignore);
    return promise;
  }
  return new Promise((resolve) => {
    const capture = (): void => resolve(framesBelow(capture).filter((frame) => !frame.includes(microtaskRunner)));
    const probe = Promise.resolve().then(capture);
    Object.defineProperty(probe, "constructor", { value: { [Symbol.species]: Species } });
    void probe.then(ignore, () => resolve([]));
  });
}

/** Notes each await in the current Awaits. Its hooks slow down every promise, so they exist only while one is in use. */
export class AwaitTracker {
  readonly #inUse = new Set<Awaits>();
  #removeHooks: (() => void) | undefined;

  constructor(private readonly current: () => Awaits | undefined) {}

  begin(): Awaits {
    const awaits = new Awaits();
    this.#inUse.add(awaits);
    if (!hasStacks) return awaits;
    this.#removeHooks ??= v8.promiseHooks.createHook({
      init: (promise, parent) => parent && this.current()?.add(promise, parent),
      settled: (promise) => this.current()?.delete(promise),
    }) as () => void;
    return awaits;
  }

  end(awaits: Awaits): void {
    if (this.#inUse.delete(awaits) && this.#inUse.size === 0) this.close();
  }

  close(): void {
    this.#removeHooks?.();
    this.#removeHooks = undefined;
  }
}

/** The promises for which one handler waits. Tracking them is much cheaper than capturing a stack at each await. */
export class Awaits {
  readonly #byContinuation = new Map<Promise<unknown>, Promise<unknown>>();

  add(continuation: Promise<unknown>, awaited: Promise<unknown>): void {
    // Promises that never settle would accumulate. The later awaits lead to the same outer frames.
    if (this.#byContinuation.size === maxAwaits) this.#byContinuation.clear();
    this.#byContinuation.set(continuation, awaited);
  }

  delete(continuation: Promise<unknown>): void {
    this.#byContinuation.delete(continuation);
  }

  /**
   * Resolves with up to three distinct stacks, because a handler can wait for several things. Those that reach the
   * function named root come first, since the others may belong to background tasks.
   */
  async stacks(root: string): Promise<string[]> {
    const awaited = [...this.#byContinuation.values()].slice(-maxInspected);
    const frames = await Promise.all(awaited.map(framesAwaiting));
    const stacks = [...new Set(frames.map((list) => list.join("\n")))];
    return stacks
      .filter((stack) => stack && !stacks.some((other) => other !== stack && other.endsWith(stack)))
      .sort((a, b) => Number(b.includes(root)) - Number(a.includes(root)))
      .slice(0, maxStacks);
  }
}
