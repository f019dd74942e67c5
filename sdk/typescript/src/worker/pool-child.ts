// A process of a ProcessPool. It runs one handler at a time.

import { AsyncLocalStorage } from "node:async_hooks";
import { Worker } from "node:worker_threads";
import type { App } from "../application/app.js";
import { LazyAbort, settlementOf } from "../client/delivery.js";
import { deferred } from "../wire/async.js";
import { failureText, splitStack } from "../wire/failure.js";
import type { Settlement } from "../wire/frames.js";
import { extract, withContext } from "../wire/tracing.js";
import { loadApp } from "./load.js";
import type { ChildMessage, ParentMessage, PoolOptions, Task } from "./pool.js";
import { killSubprocesses, markVariable } from "./subprocesses.js";

interface Run {
  readonly abort: LazyAbort;
  readonly end: (settlement: Settlement) => void;
}

const origins = new AsyncLocalStorage<Run>(); // the run that started the current callback
const mark = process.env[markVariable];
let current: Run | undefined;
let count = 0;
let uncaught: string | undefined;
let isExiting = false;

// A terminal or a service manager signals all processes of the worker, but only the parent decides when a handler ends.
process.on("SIGINT", () => {});
process.on("SIGTERM", () => {
  // The app's own listeners get a second, until the pool sends SIGKILL.
  if (isExiting && process.listenerCount("SIGTERM") === 1) process.exit();
});
process.on("disconnect", () => process.exit(1));
process.on("exit", () => isExiting || killSubprocesses(process.pid, mark, false));
// The empty options keep the app's preloaded modules out of the thread.
const watchdogOptions = { workerData: { parent: process.ppid, mark }, execArgv: [], env: {} };
new Worker(new URL("pool-watchdog.js", import.meta.url), watchdogOptions).unref();

function send(message: ChildMessage): void {
  process.send?.(message);
}

/** Loads the app, and runs its handlers until the parent closes this process. */
export default async function serve(options: PoolOptions): Promise<void> {
  const app = await loadApp(options.path);
  const missing = options.sources.find((source) => !app.declarations.has(source));
  if (missing) throw new Error(`the app no longer declares ${missing}: restart the worker`);
  const closed = deferred();
  // An error that an earlier handler has left behind must not fail the present one.
  process.on("uncaughtException", (error) => {
    uncaught = "an uncaught exception";
    if (current && origins.getStore() === current) current.end(settlementOf(error, current.abort));
    else app.log.error("uncaught exception outside a handler", splitStack(failureText(error)));
  });
  process.on("message", (message: ParentMessage | null) => {
    if (message?.waybill === "run") run(app, options, message);
    else if (message?.waybill === "abort") current?.abort.abort(message.kind, message.message);
    else if (message?.waybill === "close") closed.resolve();
  });
  send({ waybill: "ready" });
  await closed.promise;
  await app.prepareExit();
  isExiting = true;
}

function run(app: App, { maxRuns, maxMemory }: PoolOptions, { invocation, data, trace }: Task): void {
  const wire = { ...invocation.wire, data: Buffer.from(data, "base64") };
  send({ waybill: "started" });
  const startedAt = performance.now();
  const end = (settlement: Settlement) => {
    if (current !== self) return;
    current = undefined;
    const durationMs = performance.now() - startedAt;
    const retireReason =
      uncaught ??
      (++count === maxRuns ? "--max-runs" : undefined) ??
      (maxMemory && process.memoryUsage.rss() > maxMemory ? "--max-memory" : undefined);
    send({ waybill: "ended", settlement, durationMs, retireReason });
  };
  const self: Run = (current = { abort: new LazyAbort(), end });
  const reportProgress = (json: string) => current === self && send({ waybill: "progress", json });
  const ended = origins.run(self, () =>
    withContext(extract(trace ?? {}), () => app.run({ ...invocation, wire }, { abort: self.abort, reportProgress })),
  );
  void ended.then(end);
}
