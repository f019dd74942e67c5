// Runs handlers on this event loop, and records where they are when they time out.

import type { App } from "../application/app.js";
import { deliveryFields } from "../client/delivery.js";
import { type HandlerScope, handlerScope } from "../client/handler-scope.js";
import type { Control, Invocation } from "../client/invoke.js";
import type { Settlement } from "../wire/frames.js";
import { activeContext } from "../wire/tracing.js";
import { type Deadlines, interruptKey } from "./deadlines.js";
import { type Awaits, AwaitTracker, framesBelow } from "./stacks.js";

const lateLoopMs = 1000;

class Run implements HandlerScope {
  hasEnded = false;
  needsStack = false;
  /** It is set while the run needs a stack, unless it is the first attempt of its message. */
  awaits: Awaits | undefined;
  deadlineSlot: number | undefined;
  readonly #context = activeContext();

  constructor(
    private readonly invocation: Invocation,
    readonly control: Control,
  ) {}

  logFields() {
    return deliveryFields(this.invocation, this.#context);
  }
}

/** Returns the run that has started the current callback. */
export function currentRun(): Run | undefined {
  return handlerScope.getStore() as Run | undefined;
}

/** Detects handlers that block the event loop beyond their timeout. A process can have only one. */
export interface Watchdog {
  readonly deadlines: Deadlines;
  /** Called on top of the blocking code, after the stack was reported. It must not call the app's code. */
  onBlocked(fields: Record<string, unknown>): void;
}

export class Runner {
  readonly #bySlot = new Map<number, Run>();
  readonly #tracker = new AwaitTracker(() => currentRun()?.awaits);

  constructor(
    private readonly app: App,
    private readonly watchdog?: Watchdog,
  ) {
    if (!watchdog) return;
    // The first frame is the inspector's expression.
    const interrupt = (): void => this.#reportBlocked(watchdog, framesBelow(interrupt).slice(1));
    Object.assign(globalThis, { [Symbol.for(interruptKey)]: interrupt });
  }

  /** Runs a handler. The promise is never rejected. */
  async runHandler(invocation: Invocation, control: Control): Promise<Settlement> {
    const run = new Run(invocation, control);
    const { timeoutMs, attempt, generation } = invocation.wire;
    if (timeoutMs > 0) {
      run.needsStack = true;
      // A delivery does not show why the previous attempt failed, so every repeated one may follow a timeout.
      if (attempt > 1 || generation > 0) run.awaits = this.#tracker.begin();
      run.deadlineSlot = this.watchdog?.deadlines.add(timeoutMs);
      if (run.deadlineSlot !== undefined) this.#bySlot.set(run.deadlineSlot, run);
      // The abort would end the waits that the stack must show.
      control.onTimeout = (abort) => this.#reportAwaiting(run).then(abort);
    }
    const settlement = await handlerScope.run(run, () => this.app.invoke(invocation, control));
    run.hasEnded = true;
    this.#unwatch(run);
    return settlement;
  }

  close(): void {
    this.#tracker.close();
  }

  async #reportAwaiting(run: Run): Promise<void> {
    const { awaits } = run;
    if (!run.needsStack) return;
    this.#unwatch(run);
    if (!awaits) return run.control.reportStack("the handler was waiting; a retry or a redrive records its stack");
    const stacks = await awaits.stacks(`Runner.${this.runHandler.name}`);
    run.control.reportStack(`the handler was waiting\n${stacks.join("\nand\n")}`);
  }

  #reportBlocked(watchdog: Watchdog, frames: string[]): void {
    if (frames.length === 0) return; // the event loop is idle
    const blocker = currentRun();
    for (const slot of watchdog.deadlines.expired(0)) {
      const run = this.#bySlot.get(slot);
      // Outside all handlers, the event loop is usually just late, and will soon report what the handler waits for.
      if (!run?.needsStack || (!blocker && !watchdog.deadlines.expired(lateLoopMs).includes(slot))) continue;
      const stack = `${run === blocker ? "the handler" : "other code"} was blocking the event loop\n${frames.join("\n")}`;
      this.#unwatch(run);
      run.control.reportStack(stack);
      watchdog.onBlocked({ ...run.logFields(), stack });
    }
  }

  #unwatch(run: Run): void {
    if (run.awaits) this.#tracker.end(run.awaits);
    run.awaits = undefined;
    run.needsStack = false;
    const slot = run.deadlineSlot;
    if (slot === undefined) return;
    run.deadlineSlot = undefined;
    this.#bySlot.delete(slot);
    this.watchdog?.deadlines.delete(slot);
  }
}
