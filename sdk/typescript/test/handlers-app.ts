// The app of handlers.mesh.ts.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { context, trace } from "@opentelemetry/api";
import { createApp, logFields } from "../src/index.js";

if (process.env.OWN_PROVIDER) {
  const { AsyncLocalStorageContextManager } = await import("@opentelemetry/context-async-hooks");
  const { BatchSpanProcessor, TracerProvider } = await import("@opentelemetry/sdk-trace");
  const { OTLPTraceExporter } = await import("@opentelemetry/exporter-trace-otlp-http");
  const exporter = new OTLPTraceExporter({ url: `${process.env.OTEL_EXPORTER_OTLP_ENDPOINT}/own` });
  const processor = new BatchSpanProcessor({ exporter, scheduledDelayMillis: 600_000 }); // exports only when flushed
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [processor] }));
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
}

export const app = createApp("real");

const options = { resultTtlMs: 600_000, maxRetries: 1 };
const tracer = trace.getTracer("test");

async function loadModel() {
  writeSync(1, `loading in ${process.pid}\n`);
  if (existsSync(process.env.BROKEN_IF ?? "")) throw new Error("no weights");
  while (existsSync(process.env.SLOW_IF ?? "")) await setTimeout(20);
  return { pid: process.pid, users: 0 };
}

const withModel = { ...options, setup: loadModel, concurrency: 1, timeoutMs: 2000 };

export const embed = app.stage("embed", withModel, async (_: object, { setup: model }) => {
  const users = ++model.users;
  await setTimeout(30);
  model.users--;
  return { pid: model.pid, users };
});

export const rank = app.job("rank", withModel, (_: object, { setup }) => setup.pid);

export const plain = app.stage("plain", options, async (_: object, { log }) => {
  await setTimeout(1);
  tracer.startSpan("inner work", { attributes: { rows: 3 } }).end();
  log.info("from the handler", { rows: 3 });
  return logFields();
});

const hangs = {
  async awaitForever() {
    await new Promise(() => {});
  },
  async awaitAbortable(_ms: number, signal: AbortSignal) {
    await setTimeout(600_000, undefined, { signal });
  },
  spin(ms: number) {
    for (const end = Date.now() + ms; Date.now() < end;);
  },
  execute(ms: number) {
    try {
      execFileSync("sleep", [`${ms / 1000}`]);
    } catch {
      writeSync(1, "continued after its subprocess was killed\n");
    }
  },
};

export const stuck = app.stage(
  "stuck",
  { ...options, timeoutMs: 300, maxRetries: 2, backoffMs: 1 },
  async function stuckHandler({ how, ms }: { how: keyof typeof hangs; ms: number }, { signal }) {
    await hangs[how](ms, signal);
  },
);

export const convert = app.stage("convert", options, async ({ blocks }: { blocks: boolean }) => {
  const args = ["-c", "echo subprocess $$; exec sleep 600"];
  try {
    if (blocks) execFileSync("sh", args, { stdio: "inherit" });
    else await once(spawn("sh", args, { stdio: "inherit" }), "exit");
    throw new Error("the converter has failed");
  } finally {
    writeSync(1, "converter ended\n");
  }
});
