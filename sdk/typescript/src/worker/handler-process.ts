// The worker's side of a handler process. pool-child.ts is the other side.

import { randomUUID } from "node:crypto";
import { Tinypool } from "tinypool";
import { acknowledged, declined, deliveryFields, settlementOf } from "../client/delivery.js";
import type { Control, Invocation } from "../client/invoke.js";
import { completes } from "../wire/async.js";
import { errorText, type HandlerAbortError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import type { Logger } from "../wire/logger.js";
import { activeContext, inject } from "../wire/tracing.js";
import { hasStacks } from "./stacks.js";
import { killSubprocesses, markVariable } from "./subprocesses.js";
import { encodeTask, type Task } from "./task.js";
import type { SpanData } from "./telemetry.js";

const startTimeoutMs = 10_000; // after which a process that has not started its handler uses up the timeout
const stackTimeoutMs = 900; // with killAfterMs, it stays below the 5 s for which a client waits for an aborted handler
const exitTimeoutMs = 5000;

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

export interface RunRequest {
  readonly waybill: "run";
  readonly task: Task;
  readonly trace: Readonly<Record<string, string>> | undefined;
}

/** The end of a run. */
export interface Ending {
  readonly settlement: Settlement;
  /** Whether the handler's process or one of its subprocesses has just exited. */
  readonly followsExit: boolean;
}

/** The field waybill distinguishes these messages from the app's own. */
export type ParentMessage =
  RunRequest | ({ waybill: "abort" } & Pick<HandlerAbortError, "kind" | "message">) | { waybill: "close" };

type RunMessage =
  | { waybill: "started" }
  | { waybill: "progress"; json: string }
  | { waybill: "stack"; stack: string }
  // Without an ending, the handler has succeeded with neither a result nor follow-ups.
  | { waybill: "ended"; durationMs: number; ending: Ending | undefined; retireReason: string | undefined };

export type ChildMessage = RunMessage | { waybill: "ready" } | { waybill: "span"; span: SpanData };

/** Receives the events of handler processes. */
export interface ProcessOwner {
  readonly log: Logger;
  readonly exportSpan?: ((span: SpanData) => void) | undefined;
}

/** One handler process. Tinypool starts, watches and ends it, and its channel carries the runs. */
export class HandlerProcess {
  isUsable = false;
  /** Resolves when the app is loaded and its set-up hooks have run. */
  readonly ready = Promise.withResolvers<void>();
  /** Resolves when the process has exited. If it never became ready, the value is the text of its failure. */
  readonly ended: Promise<string>;
  readonly #pid: number;
  readonly #mark = randomUUID();
  readonly #startTimer = setTimeout(() => this.#onMessage?.({ waybill: "started" }), startTimeoutMs).unref();
  #send: (message: ParentMessage) => void = () => {};
  #onMessage: ((message: RunMessage | { waybill: "exited" }) => void) | undefined; // of the current run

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
      this.#onMessage?.({ waybill: "exited" });
      // Tinypool passes an error of the process as a plain object.
      return typeof cause === "string" ? cause : errorText((cause as Partial<Error> | undefined)?.message);
    });
  }

  /** Runs a handler, and resolves once it has ended or its process has exited. */
  run(invocation: Invocation, control: Control, suspendTimeout: () => () => void): Promise<Ending> {
    const { abort } = control;
    const ending = Promise.withResolvers<Ending>();
    const stackReported = Promise.withResolvers<void>();
    const cancelKill = this.#killAfterAbort(invocation, control, stackReported.promise);
    // The process may have died while it was idle, which is not this message's fault.
    let startTimeout: (() => void) | undefined = suspendTimeout();
    const onStart = () => {
      startTimeout?.();
      startTimeout = undefined;
    };
    this.#startTimer.refresh();
    this.#onMessage = (message) => {
      if (message.waybill === "started") return onStart();
      if (message.waybill === "progress") return control.reportProgress(message.json);
      stackReported.resolve();
      if (message.waybill === "stack") return control.reportStack(message.stack);
      cancelKill();
      this.#onMessage = undefined;
      if (message.waybill === "exited") {
        if (!abort.reason) suspendTimeout();
        const error = abort.reason ?? new Error("the handler's process has exited");
        const settlement = startTimeout && !abort.reason ? declined : settlementOf(error, abort);
        return ending.resolve({ settlement, followsExit: true });
      }
      // This process may have been slow to read the message, for example while it started another process.
      if (message.durationMs < invocation.wire.timeoutMs && !abort.reason) suspendTimeout();
      if (message.retireReason) {
        this.owner.log.info("replacing a handler process", { reason: message.retireReason });
        void this.retire();
      }
      ending.resolve(message.ending ?? { settlement: acknowledged, followsExit: false });
    };
    this.#send({ waybill: "run", task: encodeTask(invocation), trace: inject(activeContext()) });
    return ending.promise;
  }

  /** Lets an idle process finish its publishes and exit, and kills any other. */
  async retire(): Promise<void> {
    const isIdle = this.isUsable && !this.#onMessage;
    this.isUsable = false;
    if (isIdle) this.#send({ waybill: "close" });
    if (!isIdle || !(await completes(this.ended, exitTimeoutMs))) this.kill();
  }

  kill(): void {
    this.isUsable = false;
    killSubprocesses(this.#pid, this.#mark, true);
  }

  #receive(message: ChildMessage | null): void {
    if (message?.waybill === "ready") {
      this.isUsable = true;
      this.ready.resolve();
    } else if (message?.waybill === "span") {
      this.owner.exportSpan?.(message.span);
    } else if (message?.waybill) {
      this.#onMessage?.(message);
    }
  }

  /** Passes an abort on to the handler, and kills it unless the returned function is called in time. */
  #killAfterAbort(invocation: Invocation, control: Control, stackReported: Promise<void>): () => void {
    const context = activeContext();
    let timer: NodeJS.Timeout | undefined;
    const kill = async (reason: HandlerAbortError["kind"]) => {
      this.owner.log.warn("killing a handler", { ...deliveryFields(invocation, context), reason });
      this.isUsable = false;
      if (reason === "timeout" && !(await completes(stackReported, 0))) {
        // A native call cannot be interrupted, but execSync returns once its subprocess has ended.
        killSubprocesses(this.#pid, this.#mark, false);
        const hasStack = await completes(stackReported, stackTimeoutMs);
        const place = hasStacks ? " in native code, which has no JavaScript stack" : "";
        if (!hasStack) control.reportStack(`the handler was blocked${place}`);
      }
      this.kill();
    };
    control.onTimeout = (abort) => {
      abort();
      return stackReported;
    };
    control.abort.onAbort = ({ kind, message }) => {
      this.#send({ waybill: "abort", kind, message });
      timer = setTimeout(kill, this.options.killAfterMs, kind);
    };
    return () => {
      clearTimeout(timer);
      control.abort.onAbort = undefined;
    };
  }
}
