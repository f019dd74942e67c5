#!/usr/bin/env node
// The command waybill-worker.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { availableParallelism } from "node:os";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { errorText, invalidArgs, quote, WaybillError } from "./errors.js";
import { loadApp } from "./load.js";
import { ProcessPool } from "./pool.js";
import * as is from "./validate.js";

const usage = `Usage: waybill-worker [flags] MODULE

Run the jobs and stages of the app that MODULE exports, as app or as its default. SIGINT or SIGTERM starts a graceful
shutdown, and a second signal aborts the running handlers.

  --concurrency N      Run at most N handlers at once. Default: the number of CPUs, or 10 with --isolation none.
  --isolation MODE     process (default) runs each handler in a process of a pool, and kills it after its timeout.
                       none runs all handlers on the connection's event loop, which they must not block.
  --max-memory MIB     Replace a process whose resident memory exceeds this size after a handler.
  --max-runs N         Replace a process after N handlers.
  --only NAME,...      Run only these jobs and stages.
  --health HOST:PORT   Serve /healthz and /readyz on this address. Default: no server.
`;

type Flags = NonNullable<ReturnType<typeof parseFlags>>;

/** Returns the flags, or undefined for --help. */
function parseFlags() {
  const text = { type: "string" } as const;
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      ...{ concurrency: text, isolation: text, "max-memory": text, "max-runs": text, health: text },
      only: { ...text, multiple: true },
      help: { type: "boolean", short: "h" },
    },
  });
  if (values.help) return undefined;
  const [module] = positionals;
  if (!module || positionals.length > 1) throw invalidArgs("pass one module, as in: waybill-worker ./app.js");
  const { isolation = "process", health } = values;
  is.oneOf("process", "none")(isolation, "--isolation");
  const isIsolated = isolation === "process";
  const integer = (flag: "concurrency" | "max-memory" | "max-runs", max: number) => {
    const value = values[flag];
    if (value === undefined) return undefined;
    is.integer(1, max)(/^\d+$/.test(value) ? Number(value) : value, `--${flag}`);
    if (flag !== "concurrency" && !isIsolated) throw invalidArgs(`--${flag} needs --isolation process`);
    return Number(value);
  };
  const address = /^\[?(.*?)\]?:(\d{1,5})$/.exec(health ?? "");
  if (health !== undefined && !address) throw invalidArgs(`invalid --health ${quote(health)}: use HOST:PORT or :PORT`);
  const maxMemoryMiB = integer("max-memory", 1 << 30);
  return {
    isIsolated,
    only: values.only?.flatMap((list) => list.split(",")),
    health: address && { host: address[1] || undefined, port: Number(address[2]) },
    pool: {
      path: resolve(module),
      concurrency: integer("concurrency", isIsolated ? 1024 : 65_536) ?? (isIsolated ? availableParallelism() : 10),
      maxMemory: maxMemoryMiB && maxMemoryMiB * 2 ** 20,
      maxRuns: integer("max-runs", 2 ** 31),
    },
  };
}

async function serveHealth(address: NonNullable<Flags["health"]>, isReady: () => boolean): Promise<void> {
  const server = createServer((request, response) => {
    const path = request.url?.split("?")[0];
    const status = path === "/healthz" ? 200 : path !== "/readyz" ? 404 : isReady() ? 200 : 503;
    response.writeHead(status).end(`${response.statusMessage}\n`);
  });
  await once(server.listen(address), "listening");
  console.error(`waybill-worker: serving health checks on port ${(server.address() as AddressInfo).port}`);
}

async function work({ isIsolated, only, health, pool: options }: Flags): Promise<void> {
  const [stopping, aborting] = [new AbortController(), new AbortController()];
  const stopped = once(stopping.signal, "abort").then(() => undefined);
  let isReady = () => false;
  if (health) await serveHealth(health, () => isReady() && !stopping.signal.aborted);
  const app = await loadApp(options.path);
  for (const signal of ["SIGINT", "SIGTERM"]) {
    process.on(signal, () => (stopping.signal.aborted ? aborting : stopping).abort());
  }
  const pool = isIsolated ? new ProcessPool(options, app.log) : undefined;
  try {
    await Promise.race([pool?.ready(), stopped]);
    const { client, connection } = await app.open(pool ?? app.localExecutor(options.concurrency), stopping.signal);
    try {
      await app.serve(client, options.concurrency, only);
      isReady = () => connection.isOnline;
      console.error(`waybill-worker: ready to run ${options.concurrency} handlers at once`);
      const failure = await Promise.race([stopped, client.closed(), ...(pool ? [pool.failed()] : [])]);
      if (failure) throw failure;
    } finally {
      stopping.abort();
      console.error("waybill-worker: shutting down; send a second signal to abort the running handlers");
      await client.close({ signal: aborting.signal });
    }
  } catch (error) {
    if (error !== stopping.signal.reason) throw error;
  } finally {
    await Promise.all([pool?.close(), app.prepareExit()]);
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
// The app may hold connections and timers of its own.
await Promise.all([process.stdout, process.stderr].map((stream) => new Promise((done) => stream.write("", done))));
process.exit();
