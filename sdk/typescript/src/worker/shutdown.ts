// A terminal or a service manager signals every process of a worker, in no fixed order. A handler whose subprocess dies
// of that signal fails through no fault of its message, possibly before the worker has received its own signal.

import { setImmediate } from "node:timers/promises";
import { shuttingDown } from "../client/delivery.js";
import { sleep } from "../wire/async.js";
import { splitStack } from "../wire/failure.js";
import type { Settlement } from "../wire/frames.js";

const signalWaitMs = 500;
const repeatWindowMs = 1000;
const exitDelayMs = 800; // Tinypool kills a handler process one second after its SIGTERM

/**
 * Calls stop for the first SIGINT or SIGTERM, and abort for a SIGINT at least a second later. It ignores the others,
 * because a launcher such as npm forwards its copy of a signal that a terminal or service manager has sent to both.
 */
export function onStopSignals(stop: () => void, abort: () => void): void {
  let firstAt: number | undefined;
  for (const signal of ["SIGINT", "SIGTERM"]) {
    process.on(signal, () => {
      if (firstAt === undefined) stop();
      firstAt ??= performance.now();
      if (signal === "SIGINT" && performance.now() - firstAt >= repeatWindowMs) abort();
    });
  }
}

/**
 * Lets the process end by itself, so that the app's streams write what they have buffered and its exit hooks run. It
 * ends the process after a short delay if the app's connections or timers keep it alive.
 */
export function exitWhenIdle(): void {
  process.channel?.unref?.(); // only Node.js is certain to have the method
  // The rest of a normal exit removes the signal handlers, so a forwarded signal could still change the exit status.
  process.once("exit", () => process.exit());
  setTimeout(() => process.exit(), exitDelayMs).unref();
}

/** Notices when subprocesses of this process exit, so that only the failures which follow wait for a signal. */
export class SubprocessExits {
  #latestAt = -Infinity;

  constructor() {
    process.on("SIGCHLD", () => {
      this.#latestAt = performance.now();
    });
  }

  async hasRecentExit(): Promise<boolean> {
    // After execSync, the signal is still pending. The event loop polls for it between two immediates.
    await setImmediate();
    await setImmediate();
    return process.platform === "win32" || performance.now() - this.#latestAt < signalWaitMs;
  }
}

/** Replaces a failure with a requeue if the worker is stopping, or begins to stop soon after a process has exited. */
export async function requeueIfStopping(
  failure: Settlement,
  followsExit: boolean,
  stopping: AbortSignal,
): Promise<Settlement> {
  if (followsExit) await sleep(signalWaitMs, stopping);
  if (!stopping.aborted) return failure;
  return { ...shuttingDown, text: splitStack(failure.text).error };
}
