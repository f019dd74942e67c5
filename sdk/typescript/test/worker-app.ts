// The app of worker.mesh.ts.

import { spawn } from "node:child_process";
import { appendFileSync, createWriteStream, existsSync, writeSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { setTimeout } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { trace } from "@opentelemetry/api";
import { z } from "zod";
import { activeContext, createApp } from "../src/index.js";

export const app = createApp("test");

const block = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const leaked: Buffer[] = [];
const report = process.env.REPORT ? createWriteStream(process.env.REPORT, { flags: "a" }) : undefined;
report?.cork();
process.once("beforeExit", () => report?.end());
const options = { resultTtlMs: 600_000, maxRetries: 1 };

// A replacement process takes longer to start than the job `hasty` may run.
if (process.send) block(Number(process.env.LOAD_MS ?? 0));
const fault = existsSync(process.env.BROKEN_IF ?? "") && process.env.FAULT;
if (fault === "throws") throw new Error("broken on purpose");
if (fault === "hangs") block(600_000);

const schema = z.object({ action: z.string(), ms: z.number().default(0) });
export const act = app.job("act", { schema, ...options }, async ({ action, ms }, context) => {
  const { signal, setProgress } = context;
  writeSync(1, `started ${action}\n`);
  setProgress(action);
  if (action === "exit" || action === "die" || action === "stick") startSubprocess();
  if (action === "die") process.kill(process.pid, "SIGKILL");
  if (action === "stick") block(600_000);
  if (action === "exit") process.exit(0);
  if (action === "report") report?.write("line\n".repeat(5));
  if (action === "leak") leaked.push(Buffer.alloc(400 << 20, 1));
  if (action === "float") void Promise.reject(new Error("floating"));
  if (action === "leave") process.once("message", () => void setTimeout(50).then(leftover));
  if (action === "block") block(ms);
  await setTimeout(action === "block" ? 0 : ms, undefined, { signal }).catch(() =>
    Promise.reject(new Error("canceled")),
  );
  return { pid: process.pid, traceId: trace.getSpanContext(activeContext())?.traceId };
});

function startSubprocess(): void {
  writeSync(1, `subprocess ${spawn("sleep", ["600"], { stdio: "ignore" }).pid}\n`);
}

function leftover(): never {
  throw new Error("left over");
}

const queue = app.queue("hasty", { timeoutMs: 2000, ...options });

export const hasty = app.job("hasty", { queue }, ({ ms }: { ms: number }) => {
  writeSync(1, `started hasty ${process.pid}\n`);
  if (ms > 0) startSubprocess();
  block(ms);
});

export const pauseWorker = app.job("pause", { queue }, async () => {
  await setTimeout(100); // lets the worker start the timeout
  process.kill(process.ppid, "SIGSTOP");
});

/** Appends its number to the file STARTS, and is otherwise fast unless it has a fault. */
export const quick = app.job("quick", { queue }, ({ n, fault }: { n: number; fault?: string }) => {
  appendFileSync(process.env.STARTS as string, `${n}\n`);
  if (fault === "die") process.kill(process.pid, "SIGKILL");
  if (fault === "stick") block(600_000);
  if (fault === "pause") block(300);
  if (fault === "leak") leaked.push(Buffer.alloc(400 << 20, 1));
});

/** Its set-up hook keeps SETUP_MIB of memory. */
export const bulky = app.job(
  "bulky",
  { queue, setup: () => Buffer.alloc(Number(process.env.SETUP_MIB ?? 0) << 20, 1) },
  () => {},
);

export const hang = app.job(fault === "renames" ? "renamed" : "hang", { queue }, () => new Promise(() => {}));

export const square = app.stage("square", options, ({ n }: { n: number }) => n * n);
export const split = app.stage("split", {}, ({ count }: { count: number }, { emit }) => {
  for (let n = 0; n < count; n++) emit(square, { n });
});

/** Returns before it emits. */
export const careless = app.stage("careless", options, ({ from }: { from: string }, { emit }) => {
  const late = () => emit(square, { n: 1 });
  if (from === "timer") globalThis.setTimeout(late, 20);
  if (from === "promise") void setTimeout(20).then(late);
  if (from === "caught promise") void readFile(process.argv[1]!).then(late).catch(String);
  if (from === "thread")
    new Worker('require("worker_threads").parentPort.postMessage(1)', { eval: true }).on("message", late);
  if (from === "nowhere") globalThis.setTimeout(() => {}, 600_000);
});
