// The worker's side of a handler process. pool-child.ts is the other side.

import { randomUUID } from "node:crypto";
import type { Context } from "@opentelemetry/api";
import { Tinypool } from "tinypool";
import { acknowledged, declined, deliveryFields, settlementOf } from "../client/delivery.js";
import type { Control, Invocation } from "../client/invoke.js";
import { completes } from "../wire/async.js";
import { errorText, type HandlerAbortError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import type { Logger } from "../wire/logger.js";
import { activeContext, inject } from "../wire/tracing.js";
import { Backlog, type BacklogRun } from "./backlog.js";
import { hasStacks } from "./stacks.js";
import { killSubprocesses, markVariable } from "./subprocesses.js";
import { type Batch, encodeBatch, serialization, type Task } from "./task.js";
import type { SpanData } from "./telemetry.js";

const startTimeoutMs = 10_000; // after which a process that has not started its handler uses up the timeout
const stackTimeoutMs = 900; // with killAfterMs, it stays below the 5 s for which a client waits for an aborted handler
const exitTimeoutMs = 5000;
const succeeded: Ending = { settlement: acknowledged, followsExit: false };

export interface ProcessOptions {
  /** The absolute path of the app's module. */
  readonly path: string;
  /** The sources that the process serves. A process whose app lacks one has failed to load. */
  readonly sources: readonly string[];
  /** Whether the worker exports the spans of the process. */
  readonly forwardsSpans: boolean;
  /** How long a handler may ignore its aborted signal. */
  readonly killAfterMs: number;
  /** A process is replaced after a handler leaves its resident memory above this many bytes. */
  readonly maxMemory?: number | undefined;
  /** A process is replaced after this many handlers. */
  readonly maxRuns?: number | undefined;
}

/** The end of a run. */
export interface Ending {
  readonly settlement: Settlement;
  /** Whether the handler's process or one of its subprocesses has just exited. */
  readonly followsExit: boolean;
}

/** The field waybill distinguishes these messages from the app's own. */
export type ParentMessage =
  | { waybill: "run"; batch: Batch }
  | ({ waybill: "abort"; id: number } & Pick<HandlerAbortError, "kind" | "message">)
  | { waybill: "close" };

/** Reports the end of the current run, the start of the next one, or both. */
export interface Step {
  waybill: "step";
  /** The value of performance.now() in the process. */
  at: number;
  /** The run that has ended. */
  ended?: number;
  durationMs?: number;
  /** Without it, the handler has succeeded with neither a result nor follow-ups. */
  ending?: Ending;
  /** If it is set, the process starts no further run. */
  retireReason?: string;
  /** The run that starts next, unless the message skipped follows. */
  next?: number;
}

type Report = { waybill: "progress"; id: number; json: string } | { waybill: "stack"; id: number; stack: string };

export type ChildMessage =
  Step | Report | { waybill: "skipped"; id: number } | { waybill: "ready" } | { waybill: "span"; span: SpanData };

/** The worker's side of one run. */
class Run implements BacklogRun {
  hasStarted = false;
  readonly ending = Promise.withResolvers<Ending>();
  killTimer: NodeJS.Timeout | undefined;
  /** Resolves when the stack is reported, or the run has ended without one. */
  readonly stackReported = Promise.withResolvers<void>();
  readonly #startTimeout: () => void;

  constructor(
    readonly id: number,
    readonly startBy: number,
    readonly invocation: Invocation,
    readonly control: Control,
    private readonly suspendTimeout: () => () => void,
  ) {
    // The process may be busy, or may have died while it was idle, which is not this message's fault.
    this.#startTimeout = suspendTimeout();
    control.onTimeout = (abort) => {
      abort();
      return this.stackReported.promise;
    };
  }

  start(): void {
    if (!this.hasStarted) this.#startTimeout();
    this.hasStarted = true;
  }

  receive(report: Report): void {
    if (report.waybill === "progress") {
      this.control.reportProgress(report.json);
      return;
    }
    this.control.reportStack(report.stack);
    this.stackReported.resolve();
  }

  /** A duration below the timeout corrects the worker's own measurement, which includes the time to read a message. */
  end(ending: Ending, durationMs = 0): void {
    const { abort } = this.control;
    if (durationMs < this.invocation.wire.timeoutMs && !abort.reason) this.suspendTimeout();
    clearTimeout(this.killTimer);
    abort.onAbort = undefined;
    this.stackReported.resolve();
    this.ending.resolve(ending);
  }

  giveBack(): void {
    const { abort } = this.control;
    this.end({ settlement: abort.reason ? settlementOf(abort.reason, abort) : declined, followsExit: false });
  }
}

/** Receives the events of handler processes. */
export interface ProcessOwner {
  readonly log: Logger;
  readonly exportSpan?: ((span: SpanData) => void) | undefined;
}

/** One handler process. Tinypool starts, watches and ends it, and its channel carries the runs. */
export class HandlerProcess {
  isUsable = false;
  readonly backlog = new Backlog<Run>();
  /** Resolves when the app is loaded and its set-up hooks have run. */
  readonly ready = Promise.withResolvers<void>();
  /** Resolves when the process has exited. If it never became ready, the value is the text of its failure. */
  readonly ended: Promise<string>;
  readonly #pid: number;
  readonly #mark = randomUUID();
  readonly #startTimer = setTimeout(() => this.backlog.head?.start(), startTimeoutMs).unref();
  #send: (message: ParentMessage) => void = () => {};
  #unsent: Task[] = [];
  #lastId = 0;
  #clockOffsetMs = Infinity; // at least the lead of this clock over that of the process, so that limits are never late
  #killedFor: Run | undefined;

  constructor(
    private readonly options: ProcessOptions,
    private readonly owner: ProcessOwner,
  ) {
    const pool = new Tinypool({
      runtime: "child_process",
      filename: new URL("pool-child.js", import.meta.url).href,
      minThreads: 0, // prevents an automatic replacement
      maxThreads: 1,
      env: { ...process.env, [markVariable]: this.#mark },
      useAtomics: false,
      serialization,
    });
    const channel = {
      onMessage: (send: (message: ParentMessage) => void) => {
        this.#send = send;
      },
      postMessage: (message: ChildMessage | null) => this.#receive(message),
    };
    const ending = new Promise((resolve) => {
      pool.on("error", resolve).run(options, { channel }).then(resolve, resolve);
    });
    this.#pid = pool.threads[0]?.threadId ?? NaN;
    this.ended = ending.then(async (cause) => {
      clearTimeout(this.#startTimer);
      this.isUsable = false;
      killSubprocesses(this.#pid, this.#mark, false);
      await pool.destroy();
      this.#onExit();
      // Tinypool passes an error of the process as a plain object.
      return typeof cause === "string" ? cause : errorText((cause as Partial<Error> | undefined)?.message);
    });
  }

  /**
   * Runs a handler after the earlier ones, and resolves once it has ended or its process has exited. The settlement is
   * declined if the run was taken back.
   */
  run(invocation: Invocation, control: Control, suspendTimeout: () => () => void): Promise<Ending> {
    const { backlog } = this;
    const context = activeContext();
    const startBy = backlog.startBy(invocation.startBy ?? Infinity);
    const run = new Run(++this.#lastId, startBy, invocation, control, suspendTimeout);
    control.abort.onAbort = (reason) => this.#abort(run, reason, context);
    if (backlog.size === 0) this.#startTimer.refresh();
    backlog.add(run);
    const limit = startBy === Infinity ? startBy : startBy - this.#clockOffsetMs;
    if (this.#unsent.length === 0) setImmediate(() => this.#flush());
    this.#unsent.push({ id: run.id, startBy: limit, invocation, trace: inject(context) });
    return run.ending.promise;
  }

  /** Lets an idle process finish its publishes and exit, and kills any other. */
  async retire(): Promise<void> {
    const isIdle = this.isUsable && this.backlog.size === 0;
    this.isUsable = false;
    if (isIdle) this.#send({ waybill: "close" });
    if (!isIdle || !(await completes(this.ended, exitTimeoutMs))) this.kill();
  }

  kill(): void {
    this.isUsable = false;
    killSubprocesses(this.#pid, this.#mark, true);
  }

  #flush(): void {
    const tasks = this.#unsent;
    this.#unsent = [];
    if (tasks.length > 0 && this.isUsable) this.#send({ waybill: "run", batch: encodeBatch(tasks) });
  }

  #receive(message: ChildMessage | null): void {
    const { head } = this.backlog;
    if (message?.waybill === "step") {
      this.#step(message);
    } else if (message?.waybill === "ready") {
      this.isUsable = true;
      this.ready.resolve();
    } else if (message?.waybill === "span") {
      this.owner.exportSpan?.(message.span);
    } else if (message?.waybill && message.id === head?.id) {
      if (message.waybill === "skipped") this.backlog.takeBack(0);
      else head.receive(message);
    }
  }

  #step({ at, ended, durationMs = 0, ending = succeeded, retireReason, next }: Step): void {
    const { backlog } = this;
    this.#clockOffsetMs = Math.min(this.#clockOffsetMs, performance.now() - at);
    if (backlog.head && backlog.head.id === ended) {
      backlog.head.end(ending, durationMs);
      backlog.finish(durationMs);
    }
    if (retireReason) {
      this.owner.log.info("replacing a handler process", { reason: retireReason });
      backlog.takeBack(0);
      void this.retire();
    }
    if (backlog.head && backlog.head.id === next) backlog.head.start();
  }

  /** Fails the running handler, unless the process was killed because of the previous one. */
  #onExit(): void {
    const { head } = this.backlog;
    if (head?.hasStarted && head === (this.#killedFor ?? head)) {
      const { abort } = head.control;
      const error = abort.reason ?? new Error("the handler's process has exited");
      head.end({ settlement: settlementOf(error, abort), followsExit: true });
      this.backlog.finish(Infinity);
    }
    this.backlog.takeBack(0);
  }

  /** Passes an abort on to the handler, and kills it unless it ends in time. */
  #abort(run: Run, { kind, message }: HandlerAbortError, context: Context): void {
    this.#flush();
    this.#send({ waybill: "abort", id: run.id, kind, message });
    const kill = async () => {
      // A run that waits behind another will soon start or be taken back.
      if (run !== this.backlog.head) return void run.killTimer?.refresh();
      this.owner.log.warn("killing a handler", { ...deliveryFields(run.invocation, context), reason: kind });
      this.isUsable = false;
      this.#killedFor = run;
      const stackReported = run.stackReported.promise;
      if (kind === "timeout" && !(await completes(stackReported, 0))) {
        // A native call cannot be interrupted, but execSync returns once its subprocess has ended.
        killSubprocesses(this.#pid, this.#mark, false);
        const hasStack = await completes(stackReported, stackTimeoutMs);
        const place = hasStacks ? " in native code, which has no JavaScript stack" : "";
        if (!hasStack) run.control.reportStack(`the handler was blocked${place}`);
      }
      this.kill();
    };
    run.killTimer = setTimeout(kill, this.options.killAfterMs);
  }
}
