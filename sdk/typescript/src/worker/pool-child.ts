// A process of a ProcessPool. It runs one handler at a time.

import type { App } from "../application/app.js";
import { acknowledged, LazyAbort, settlementOf } from "../client/delivery.js";
import type { Control } from "../client/invoke.js";
import { type HandlerAbortError, invalidArgs } from "../wire/errors.js";
import { failureText, splitStack } from "../wire/failure.js";
import type { Settlement } from "../wire/frames.js";
import { extract, flushSpans, withContext } from "../wire/tracing.js";
import type { ChildMessage, ParentMessage, ProcessOptions, Step } from "./handler-process.js";
import { Leftovers } from "./leftovers.js";
import { loadApp } from "./load.js";
import { runSetupHooks } from "./placement.js";
import { currentRun, Runner } from "./runner.js";
import { exitWhenIdle, SubprocessExits } from "./shutdown.js";
import { killSubprocesses, markVariable } from "./subprocesses.js";
import { decodeBatch, type Task } from "./task.js";
import { forwardSpans, hasProvider } from "./telemetry.js";
import { startWatchdog } from "./watchdog.js";

const mark = process.env[markVariable];
const deadlines = startWatchdog(1, { pid: process.ppid, mark });
let isExiting = false;

// A terminal or a service manager signals all processes of the worker, but only the parent decides when a handler ends.
process.on("SIGINT", () => {});
process.on("SIGTERM", () => isExiting && exitWhenIdle());
process.on("disconnect", () => process.exit(1));
process.on("exit", () => isExiting || killSubprocesses(process.pid, mark, false));

function send(message: ChildMessage, onWritten = () => {}): void {
  process.send?.(message, onWritten);
}

/** A run that the parent has sent. */
interface Pending extends Task {
  readonly control: Control;
}

/** Runs the tasks of the parent in order, and reports how they end. backlog.ts explains when it skips them. */
class TaskServer {
  readonly #runner: Runner;
  readonly #exits = new SubprocessExits();
  readonly #leftovers = new Leftovers();
  readonly #pending: Pending[] = []; // the first one has been reported as the next to start
  #isSkipping = false;
  #isRetired = false;
  #current: Control | undefined;
  #startedAt = 0;
  #timeoutMs = 0;
  #count = 0;
  #hasUncaughtException = false;

  constructor(
    private readonly app: App,
    private readonly options: ProcessOptions,
  ) {
    this.#runner = new Runner(app, { deadlines, onBlocked: () => this.#freezeIfDueToBeKilled() });
  }

  add(tasks: readonly Task[]): void {
    const wasIdle = this.#pending.length === 0;
    for (const { id, startBy, invocation, trace } of tasks) {
      this.#pending.push({ id, startBy, invocation, trace, control: this.#newControl(id) });
    }
    if (wasIdle) this.#advance({ waybill: "step", at: performance.now() });
  }

  abort(id: number, kind: HandlerAbortError["kind"], message: string): void {
    const control = this.#pending.find((run) => run.id === id)?.control;
    const abort = () => control?.abort.abort(kind, message);
    if (kind === "timeout" && control?.onTimeout) void control.onTimeout(abort);
    else abort();
    // The parent kills this process unless the handler ends soon. The promise ends by itself within 3 s.
    void flushSpans(this.app.tracerProvider);
  }

  onUncaughtException(error: unknown): void {
    this.#hasUncaughtException = true;
    const origin = currentRun();
    // An error that an earlier handler has left behind must not fail the present one.
    if (origin && origin.control === this.#current) {
      void this.#end(origin.control, settlementOf(error, origin.control.abort));
    } else {
      const fields = { ...origin?.logFields(), ...splitStack(failureText(error)) };
      this.app.log.error("uncaught exception outside a handler", fields);
    }
  }

  #newControl(id: number): Control {
    const control: Control = {
      abort: new LazyAbort(),
      reportProgress: (json) => this.#current === control && send({ waybill: "progress", id, json }),
      reportStack: (stack) => this.#current === control && send({ waybill: "stack", id, stack }),
      onLateEmit: (error) => {
        if (this.#current !== control) return;
        this.#hasUncaughtException = true; // the handler's other tasks may still be running
        void this.#end(control, settlementOf(error, control.abort));
      },
    };
    return control;
  }

  /** Sends a step, and starts the next run once it is written. A handler that blocks or crashes would hold it back. */
  #advance(step: Step): void {
    const pending = this.#pending;
    while (pending[0] && (this.#isRetired || (this.#isSkipping && pending[0].startBy < Infinity))) pending.shift();
    const [next] = pending;
    if (next) {
      step.next = next.id;
      send(step, () => this.#startOrSkip(next));
    } else if (step.ended !== undefined) {
      send(step);
    }
  }

  #startOrSkip(run: Pending): void {
    const now = performance.now();
    this.#isSkipping = now > run.startBy || run.control.abort.reason !== undefined;
    if (!this.#isSkipping) {
      this.#startedAt = now;
      void this.#run(run);
      return;
    }
    send({ waybill: "skipped", id: run.id });
    this.#pending.shift();
    this.#advance({ waybill: "step", at: now });
  }

  async #run({ invocation, trace, control }: Pending): Promise<void> {
    this.#current = control;
    this.#timeoutMs = invocation.wire.timeoutMs;
    const { source, origin } = invocation;
    if (origin.route) this.#leftovers.begin();
    const settlement = await withContext(extract(trace ?? {}), () => this.#runner.runHandler(invocation, control));
    if (origin.route && settlement.outcome === "acknowledged") {
      await this.#leftovers.wait(source, (this.#startedAt + (this.#timeoutMs || Infinity) - performance.now()) / 2);
    }
    void this.#end(control, settlement);
  }

  async #end(control: Control, settlement: Settlement): Promise<void> {
    if (this.#current !== control) return;
    this.#current = undefined;
    control.hasFailed = settlement.outcome !== "acknowledged";
    this.#count++;
    const at = performance.now();
    const step: Step = {
      waybill: "step",
      at,
      ended: (this.#pending[0] as Pending).id,
      durationMs: at - this.#startedAt,
    };
    const followsExit = settlement.outcome === "failed" && (await this.#exits.hasRecentExit());
    if (settlement !== acknowledged) step.ending = { settlement, followsExit };
    const retireReason = this.#retireReason();
    if (retireReason) step.retireReason = retireReason;
    this.#isRetired = retireReason !== undefined;
    this.#pending.shift();
    this.#advance(step);
  }

  #retireReason(): string | undefined {
    const { maxRuns, maxMemory } = this.options;
    if (this.#hasUncaughtException) return "an uncaught exception";
    if (this.#count === maxRuns) return "--max-runs";
    return maxMemory && process.memoryUsage.rss() > maxMemory ? "--max-memory" : undefined;
  }

  /** The parent kills a subprocess first to obtain the stack. The handler must not continue with its partial output. */
  #freezeIfDueToBeKilled(): void {
    if (performance.now() - this.#startedAt < this.#timeoutMs + this.options.killAfterMs) return;
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  }
}

/** Refuses a limit that would replace the process after every run. */
function checkSetupMemory({ maxMemory = Infinity }: ProcessOptions): void {
  const used = process.memoryUsage.rss();
  if (used <= maxMemory) return;
  const [usedMiB, maxMiB] = [Math.ceil(used / 2 ** 20), Math.floor(maxMemory / 2 ** 20)];
  throw invalidArgs(
    `the app and its set-up hooks alone use ${usedMiB} MiB: raise --max-memory, which is ${maxMiB} MiB`,
  );
}

/** Loads the app, and runs its handlers until the parent closes this process. It returns why it could not start. */
export default async function serve(options: ProcessOptions): Promise<string | undefined> {
  let app: App;
  try {
    app = await loadApp(options.path);
    await runSetupHooks(app, options.sources);
    checkSetupMemory(options);
  } catch (error) {
    isExiting = true;
    return failureText(error);
  }
  if (options.forwardsSpans && !hasProvider(app)) forwardSpans(options.path, (span) => send({ waybill: "span", span }));
  const server = new TaskServer(app, options);
  const closed = Promise.withResolvers<void>();
  process.on("uncaughtException", (error) => server.onUncaughtException(error));
  process.on("message", (message: ParentMessage | null) => {
    if (message?.waybill === "run") server.add(decodeBatch(message.batch));
    else if (message?.waybill === "abort") server.abort(message.id, message.kind, message.message);
    else if (message?.waybill === "close") closed.resolve();
  });
  send({ waybill: "ready" });
  await closed.promise;
  await app.prepareExit();
  isExiting = true;
  return undefined;
}
