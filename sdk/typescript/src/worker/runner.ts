// Runs handlers on this event loop, and records where they are when they time out.

import type { App } from "../application/app.js";
import { deliveryFields } from "../client/delivery.js";
import { type HandlerScope, handlerScope } from "../client/handler-scope.js";
import type { Control, Invocation } from "../client/invoke.js";
import type { Settlement } from "../wire/frames.js";
import { activeContext } from "../wire/tracing.js";
import { type Deadlines, interruptKey } from "./deadlines.js";
import { Awaits, framesBelow, trackAwaits } from "./stacks.js";

const lateLoopMs = 1000;

class Run implements HandlerScope {
  hasEnded = false;
  /** It is unset once the run needs no stack. */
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
  readonly #removeHooks = trackAwaits(() => currentRun()?.awaits);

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
    const { timeoutMs } = invocation.wire;
    if (timeoutMs > 0) {
      run.awaits = new Awaits();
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
    this.#removeHooks();
  }

  async #reportAwaiting(run: Run): Promise<void> {
    const { awaits } = run;
    if (!awaits) return;
    this.#unwatch(run);
    const stacks = await awaits.stacks(`Runner.${this.runHandler.name}`);
    run.control.reportStack(`the handler was waiting\n${stacks.join("\nand\n")}`);
  }

  #reportBlocked(watchdog: Watchdog, frames: string[]): void {
    if (frames.length === 0) return; // the event loop is idle
    const blocker = currentRun();
    for (const slot of watchdog.deadlines.expired(0)) {
      const run = this.#bySlot.get(slot);
      // Outside all handlers, the event loop is usually just late, and will soon report what the handler waits for.
      if (!run?.awaits || (!blocker && !watchdog.deadlines.expired(lateLoopMs).includes(slot))) continue;
      const stack = `${run === blocker ? "the handler" : "other code"} was blocking the event loop\n${frames.join("\n")}`;
      this.#unwatch(run);
      run.control.reportStack(stack);
      watchdog.onBlocked({ ...run.logFields(), stack });
    }
  }

  #unwatch(run: Run): void {
    run.awaits = undefined;
    const slot = run.deadlineSlot;
    if (slot === undefined) return;
    run.deadlineSlot = undefined;
    this.#bySlot.delete(slot);
    this.watchdog?.deadlines.delete(slot);
  }
}
