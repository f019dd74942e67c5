// Runs waybill-worker for the tests that need a mesh.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { App } from "../src/index.js";
import { startMesh } from "../src/testing.js";

export const command = fileURLToPath(new URL("../src/worker-command.js", import.meta.url));

/** Starts a mesh, and returns a function that starts a worker and waits until it has printed awaited. */
export async function workerStarter(t: TestContext, app: App, module: string, nodeFlags: string[] = []) {
  const mesh = await startMesh({ app, work: false });
  t.after(mesh.stop);
  return async (flags: string, env = {}, awaited = /worker is ready/) => {
    const options = { detached: true, env: { ...process.env, ...env, WAYBILL_NATS: mesh.url } };
    const child = spawn(process.execPath, [...nodeFlags, command, module, ...flags.split(" ")], options);
    const exited = once(child, "close");
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (chunk) => {
        output += chunk;
        child.emit("output");
      });
    }
    // A terminal and a service manager signal the whole process group.
    const signal = (name: string) => process.kill(-(child.pid as number), name);
    t.after(() => child.exitCode === null && child.signalCode === null && signal("SIGKILL"));
    const printed = async (pattern: RegExp) => {
      const ended = exited.then(() => assert.match(output, pattern));
      ended.catch(() => {});
      while (!pattern.test(output)) await Promise.race([once(child, "output"), ended]);
      return pattern.exec(output)?.[1] as string;
    };
    await printed(awaited);
    const check = async (path: string) =>
      (await fetch(`http://127.0.0.1:${await printed(/port (\d+)/)}${path}`)).status;
    return { pid: String(child.pid), check, signal, printed, exited, output: () => output };
  };
}

export async function until(condition: () => boolean | Promise<boolean>): Promise<void> {
  for (const deadline = Date.now() + 120_000; !(await condition()); await setTimeout(50)) {
    assert.ok(Date.now() < deadline, "timed out");
  }
}

export function temporaryPath(t: TestContext, name = "file"): string {
  const directory = mkdtempSync(join(tmpdir(), "waybill-"));
  t.after(() => rmSync(directory, { recursive: true }));
  return join(directory, name);
}
