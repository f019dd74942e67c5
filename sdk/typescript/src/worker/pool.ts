// Runs a worker's handlers in child processes.

import { Capacity } from "../client/capacity.js";
import type { Executor } from "../client/consumer.js";
import { declined } from "../client/delivery.js";
import type { Control, Invocation } from "../client/invoke.js";
import { sleep } from "../wire/async.js";
import { WaybillError } from "../wire/errors.js";
import { splitStack } from "../wire/failure.js";
import type { Settlement } from "../wire/frames.js";
import { maxTimerMs } from "../wire/validate.js";
import { type Ending, HandlerProcess, type ProcessOptions, type ProcessOwner } from "./handler-process.js";
import { groupsOf, type Handlers, limitsOf } from "./placement.js";
import { requeueIfStopping } from "./shutdown.js";

const notRun: Ending = { settlement: declined, followsExit: false };
const [minBackoffMs, maxBackoffMs] = [1000, 30_000];

export interface PoolOptions extends Omit<ProcessOptions, "sources" | "forwardsSpans"> {
  readonly concurrency: number;
  /** A replacement process may take this long to become ready, or four times as long as its predecessor. */
  readonly minLoadTimeoutMs: number;
}

/** Keeps a number of interchangeable processes running. */
class ProcessGroup {
  /** Counts only the room in ready processes, so that messages wait in the mesh while a replacement runs its set-up hooks. */
  readonly capacity: Capacity;
  /** Resolves when every process is ready, and rejects if one cannot start. */
  readonly started: Promise<unknown>;
  readonly #processes = new Set<HandlerProcess>();
  readonly #closing = new AbortController();
  readonly #keepers: Promise<void>[] = [];
  #failing = 0;

  constructor(
    size: number,
    private readonly options: PoolOptions & ProcessOptions,
    private readonly owner: ProcessOwner,
  ) {
    this.capacity = new Capacity(size);
    const start = () => new Promise<void>((resolve, reject) => this.#keepers.push(this.#keep(resolve, reject)));
    this.started = Promise.all(Array.from({ length: size }, start));
  }

  get isBroken(): boolean {
    return this.#failing === this.capacity.size;
  }

  /** Returns the least busy process with room, unless one has lost it since the capacity admitted the delivery. */
  select(): HandlerProcess | undefined {
    let best: HandlerProcess | undefined;
    for (const child of this.#processes) {
      const { size, capacity } = child.backlog;
      if (!child.isUsable || size === capacity) continue;
      if (size === 0) return child;
      if (!best || size < best.backlog.size) best = child;
    }
    return best;
  }

  /** Updates the capacity. Call it after each run, which can change the room in its process. */
  recount(): void {
    let slots = 0;
    for (const { isUsable, backlog } of this.#processes) slots += isUsable ? backlog.capacity : backlog.size;
    this.capacity.setAvailable(slots);
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await Promise.all([...[...this.#processes].map((child) => child.retire()), ...this.#keepers]);
  }

  /** Starts a process, and replaces it whenever it exits. It calls one of its arguments after the first start. */
  async #keep(onReady: () => void, onFailure: (error: unknown) => void): Promise<void> {
    const { signal } = this.#closing;
    for (let backoffMs = 0, loadTimeoutMs = maxTimerMs; !signal.aborted;) {
      const launchedAt = performance.now();
      const child = new HandlerProcess(this.options, this.owner);
      this.#processes.add(child);
      let timeout: string | undefined;
      const timer = setTimeout(() => {
        timeout = `the app has not loaded within ${Math.round(loadTimeoutMs / 1000)} s, including its set-up hooks`;
        child.kill();
      }, loadTimeoutMs);
      const isReady = await Promise.race([child.ready.promise.then(() => true), child.ended.then(() => false)]);
      clearTimeout(timer);
      const loadMs = performance.now() - launchedAt;
      if (isReady) {
        loadTimeoutMs = Math.max(this.options.minLoadTimeoutMs, 4 * loadMs);
        if (backoffMs > 0) this.#failing--;
        backoffMs = 0;
        this.recount();
        onReady();
      }
      const cause = await child.ended;
      this.#processes.delete(child);
      this.recount();
      if (isReady || signal.aborted) continue;
      const failure = splitStack(timeout ?? cause);
      this.owner.log.error("failed to start a handler process", failure);
      onFailure(new WaybillError("UNAVAILABLE", `failed to start a handler process: ${failure.error}`));
      if (backoffMs === 0) this.#failing++;
      loadTimeoutMs = Math.max(loadTimeoutMs, 2 * loadMs); // the app may have become slower
      backoffMs = Math.min(2 * backoffMs || minBackoffMs, maxBackoffMs);
      await sleep(backoffMs, signal);
    }
  }
}

/** Runs one handler at a time in each process, so that blocking, crashing or being killed affects no other message. */
export class ProcessPool implements Executor {
  readonly isIsolated = true;
  readonly #groups: ProcessGroup[];
  readonly #bySource = new Map<string, ProcessGroup>();
  readonly #workerLimits: Capacity[];

  constructor(
    private readonly handlers: Handlers,
    options: PoolOptions,
    owner: ProcessOwner,
    private readonly stopping: AbortSignal,
  ) {
    const forwardsSpans = owner.exportSpan !== undefined;
    this.#groups = groupsOf(handlers, options.concurrency).map(({ sources, size }) => {
      const group = new ProcessGroup(size, { ...options, sources, forwardsSpans }, owner);
      for (const source of sources) this.#bySource.set(source, group);
      return group;
    });
    this.#workerLimits = this.#groups.length > 1 ? [new Capacity(options.concurrency)] : [];
  }

  /** Whether some handler has no process left that can load the app and run its set-up hooks. */
  get isBroken(): boolean {
    return this.#groups.some((group) => group.isBroken);
  }

  /** Resolves when every process has loaded the app and run its set-up hooks, and rejects if one cannot. */
  async ready(): Promise<void> {
    await Promise.all(this.#groups.map((group) => group.started));
  }

  limitsOf(source: string): readonly Capacity[] {
    return limitsOf(this.handlers.get(source), [this.#groupOf(source).capacity, ...this.#workerLimits]);
  }

  async run(invocation: Invocation, control: Control, suspendTimeout: () => () => void): Promise<Settlement> {
    const group = this.#groupOf(invocation.source);
    const { settlement, followsExit } = await (group.select()?.run(invocation, control, suspendTimeout) ?? notRun);
    group.recount();
    if (settlement.outcome !== "failed" || control.abort.reason) return settlement;
    return requeueIfStopping(settlement, followsExit, this.stopping);
  }

  /** Lets the idle processes finish their publishes, and ends all processes. */
  async close(): Promise<void> {
    await Promise.all(this.#groups.map((group) => group.close()));
  }

  #groupOf(source: string): ProcessGroup {
    const group = this.#bySource.get(source);
    if (!group)
      throw new WaybillError("INVALID_ARGS", `${source} was declared late: declare it while its module loads`);
    return group;
  }
}
