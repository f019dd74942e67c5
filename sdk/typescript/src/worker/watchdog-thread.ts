// A thread in each process that runs handlers. It keeps working while a handler blocks the event loop.

import { setTimeout as sleep } from "node:timers/promises";
import { parentPort, workerData } from "node:worker_threads";
import { Deadlines, interruptKey } from "./deadlines.js";
import { hasStacks } from "./stacks.js";
import { killSubprocesses } from "./subprocesses.js";
import type { WatchdogData } from "./watchdog.js";

const checkIntervalMs = 50;
const { memory, parent } = workerData as WatchdogData;

/** The inspector evaluates an expression on top of running JavaScript. It waits for a native call to return. */
async function interruptMainThread(): Promise<void> {
  const { Session } = await import("node:inspector");
  const session = new Session();
  session.connectToMainThread();
  const expression = `globalThis[Symbol.for("${interruptKey}")]()`;
  await new Promise((resolve) => session.post("Runtime.evaluate", { expression }, resolve));
  session.disconnect();
}

parentPort?.ref(); // neither Atomics.waitAsync nor the inspector keeps a thread alive
if (parent) setInterval(() => process.ppid === parent.pid || killSubprocesses(process.pid, parent.mark, true), 1000);

const deadlines = new Deadlines(memory);
while (hasStacks && process.features.inspector) {
  await deadlines.untilUsed();
  await sleep(checkIntervalMs);
  // An event loop that is not blocked deletes a deadline within the margin.
  if (deadlines.expired(checkIntervalMs).length > 0) await interruptMainThread();
}
