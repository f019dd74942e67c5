#!/usr/bin/env node

// The command waybill-worker.

import { once } from "node:events";
import { writeSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { availableParallelism } from "node:os";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import type { App } from "./application/app.js";
import type { Link } from "./client/client.js";
import { errorText, invalidArgs, quote, WaybillError } from "./wire/errors.js";
import { logLine } from "./wire/logger.js";
import { duration, type Parser, parse, integer as parseInteger, size } from "./wire/text.js";
import * as is from "./wire/validate.js";
import { loadApp } from "./worker/load.js";
import { LocalExecutor } from "./worker/local-executor.js";
import { type Handlers, handlersOf } from "./worker/placement.js";
import { ProcessPool } from "./worker/pool.js";
import { exitWhenIdle, onStopSignals, SubprocessExits } from "./worker/shutdown.js";
import { exportSpans } from "./worker/telemetry.js";
import { startWatchdog } from "./worker/watchdog.js";

const usage = `Usage: waybill-worker [flags] MODULE

Run the jobs and stages of the app that MODULE exports, as app or as its default. SIGINT or SIGTERM starts a graceful
shutdown. A SIGINT at least a second later aborts the running handlers.

  --concurrency N           Run at most N handlers at once. Default: one per CPU, or 10 with --in-process.
  --in-process              Run handlers on the event loop of this process. They must not block, and cannot be killed.
  --kill-after SECONDS      Kill a handler and its subprocesses this long after its timeout or cancellation. Default 2,
                            at most 4.
  --max-runs N              Replace a handler process after this many runs.
  --max-memory MIB          Replace a handler process whose memory exceeds this size.
  --drain-timeout SECONDS   Wait this long for handlers at shutdown. Default 25.
  --only NAME,...           Run only these jobs and stages.
  --health HOST:PORT        Serve /healthz and /readyz; port 0 picks a free port.

SECONDS and MIB can also have a unit, as in 1m30s and 2GiB.
`;

type Flags = NonNullable<ReturnType<typeof parseFlags>>;

function withDefaultUnit(parser: Parser<number>, unit: string): Parser<number> {
  return (text) => parser(/^\+?[\d,_.]+$/.test(text) ? text + unit : text);
}

/** Returns the flags, or undefined for --help. */
function parseFlags() {
  const text = { type: "string" } as const;
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      ...{ concurrency: text, "max-memory": text, "max-runs": text, "kill-after": text },
      ...{ "drain-timeout": text, health: text },
      "in-process": { type: "boolean" },
      only: { ...text, multiple: true },
      help: { type: "boolean", short: "h" },
    },
  });
  if (values.help) return undefined;
  const [module] = positionals;
  if (!module || positionals.length > 1) throw invalidArgs("pass one module, as in: waybill-worker ./app.js");
  const { "in-process": isInProcess = false, health } = values;
  if (isInProcess && (values["kill-after"] ?? values["max-runs"] ?? values["max-memory"]) !== undefined) {
    throw invalidArgs("--kill-after, --max-runs and --max-memory need handler processes: omit --in-process");
  }
  const integer = (flag: "concurrency" | "max-runs", max: number) => {
    const value = values[flag];
    if (value === undefined) return undefined;
    const number = parse(parseInteger, value, `--${flag}`);
    is.integer(1, max)(number, `--${flag}`);
    return number;
  };
  const milliseconds = (flag: "kill-after" | "drain-timeout", maxSeconds: number) => {
    const value = values[flag];
    if (value === undefined) return undefined;
    const ms = Math.round(parse(withDefaultUnit(duration, "s"), value, `--${flag}`));
    if (ms <= 1000 * maxSeconds) return ms;
    throw invalidArgs(`invalid --${flag} ${quote(value)}: use seconds from 0 to ${maxSeconds}`);
  };
  const memory = values["max-memory"];
  const maxMemory = memory === undefined ? undefined : parse(withDefaultUnit(size, "MiB"), memory, "--max-memory");
  if (maxMemory !== undefined && maxMemory < 2 ** 20)
    throw invalidArgs(`invalid --max-memory ${quote(memory)}: use at least 1MiB`);
  const address = /^\[?(.*?)\]?:(\d{1,5})$/.exec(health ?? "");
  if (health !== undefined && !address) throw invalidArgs(`invalid --health ${quote(health)}: use HOST:PORT or :PORT`);
  return {
    isInProcess,
    drainTimeoutMs: milliseconds("drain-timeout", Math.floor(is.maxTimerMs / 1000)),
    only: values.only?.flatMap((list) => list.split(",").map((name) => name.trim())),
    health: address && { host: address[1] || undefined, port: Number(address[2]) },
    pool: {
      path: resolve(module),
      concurrency: integer("concurrency", isInProcess ? 65_536 : 1024) ?? (isInProcess ? 10 : availableParallelism()),
      killAfterMs: milliseconds("kill-after", 4) ?? 2000, // a client waits 5 s for an aborted handler
      maxMemory,
      maxRuns: integer("max-runs", 2 ** 31),
    },
  };
}

/** faultOf returns why the worker is not ready or else not alive, or an empty string. */
async function serveHealth(address: NonNullable<Flags["health"]>, faultOf: (ready: boolean) => string): Promise<void> {
  const server = createServer((request, response) => {
    const path = request.url?.split("?")[0];
    if (path !== "/healthz" && path !== "/readyz") return void response.writeHead(404).end();
    const fault = faultOf(path === "/readyz");
    response.writeHead(fault ? 503 : 200, { "Content-Type": "text/plain" }).end(`${fault || "ok"}\n`);
  });
  await once(server.listen(address).unref(), "listening");
  console.error(`waybill-worker: serving health checks on port ${(server.address() as AddressInfo).port}`);
}

function newLocalExecutor(app: App, handlers: Handlers, concurrency: number, stopping: AbortSignal): LocalExecutor {
  // The handler may never return, and its stack would then not reach the mesh.
  const onBlocked = (fields: object) => writeSync(2, `${logLine("handler timed out", fields)}\n`);
  const watchdog = { deadlines: startWatchdog(concurrency), onBlocked };
  return new LocalExecutor(app, handlers, concurrency, { watchdog, exits: new SubprocessExits(), stopping });
}

async function work({ isInProcess, drainTimeoutMs, only, health, pool: options }: Flags): Promise<void> {
  const [stopping, aborting] = [new AbortController(), new AbortController()];
  const stopped = once(stopping.signal, "abort").then(() => undefined);
  let pool: ProcessPool | undefined;
  let serving: Link | undefined;
  const faultOf = (ready: boolean) => {
    if (pool?.isBroken) return "no handler process can load the application and run its set-up hooks";
    if (serving?.client.isHung) return "handlers that have timed out occupy all slots of a job or stage";
    if (!ready) return "";
    if (stopping.signal.aborted) return "shutting down";
    return !serving ? "starting" : serving.connection.isOnline ? "" : "not connected to the mesh";
  };
  if (health) await serveHealth(health, faultOf);
  const app = await loadApp(options.path);
  onStopSignals(
    () => stopping.abort(),
    () => aborting.abort(),
  );
  const handlers = handlersOf(app, only);
  if (!isInProcess) {
    const owner = { log: app.log, exportSpan: exportSpans(app, options.path) };
    pool = new ProcessPool(handlers, { ...options, minLoadTimeoutMs: 30_000 }, owner, stopping.signal);
  }
  const executor = pool ?? newLocalExecutor(app, handlers, options.concurrency, stopping.signal);
  try {
    await Promise.race([executor.ready(), stopped]);
    if (isInProcess) exportSpans(app, options.path); // after the set-up hooks, which may register a provider
    const link = await app.open(executor, stopping.signal, drainTimeoutMs);
    const { client } = link;
    try {
      await app.subscribe(client, options.concurrency, only);
      serving = link;
      console.error(`waybill-worker: worker is ready: concurrency=${options.concurrency}`);
      const failure = await Promise.race([stopped, client.closed()]);
      if (failure) throw failure;
    } finally {
      stopping.abort();
      console.error("waybill-worker: shutting down; press Ctrl-C to abort the running handlers");
      await client.close({ signal: aborting.signal });
    }
  } catch (error) {
    if (error !== stopping.signal.reason) throw error;
  } finally {
    await Promise.all([executor.close(), app.prepareExit()]);
  }
}

let flags: Flags | undefined;
try {
  flags = parseFlags();
  if (flags) await work(flags);
  else process.stdout.write(usage);
} catch (error) {
  // The stack locates a fault in the app's module.
  console.error("waybill-worker:", error instanceof WaybillError || !flags ? errorText(error) : error);
  process.exitCode = flags ? 1 : 2;
}
await Promise.all([process.stdout, process.stderr].map((stream) => new Promise((done) => stream.write("", done))));
exitWhenIdle();
