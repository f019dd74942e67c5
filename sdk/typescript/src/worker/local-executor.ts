import type { App } from "../application/app.js";
import { Capacity } from "../client/capacity.js";
import type { Executor } from "../client/consumer.js";
import type { Control, Invocation } from "../client/invoke.js";
import type { Settlement } from "../wire/frames.js";
import { type Handlers, limitsOf, runSetupHooks } from "./placement.js";
import { Runner, type Watchdog } from "./runner.js";
import { requeueIfStopping, type SubprocessExits } from "./shutdown.js";

/** The facilities of a worker that has its process to itself. */
export interface OwnProcess {
  readonly watchdog: Watchdog;
  readonly exits: SubprocessExits;
  readonly stopping: AbortSignal;
}

/** Runs a worker's handlers on the event loop of its connection. */
export class LocalExecutor implements Executor {
  readonly isIsolated = false;
  readonly #runner: Runner;
  readonly #capacity: Capacity;

  constructor(
    private readonly app: App,
    private readonly handlers: Handlers,
    concurrency: number,
    private readonly own?: OwnProcess,
  ) {
    this.#runner = new Runner(app, own?.watchdog);
    this.#capacity = new Capacity(concurrency);
  }

  /** Runs the set-up hooks, and rejects if one fails. */
  ready(): Promise<void> {
    return runSetupHooks(this.app, this.handlers.keys());
  }

  limitsOf(source: string): readonly Capacity[] {
    return limitsOf(this.handlers.get(source), [this.#capacity]);
  }

  async run(invocation: Invocation, control: Control, suspendTimeout: () => void): Promise<Settlement> {
    const deadline = performance.now() + (invocation.wire.timeoutMs || Infinity);
    const settlement = await this.#runner.runHandler(invocation, control);
    if (settlement.outcome !== "failed" || !this.own) return settlement;
    if (control.abort.reason || performance.now() >= deadline) return settlement;
    suspendTimeout();
    return requeueIfStopping(settlement, await this.own.exits.hasRecentExit(), this.own.stopping);
  }

  close(): void {
    this.#runner.close();
  }
}
