// A process of a ProcessPool. It runs one handler at a time.

import { AsyncLocalStorage } from "node:async_hooks";
import type { App } from "./app.js";
import { deferred } from "./async.js";
import { LazyAbort, settlementOf } from "./delivery.js";
import { errorText } from "./errors.js";
import { failureText, splitStack } from "./failure.js";
import type { Settlement } from "./frames.js";
import { loadApp } from "./load.js";
import { defaultLogger } from "./logger.js";
import type { AbortMessage, ChildMessage, Command, PoolOptions, Task } from "./pool.js";
import { extract, withContext } from "./tracing.js";

interface Run {
  readonly abort: LazyAbort;
  readonly end: (settlement: Settlement) => void;
}

const options = JSON.parse(process.argv.pop() as string) as PoolOptions;
const origins = new AsyncLocalStorage<Run>(); // the run that started the current callback
let current: Run | undefined;
let count = 0;
let uncaught: string | undefined;
let isExiting = false;
let app: App | undefined;
let loadError: unknown;

// A terminal or a service manager signals all processes of the worker, but only the parent decides when a handler ends.
process.on("SIGINT", () => {});
process.on("SIGTERM", () => {
  // The app's own listeners get a second, until the pool sends SIGKILL.
  if (current?.abort.reason || (isExiting && process.listenerCount("SIGTERM") === 1)) process.exit();
});
process.on("disconnect", () => process.exit(1));
process.on("message", (message: Partial<AbortMessage> | null) => {
  if (message?.abort) current?.abort.abort(message.abort.kind, message.abort.message);
});

try {
  app = await loadApp(options.path);
} catch (error) {
  loadError = error;
}

// An error that an earlier handler has left behind must not fail the present one.
process.on("uncaughtException", (error) => {
  uncaught = "an uncaught exception";
  if (current && origins.getStore() === current) current.end(settlementOf(error, current.abort));
  else (app?.log ?? defaultLogger).error("uncaught exception outside a handler", splitStack(failureText(error)));
});

function send(message: ChildMessage): void {
  process.send?.(message);
}

/** Sends the last message of this process, which then waits for the pool to end it. */
function retire(message: ChildMessage): Promise<never> {
  isExiting = true;
  send(message);
  return new Promise(() => {});
}

export default async function execute({ command }: { command: Command }): Promise<Settlement | undefined> {
  if (typeof command === "object") return app ? run(app, command) : retire({ loadError: errorText(loadError) });
  if (!app) throw loadError;
  if (command === "close") {
    isExiting = true;
    await app.prepareExit();
  }
  return undefined;
}

async function run(loaded: App, { invocation, data, trace }: Task): Promise<Settlement> {
  const { promise, resolve } = deferred<Settlement>();
  const self = (current = { abort: new LazyAbort(), end: resolve });
  const control = { abort: self.abort, reportProgress: (progress: string) => current === self && send({ progress }) };
  const wire = { ...invocation.wire, data: Buffer.from(data, "base64") };
  const ended = origins.run(self, () =>
    withContext(extract(trace ?? {}), () => loaded.run({ ...invocation, wire }, control)),
  );
  if (!ended) return retire({ loadError: `it no longer declares ${invocation.source}` });
  void ended.then(resolve);
  const last = await promise;
  current = undefined;
  const reason =
    uncaught ??
    (++count === options.maxRuns ? "--max-runs" : undefined) ??
    (options.maxMemory && process.memoryUsage.rss() > options.maxMemory ? "--max-memory" : undefined);
  return reason ? retire({ last, reason }) : last;
}
