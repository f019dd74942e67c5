// Decides which processes run a worker's handlers, and which limits apply to them.

import type { App } from "../application/app.js";
import { setUp } from "../application/serving.js";
import type { WorkerOptions } from "../application/setup.js";
import { Capacity } from "../client/capacity.js";

/** The handlers that a worker serves, by the source of their deliveries. */
export type Handlers = ReadonlyMap<string, WorkerOptions>;

/** Processes that serve the same handlers, and therefore run the same set-up hooks. */
export interface Group {
  readonly sources: string[];
  size: number;
}

/** Returns the handlers with the given names, or all of them. */
export function handlersOf(app: App, names?: readonly string[]): Handlers {
  return new Map(app.select(names).map(({ spec }) => [spec.source, spec]));
}

/**
 * Gives a set-up hook its own processes if all of its handlers have a concurrency. No other handler can then occupy
 * such a process or get it killed. The remaining handlers share one group.
 */
export function groupsOf(handlers: Handlers, workerConcurrency: number): Group[] {
  const unlimitedHooks = new Set([...handlers.values()].filter((h) => !h.concurrency).map((h) => h.setup));
  const groups = new Map<unknown, Group>();
  for (const [source, { setup, concurrency = workerConcurrency }] of handlers) {
    const hook = unlimitedHooks.has(setup) ? undefined : setup;
    const group = groups.get(hook) ?? { sources: [], size: 0 };
    group.sources.push(source);
    group.size = Math.min(workerConcurrency, hook ? Math.max(group.size, concurrency) : group.size + concurrency);
    groups.set(hook, group);
  }
  return [...groups.values()];
}

/** Returns the shared limits, preceded by the handler's own if that is lower. */
export function limitsOf(handler: WorkerOptions | undefined, shared: readonly Capacity[]): readonly Capacity[] {
  const concurrency = handler?.concurrency ?? Infinity;
  return shared.every(({ size }) => concurrency < size) ? [new Capacity(concurrency), ...shared] : shared;
}

/** Loads the blob store's library, and runs the set-up hooks of the given handlers in this process, one at a time. */
export async function runSetupHooks(app: App, sources: Iterable<string>): Promise<void> {
  for (const source of sources) {
    const declaration = app.declarations.get(source);
    if (!declaration) throw new Error(`the app no longer declares ${source}: restart the worker`);
    await declaration.spec.host.blobs.load();
    await setUp(declaration);
  }
}
