import { Worker } from "node:worker_threads";
import { Deadlines } from "./deadlines.js";

export interface WatchdogData {
  readonly memory: SharedArrayBuffer;
  /** If it is set, the thread kills this process and its marked subprocesses once that parent has died. */
  readonly parent: { readonly pid: number; readonly mark: string | undefined } | undefined;
}

/** Starts the watchdog thread, which ends with the process, and returns the deadlines that it watches. */
export function startWatchdog(concurrency: number, parent?: WatchdogData["parent"]): Deadlines {
  const deadlines = Deadlines.allocate(concurrency);
  const workerData: WatchdogData = { memory: deadlines.memory, parent };
  // The empty options keep the app's preloaded modules out of the thread.
  new Worker(new URL("watchdog-thread.js", import.meta.url), { workerData, execArgv: [], env: {} }).unref();
  return deadlines;
}
