// The entry point @waybill-mq/client/testing.

import "./wire/bundle.js";
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { App } from "./application/app.js";
import type { Declaration } from "./application/declaration.js";
import {
  type Enqueued,
  type Published,
  Recording,
  recordingScope,
  type Signaled,
  type Started,
} from "./application/recording.js";
import { Results } from "./application/results.js";
import type { Host } from "./application/spec.js";
import type { Client } from "./client/client.js";
import { deliveryFields, LazyAbort, ReceivedDelivery } from "./client/delivery.js";
import { handlerScope } from "./client/handler-scope.js";
import { limitOf, within } from "./wire/async.js";
import { encodeWith, jsonCodec } from "./wire/codec.js";
import { errorText, invalidArgs, WaybillError } from "./wire/errors.js";
import { type FollowUp, FollowUps, type SignalWait } from "./wire/follow-ups.js";
import { encodeLabels, type Labels, labelsHeader, labelsRule } from "./wire/labels.js";
import type { MessageOptions } from "./wire/message.js";
import { variable } from "./wire/text.js";
import * as is from "./wire/validate.js";
import { LocalExecutor } from "./worker/local-executor.js";
import { handlersOf } from "./worker/placement.js";

export type { Enqueued, Published, Signaled, Started };

const startTimeoutMs = 60_000;

export interface MeshOptions {
  /** An app that uses the mesh until it stops. */
  app?: App | undefined;
  /** Whether the app's handlers run in this process, ten at once. The default is true. */
  work?: boolean | undefined;
  /** The path of the `waybill` program. The default is `WAYBILL_PROGRAM`, or else a search of `PATH`. */
  program?: string | undefined;
}

/** A temporary mesh on free loopback ports. */
export interface TestMesh {
  /** The address for `connect` or `WAYBILL_NATS`. */
  readonly url: string;
  /** The address of the HTTP API and the console. */
  readonly httpUrl: string;
  /** Aborts the app's handlers, disconnects it, ends the mesh and deletes its data. It is idempotent. */
  readonly stop: () => Promise<void>;
}

/**
 * Starts a real mesh with empty data, as in `after((await startMesh({ app })).stop)`.
 *
 * @throws UNAVAILABLE if the program is missing, fails, or is not ready within a minute. It also rejects if a set-up
 * hook fails.
 */
export async function startMesh(options: MeshOptions = {}): Promise<TestMesh> {
  const appRule = is.rule("the result of createApp()", (v) => v instanceof App);
  is.checkOptions("startMesh", options, { app: appRule, work: is.flag, program: is.text });
  const { app, work = true, program = variable("WAYBILL_PROGRAM") ?? "waybill" } = options;
  if (app?.testUrl) throw new WaybillError("CONFLICT", "the app already uses a test mesh: stop that one first");
  const data = mkdtempSync(join(tmpdir(), "waybill-"));
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(NATS|WAYBILL)_/.test(name)));
  const args = ["up", "--json", "--data", data, "--sync", "2m", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
  const child = spawn(program, args, { env });
  const exited = new Promise((resolve) => child.on("close", resolve));
  const remove = () => {
    child.kill("SIGKILL");
    rmSync(data, { recursive: true, force: true, maxRetries: 5 });
  };
  process.on("exit", remove);
  let executor: LocalExecutor | undefined;
  let worker: Client | undefined;
  let stopped: Promise<void> | undefined;
  const end = async () => {
    try {
      await worker?.close({ signal: AbortSignal.abort() });
    } finally {
      executor?.close();
      await app?.close();
      if (app) app.testUrl = undefined;
      child.kill("SIGKILL");
      await exited;
      process.off("exit", remove);
      remove();
    }
  };
  const stop = () => (stopped ??= end());
  try {
    const { nats, http } = await addressesOf(child, program);
    await app?.close();
    if (app) app.testUrl = nats;
    if (app && work) {
      executor = new LocalExecutor(app, handlersOf(app), 10);
      await executor.ready();
      worker = (await app.open(executor)).client;
      await app.subscribe(worker, 10);
    }
    return { url: nats, httpUrl: http, stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

function addressesOf(child: ChildProcess, program: string): Promise<{ nats: string; http: string }> {
  let [output, log] = ["", ""];
  const failure = (cause: string) => new WaybillError("UNAVAILABLE", `failed to start ${program} up: ${cause}`);
  const addresses = new Promise<string>((resolve, reject) => {
    child.stdout?.on("data", (chunk) => {
      output += chunk;
      if (output.trimEnd().endsWith("}")) resolve(output);
    });
    child.stderr?.on("data", (chunk) => (log = (log + chunk).slice(-4096)));
    child.on("error", (error) => reject(failure(`${errorText(error)} (put it in PATH, or set WAYBILL_PROGRAM)`)));
    child.on("close", () => reject(failure(log)));
  });
  return within(addresses, limitOf(startTimeoutMs), () => failure(`timed out: ${log}`)).then(JSON.parse);
}

/**
 * Returns results for a unit test. Pass the values by the names of their stages, as in `{ count: [3, 2] }`. The value of
 * a signal belongs to the stage that waits for it, and the option `signal` is its name.
 */
export function resultsOf<T>(
  values: Readonly<Record<string, readonly T[]>>,
  { skipped = 0, signal }: { skipped?: number; signal?: string } = {},
): Results<T> {
  is.record(values, "values");
  const page = Object.entries(values).flatMap(([stage, all]) => all.map((value) => ({ stage, read: () => value })));
  const read = async function* () {
    yield page;
  };
  return new Results(page.length, skipped, read, signal);
}

export interface RunHandlerOptions {
  /** The value of {@link resultsOf}. A stage with the option `results` requires it. */
  results?: Results | undefined;
  /** The number of the attempt. The default is 1. */
  attempt?: number | undefined;
  /** The execution of a stage. The default is `test`. */
  execution?: string | undefined;
  headers?: Readonly<Record<string, string>> | undefined;
  labels?: Labels | undefined;
  /** Aborts the handler's signal, as a cancellation would. */
  signal?: AbortSignal | undefined;
}

/** A message that a handler has emitted. */
export interface Emitted {
  /** It starts with the app's name. */
  readonly route: string;
  /** It is undefined for an undeclared route. */
  readonly input: unknown;
  readonly options: MessageOptions;
  /** Set for a call of `after`: the messages that its callback has emitted. */
  readonly members?: readonly Emitted[];
  /** Set for a call of `emitOn`: the signal for which the message waits. */
  readonly signal?: SignalWait;
}

/** The effects of a handler that has succeeded. */
export interface HandlerRun<R> {
  readonly result: R;
  /** The follow-ups in order. */
  readonly emitted: readonly Emitted[];
  /** The messages for jobs and stages, from `enqueue` and from the client of `App.client`. */
  readonly enqueued: readonly Enqueued[];
  /** The runs of `start`. */
  readonly started: readonly Started[];
  readonly signals: readonly Signaled[];
  /** The messages for topics, from the client of `App.client`. */
  readonly published: readonly Published[];
  /** The last value of `setState`, if the handler has set one. */
  readonly state?: unknown;
  /** Every reported value, without throttling. */
  readonly progress: readonly unknown[];
}

/**
 * Runs a job or stage once without a mesh or blob store, with its codec, schema and middleware. It rejects with the
 * handler's error, or with INVALID_ARGS for an invalid input or result. A set-up hook runs once per process, as in a
 * worker.
 *
 * What the handler enqueues, starts, signals or publishes through any app is validated and recorded instead of being
 * sent. Other requests, such as a handle's `result`, reject with UNSUPPORTED. `publishTx` and `startTx` use their
 * transaction as usual.
 */
export async function runHandler<I, R>(
  declaration: Declaration<I, R>,
  input: I,
  options: RunHandlerOptions = {},
): Promise<HandlerRun<R>> {
  const rules = { attempt: is.integer(1, 1e6), execution: is.name("execution"), headers: is.record, signal: is.signal };
  is.checkOptions("runHandler", options, { ...rules, labels: labelsRule, results: is.withMethods("entries", "of") });
  const { attempt = 1, execution = "test", headers = {}, labels, signal, results } = options;
  const { fullName, host, queue, result: codec } = declaration.spec;
  const isStage = queue.name.startsWith("*/");
  if (Boolean(results) !== Boolean(declaration.spec.results)) {
    throw invalidArgs(`pass the option results to runHandler if and only if ${declaration.name} reads results`);
  }
  const followUps = isStage ? new FollowUps(execution, "", Infinity) : undefined;
  const progress: unknown[] = [];
  const wire = {
    ...{
      subscription: "",
      token: "",
      id: randomUUID(),
      group: "",
      headers: labels ? { ...headers, [labelsHeader]: encodeLabels(labels) } : headers,
      data: Buffer.from(declaration.encode(input)),
    },
    ...{ attempt, generation: 0, maxRetries: queue.options.maxRetries ?? 3, timeoutMs: 0, priority: 0 },
    ...{ isUnsampled: false, isFifo: false, isTraced: false, keepsResult: true },
  };
  const abort = new LazyAbort();
  const cancel = () => abort.abort("cancelled", "the message was cancelled");
  const origin = isStage ? { execution, route: fullName } : {};
  const report = (json: string) => progress.push(jsonCodec.decode(Buffer.from(json)));
  const scope = { hasEnded: false, logFields: () => deliveryFields({ source: fullName, origin, wire }) };
  if (signal?.aborted) cancel();
  signal?.addEventListener("abort", cancel);
  try {
    const delivery = new ReceivedDelivery(origin, wire, abort, followUps, report);
    const recording = new Recording();
    const invoke = () => handlerScope.run(scope, () => declaration.invoke(delivery, results));
    const output = await recordingScope.run(recording, async () => {
      await declaration.setUp();
      return followUps ? followUps.run(invoke) : invoke();
    });
    const result = codec.decode(output === undefined ? new Uint8Array() : encodeWith(codec, "the result", output));
    const run = { result: result as R, emitted: emittedInto(undefined, followUps?.end() ?? [], host), progress };
    if (followUps?.state) Object.assign(run, { state: jsonCodec.decode(followUps.state) });
    // A test that compares the whole value need not list the kinds of calls that its handler does not make.
    for (const [name, value] of Object.entries(recording)) {
      Object.defineProperty(run, name, { value, enumerable: value.length > 0 });
    }
    return run as typeof run & Recording;
  } finally {
    scope.hasEnded = true;
    signal?.removeEventListener("abort", cancel);
  }
}

function emittedInto(join: FollowUp | undefined, all: readonly FollowUp[], host: Host): Emitted[] {
  return all
    .filter((followUp) => followUp.join === join)
    .map((followUp) => {
      const { route, options, block, signal, blob, data } = followUp;
      const input = host.stage(route)?.input.decode(blob?.data ?? data);
      if (signal) return { route, input, options, signal };
      return { route, input, options, ...(block && { members: emittedInto(followUp, all, host) }) };
    });
}
