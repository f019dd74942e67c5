// Runs a worker's handlers in child processes. pool-child.ts is the other side.

import { setMaxListeners } from "node:events";
import { Tinypool } from "tinypool";
import { deferred } from "./async.js";
import type { Executor } from "./consumer.js";
import { declined, settlementOf } from "./delivery.js";
import { errorText, type HandlerAbortError } from "./errors.js";
import type { Settlement } from "./frames.js";
import type { Control, Invocation } from "./invoke.js";
import type { Logger } from "./logger.js";
import { activeContext, inject } from "./tracing.js";

const killGraceMs = 1000; // for a handler to react to its aborted signal

export interface PoolOptions {
  /** The absolute path of the app's module. */
  readonly path: string;
  readonly concurrency: number;
  /** A process is replaced after a handler leaves its resident memory above this many bytes. */
  readonly maxMemory?: number | undefined;
  /** A process is replaced after this many handlers. */
  readonly maxRuns?: number | undefined;
}

/** An invocation as JSON. Its payload is in data, as Base64. */
export interface Task {
  readonly invocation: Invocation;
  readonly data: string;
  readonly trace: Readonly<Record<string, string>> | undefined;
}

/** `load` returns when a process has loaded the app, and `close` prepares it to exit. */
export type Command = Task | "load" | "close";

export interface AbortMessage {
  readonly abort: Pick<HandlerAbortError, "kind" | "message">;
}

/** A process that must be replaced sends `last` instead of returning, so that the pool gives it no further task. */
export type ChildMessage = { progress: string } | { last: Settlement; reason: string } | { loadError: string };

/** Runs one handler per process, so that blocking, crashing or being killed affects no other message. */
export class ProcessPool implements Executor {
  readonly concurrency: number;
  readonly #pool: Tinypool;
  readonly #failed = deferred<Error>();
  #isClosing = false;

  constructor(
    options: PoolOptions,
    private readonly log: Logger,
  ) {
    this.concurrency = options.concurrency;
    this.#pool = new Tinypool({
      runtime: "child_process",
      filename: new URL("pool-child.js", import.meta.url).href,
      minThreads: options.concurrency,
      maxThreads: options.concurrency,
      env: process.env as Record<string, string>,
      argv: [JSON.stringify(options)],
      useAtomics: false,
    });
    this.#pool.on("error", (error: unknown) => {
      if (this.#isClosing) return;
      log.warn("an idle handler process has exited; replacing it", { error: errorText(error) });
      // After a process has died during its start, the pool replaces processes only for a new task.
      this.#pool.run({ command: "load" }).catch(() => {});
    });
  }

  /** Resolves when every process has loaded the app, and rejects if one cannot. */
  async ready(): Promise<void> {
    await this.#broadcast("load");
  }

  /** Resolves if a replacement process cannot load the app. The worker should then exit. */
  failed(): Promise<Error> {
    return this.#failed.promise;
  }

  run(invocation: Invocation, control: Control, suspendTimeout: () => () => void): Promise<Settlement> {
    const { abort } = control;
    const { promise, resolve } = deferred<Settlement>();
    const kill = new AbortController();
    let send: ((message: AbortMessage) => void) | undefined; // set once a process has the task
    let startTimeout: (() => void) | undefined;
    let killTimer: NodeJS.Timeout | undefined;
    const fail = (error: unknown) => resolve(settlementOf(error, abort));
    const channel = {
      onMessage: (sender: (message: AbortMessage) => void) => ((send = sender), startTimeout?.()),
      postMessage: (message: ChildMessage | null) => {
        if (message && !kill.signal.aborted) this.#receive(message, control, resolve, kill);
      },
      // A killed handler has ended only when its process has exited.
      onClose: () => kill.signal.aborted && fail(abort.reason),
    };
    const onAbort = () => {
      const { kind, message } = abort.reason as HandlerAbortError;
      if (!send) return (kill.abort(), fail(abort.reason));
      send({ abort: { kind, message } });
      killTimer = setTimeout(() => {
        this.log.warn("killing a handler that ignores its signal", { message_id: invocation.wire.id, reason: kind });
        kill.abort();
      }, killGraceMs);
    };
    abort.signal.addEventListener("abort", onAbort);
    this.#pool
      .run({ command: taskOf(invocation) }, { signal: kill.signal, channel })
      .then(resolve, (cause: unknown) => {
        if (kill.signal.aborted) return;
        // If a handler returns while it is being killed, the pool can assign a task to the dying process.
        if (errorText(cause) === "Terminating worker thread") resolve(declined);
        else fail(new Error("the handler's process has exited", { cause }));
      });
    if (!send) startTimeout = suspendTimeout(); // a replacement process is still loading the app
    return promise.finally(() => {
      clearTimeout(killTimer);
      abort.signal.removeEventListener("abort", onAbort);
    });
  }

  /** Lets the idle processes finish their publishes, and ends all processes. */
  async close(): Promise<void> {
    this.#isClosing = true;
    await this.#broadcast("close", AbortSignal.timeout(5000)).catch(() => {});
    await this.#pool.destroy();
  }

  #receive(message: ChildMessage, control: Control, resolve: (end: Settlement) => void, kill: AbortController): void {
    // The app's own calls of process.send arrive here too.
    if (typeof message !== "object") return;
    if ("progress" in message) return control.reportProgress(message.progress);
    if ("last" in message) {
      this.log.info("replacing a handler process", { reason: message.reason });
      resolve(message.last);
    } else if ("loadError" in message) {
      this.#failed.resolve(new Error(`failed to load the app in a new process: ${message.loadError}`));
      resolve({ outcome: "cancelled", text: "the worker cannot load its app" });
    } else {
      return;
    }
    kill.abort();
  }

  /** Sends a command to each process. The pool passes concurrent tasks to different idle processes. */
  #broadcast(command: Command, signal?: AbortSignal): Promise<unknown> {
    if (signal) setMaxListeners(0, signal);
    return Promise.all(
      Array.from({ length: this.concurrency }, () => this.#pool.run({ command }, { signal: signal ?? null })),
    );
  }
}

function taskOf({ source, origin, wire, maxPayload }: Invocation): Task {
  const invocation = {
    source,
    origin: { route: origin.route },
    wire: { ...wire, data: undefined as never },
    maxPayload,
  };
  return { invocation, data: wire.data.toString("base64"), trace: inject(activeContext()) };
}
