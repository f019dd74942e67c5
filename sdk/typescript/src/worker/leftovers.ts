import { createHook } from "node:async_hooks";
import { setImmediate, setTimeout } from "node:timers/promises";

const budgetMs = 1000;
const checkIntervalMs = 5;

function activeResources(): number {
  return process.getActiveResourcesInfo().length;
}

/**
 * Delays the acknowledgment of a stage that has left timers, requests or threads running, so that an `emit` from them
 * can still fail the attempt. Such resources are often harmless, like a connection pool, so each stage of a process
 * waits at most one second in total. The process must run one handler at a time.
 */
export class Leftovers {
  readonly #waitedMs = new Map<string, number>(); // by source
  #before = 0;
  // getActiveResourcesInfo omits the requests of readFile and writeFile, so a hook tracks them by their async ids.
  readonly #fileRequests = new Set<number>();
  readonly #hook = createHook({
    trackPromises: false,
    init: (id, type) => type === "FSREQCALLBACK" && this.#fileRequests.add(id),
    after: (id) => this.#fileRequests.delete(id),
  });

  /** Call it before a handler starts. */
  begin(): void {
    this.#before = activeResources();
    this.#fileRequests.clear();
    this.#hook.enable();
  }

  /** Resolves when the resources that were added since begin have ended, or after at most maxMs. */
  async wait(source: string, maxMs: number): Promise<void> {
    const waitedMs = this.#waitedMs.get(source) ?? 0;
    if (waitedMs >= budgetMs) return;
    await setImmediate(); // runs the promise callbacks that wait for no resource
    if (!this.#hasAny()) return;
    const startedAt = performance.now();
    const deadline = startedAt + Math.min(budgetMs - waitedMs, maxMs);
    while (this.#hasAny() && performance.now() < deadline) await setTimeout(checkIntervalMs);
    this.#waitedMs.set(source, waitedMs + performance.now() - startedAt);
  }

  #hasAny(): boolean {
    return this.#fileRequests.size > 0 || activeResources() > this.#before;
  }
}
