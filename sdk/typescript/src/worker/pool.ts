// Runs a worker's handlers in child processes. pool-child.ts is the other side.

import { randomUUID } from "node:crypto";
import { Tinypool } from "tinypool";
import type { Executor } from "../client/consumer.js";
import { declined, settlementOf } from "../client/delivery.js";
import type { Control, Invocation } from "../client/invoke.js";
import { completes, deferred, sleep } from "../wire/async.js";
import { errorText, type HandlerAbortError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import type { Logger } from "../wire/logger.js";
import { activeContext, inject } from "../wire/tracing.js";
import { maxTimerMs } from "../wire/validate.js";
import { killSubprocesses, markVariable } from "./subprocesses.js";

const maxWaitMs = 1000; // for an idle process, after which a delivery is declined
const startTimeoutMs = 10_000; // after which a process that has not started its handler uses up the timeout
const exitTimeoutMs = 5000;
const [minBackoffMs, maxBackoffMs] = [1000, 30_000];

export interface PoolOptions {
  /** The absolute path of the app's module. */
  readonly path: string;
  /** The sources that the worker serves. A process whose app lacks one has failed to load. */
  readonly sources: readonly string[];
  /** A replacement process may take this long to load the app, or four times as long as its predecessor. */
  readonly minLoadTimeoutMs: number;
  readonly concurrency: number;
  /** How long a handler may ignore its aborted signal. */
  readonly killAfterMs: number;
  /** A process is replaced after a handler leaves its resident memory above this many bytes. */
  readonly maxMemory?: number | undefined;
  /** A process is replaced after this many handlers. */
  readonly maxRuns?: number | undefined;
}

/** An invocation as JSON. Its payload is in data, as Base64. */
export interface Task {
  readonly waybill: "run";
  readonly invocation: Invocation;
  readonly data: string;
  readonly trace: Readonly<Record<string, string>> | undefined;
}

/** The field waybill distinguishes these messages from the app's own. */
export type ParentMessage =
  Task | ({ waybill: "abort" } & Pick<HandlerAbortError, "kind" | "message">) | { waybill: "close" };

export type ChildMessage =
  | { waybill: "ready" | "started" }
  | { waybill: "progress"; json: string }
  | { waybill: "ended"; settlement: Settlement; durationMs: number; retireReason: string | undefined };

type SuspendTimeout = Parameters<Executor["run"]>[2];

/** One handler process. Tinypool starts, watches and ends it, and its channel carries the runs. */
class HandlerProcess {
  isUsable = false;
  /** Resolves when the app is loaded. */
  readonly ready = deferred();
  /** Resolves when the process has exited, with the cause unless it has retired. */
  readonly ended: Promise<unknown>;
  readonly #pid: number;
  readonly #mark = randomUUID();
  #send: (message: ParentMessage) => void = () => {};
  #onMessage: ((message: ChildMessage | { waybill: "exited" }) => void) | undefined; // of the current run

  constructor(
    private readonly options: PoolOptions,
    private readonly log: Logger,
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
      onMessage: (send: (message: ParentMessage) => void) => (this.#send = send),
      postMessage: (message: ChildMessage | null) => {
        if (message?.waybill === "ready") (this.isUsable = true), this.ready.resolve();
        else if (message?.waybill) this.#onMessage?.(message);
      },
    };
    const ending = new Promise((resolve) => {
      pool.on("error", resolve).run(options, { channel }).then(resolve, resolve);
    });
    this.#pid = pool.threads[0]?.threadId ?? NaN;
    this.ended = ending.then(async (cause) => {
      this.isUsable = false;
      killSubprocesses(this.#pid, this.#mark, false);
      await pool.destroy();
      this.#onMessage?.({ waybill: "exited" });
      return cause;
    });
  }

  /** Runs a handler, and calls done once it has ended or its process has exited. */
  run(invocation: Invocation, control: Control, suspendTimeout: SuspendTimeout, done: (end: Settlement) => void): void {
    const { abort } = control;
    const { id, timeoutMs } = invocation.wire;
    // The process may have died while it was idle, which is not this message's fault.
    let startTimeout: (() => void) | undefined = suspendTimeout();
    const onStart = () => (clearTimeout(startTimer), startTimeout?.(), (startTimeout = undefined));
    const startTimer = setTimeout(onStart, startTimeoutMs);
    let killTimer: NodeJS.Timeout | undefined;
    abort.onAbort = ({ kind, message }) => {
      this.#send({ waybill: "abort", kind, message });
      killTimer = setTimeout(() => {
        this.log.warn("killing a handler", { message_id: id, reason: kind });
        this.kill();
      }, this.options.killAfterMs);
    };
    this.#onMessage = (message) => {
      if (message.waybill === "started") return void onStart();
      if (message.waybill === "progress") return control.reportProgress(message.json);
      clearTimeout(startTimer);
      clearTimeout(killTimer);
      this.#onMessage = abort.onAbort = undefined;
      if (message.waybill !== "ended") {
        const error = abort.reason ?? new Error("the handler's process has exited");
        return done(startTimeout && !abort.reason ? declined : settlementOf(error, abort));
      }
      // This process may have been slow to read the message, for example while it started another process.
      if (message.durationMs < timeoutMs && !abort.reason) suspendTimeout();
      if (message.retireReason) {
        this.log.info("replacing a handler process", { reason: message.retireReason });
        void this.retire();
      }
      done(message.settlement);
    };
    this.#send(taskOf(invocation));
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
}

/** Runs one handler per process, so that blocking, crashing or being killed affects no other message. */
export class ProcessPool implements Executor {
  readonly concurrency: number;
  readonly #processes = new Set<HandlerProcess>();
  readonly #idle: HandlerProcess[] = [];
  readonly #waiting = new Set<(idle: HandlerProcess) => void>();
  readonly #closing = new AbortController();
  readonly #started: Promise<unknown>;
  readonly #keepers: Promise<void>[] = [];
  #failing = 0;

  constructor(
    private readonly options: PoolOptions,
    private readonly log: Logger,
  ) {
    this.concurrency = options.concurrency;
    const start = () => new Promise<void>((resolve, reject) => this.#keepers.push(this.#keep(resolve, reject)));
    this.#started = Promise.all(Array.from({ length: this.concurrency }, start));
  }

  /** Whether no process can load the app any longer. */
  get isBroken(): boolean {
    return this.#failing === this.concurrency;
  }

  /** Resolves when every process has loaded the app, and rejects if one cannot. */
  async ready(): Promise<void> {
    await this.#started;
  }

  run(invocation: Invocation, control: Control, suspendTimeout: SuspendTimeout): Promise<Settlement> {
    return new Promise((resolve) => {
      const runIn = (child: HandlerProcess) =>
        child.run(invocation, control, suspendTimeout, (end) => (resolve(end), this.#release(child)));
      for (let child = this.#idle.pop(); child; child = this.#idle.pop()) if (child.isUsable) return runIn(child);
      const startTimeout = suspendTimeout(); // a replacement process is still loading the app
      const leave = () => (clearTimeout(timer), this.#waiting.delete(take), (control.abort.onAbort = undefined));
      const take = (child: HandlerProcess) => (leave(), startTimeout(), runIn(child));
      const timer = setTimeout(() => (leave(), resolve(declined)), maxWaitMs);
      control.abort.onAbort = (reason) => (leave(), resolve(settlementOf(reason, control.abort)));
      this.#waiting.add(take);
    });
  }

  /** Lets the idle processes finish their publishes, and ends all processes. */
  async close(): Promise<void> {
    this.#closing.abort();
    await Promise.all([...[...this.#processes].map((child) => child.retire()), ...this.#keepers]);
  }

  #release(child: HandlerProcess): void {
    if (!child.isUsable) return;
    const [take] = this.#waiting;
    if (take) take(child);
    else this.#idle.push(child);
  }

  /** Starts a process, and replaces it whenever it exits. It calls one of its arguments after the first start. */
  async #keep(onReady: () => void, onFailure: (error: unknown) => void): Promise<void> {
    const { signal } = this.#closing;
    for (let backoffMs = 0, loadTimeoutMs = maxTimerMs; !signal.aborted; ) {
      const launchedAt = performance.now();
      const child = new HandlerProcess(this.options, this.log);
      this.#processes.add(child);
      let timeout: string | undefined;
      const timer = setTimeout(() => {
        timeout = `the app has not loaded within ${Math.round(loadTimeoutMs / 1000)} s`;
        child.kill();
      }, loadTimeoutMs);
      const isReady = await Promise.race([child.ready.promise.then(() => true), child.ended.then(() => false)]);
      clearTimeout(timer);
      const loadMs = performance.now() - launchedAt;
      // The limit grows after a timeout, because the app may have become slower.
      if (isReady) loadTimeoutMs = Math.max(this.options.minLoadTimeoutMs, 4 * loadMs);
      else loadTimeoutMs = Math.max(loadTimeoutMs, 2 * loadMs);
      if (isReady) {
        if (backoffMs > 0) this.#failing--;
        backoffMs = 0;
        onReady();
        this.#release(child);
      }
      const cause = await child.ended;
      this.#processes.delete(child);
      if (isReady || signal.aborted) continue;
      onFailure(cause);
      this.log.error("failed to start a handler process; retrying", { error: timeout ?? loadErrorText(cause) });
      if (backoffMs === 0) this.#failing++;
      await sleep((backoffMs = Math.min(2 * backoffMs || minBackoffMs, maxBackoffMs)), signal);
    }
  }
}

/** Tinypool passes an error of the process as a plain object. */
function loadErrorText(cause: unknown): string {
  return errorText((cause as Partial<Error> | null | undefined)?.stack ?? cause);
}

function taskOf({ source, origin, wire, maxPayload }: Invocation): Task {
  const invocation = {
    source,
    origin: { route: origin.route },
    wire: { ...wire, data: undefined as never },
    maxPayload,
  };
  const [data, trace] = [wire.data.toString("base64"), inject(activeContext())];
  return { waybill: "run", invocation, data, trace };
}
