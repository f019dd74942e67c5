// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import { after, type TestContext, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { deserialize, serialize } from "node:v8";
import { z } from "zod";
import { Consumer } from "../src/client/consumer.js";
import { type App, type AppOptions, createApp, type JobContext } from "../src/index.js";
import { startMesh } from "../src/testing.js";
import { LocalExecutor } from "../src/worker/local-executor.js";
import { handlersOf } from "../src/worker/placement.js";
import { until } from "./worker-process.js";

const mesh = await startMesh();
after(mesh.stop);

const logger = { debug() {}, info() {}, warn() {}, error() {} };
const kept = { resultTtlMs: 60_000 };
const limit = { timeoutMs: 60_000 };
const maxRetriesOf = (_: object, { delivery }: JobContext) => delivery.maxRetries;

function newApp(t: TestContext, name: string, options: AppOptions = {}): App {
  const app = createApp(name, { url: mesh.url, logger, ...options });
  t.after(() => app.close());
  return app;
}

async function startWorker(t: TestContext, app: App, concurrency = 10) {
  const { client } = await app.open(new LocalExecutor(app, handlersOf(app), concurrency));
  t.after(() => client.close());
  await app.subscribe(client, concurrency);
  return client;
}

test("an old worker hands a new parameter back without an attempt, and warns once", async (t) => {
  const warned = Promise.withResolvers<void>();
  const warn = t.mock.fn((_message: string, _fields?: Record<string, unknown>) => warned.resolve());
  const [old, current] = [newApp(t, "rolling", { logger: { ...logger, warn } }), newApp(t, "rolling")];
  const options = { ...kept, maxRetries: 1 };
  old.use(() => assert.fail("the middleware has run")).job("greet", { ...options, schema: z.object({}) }, () => {});
  const schema = z.object({ locale: z.string().default("en") });
  const greet = current.job("greet", { ...options, schema }, ({ locale }, { delivery }) => [locale, delivery.attempt]);
  await startWorker(t, old);
  const handles = await Promise.all(Array.from({ length: 100 }, () => greet.enqueue({ locale: "de" })));
  await warned.promise;
  await startWorker(t, current);
  for (const handle of handles) assert.deepEqual(await handle.result(limit), ["de", 1]);
  const errors = warn.mock.calls.map((call) => call.arguments[1]?.error);
  assert.deepEqual(errors, ["invalid input for greet: locale is unknown to the schema"]);
});

test("a message that no worker decodes is dead-lettered after the grace period", async (t) => {
  const app = newApp(t, "grace");
  app.stage("parse", { ...kept, incompatibleGraceMs: 1, schema: z.object({ n: z.number() }) }, () => {});
  await startWorker(t, app);
  const handle = await newApp(t, "grace").externalStage("parse").enqueue("grace", {});
  await assert.rejects(handle.result(limit), /\(incompatible\).*n is missing/);
});

test("a caller that waits for a job or run is warned of a type mistake", async (t) => {
  const app = newApp(t, "mistake");
  app.job("count", { ...kept, schema: z.object({ n: z.number() }) }, () => {});
  app.stage("item", {}, () => "done");
  app.stage("sum", { results: z.number() }, (_, { results }) => results.toArray());
  await startWorker(t, app);
  const warnings: unknown[] = [];
  const warn = (_: string, fields: Record<string, unknown>) => warnings.push(fields.reason);
  const caller = newApp(t, "mistake", { logger: { ...logger, warn } });
  const handles = [
    await caller.externalJob("count").enqueue({ n: "1" }),
    await caller.externalStage("item").start({}, { final: caller.externalStage("sum", { results: true }) }),
  ];
  const waits = handles.map((handle) => assert.rejects(handle.result(limit), { code: "CONFLICT" }));
  await until(() => [/n violates the schema/, /cannot decode a result/].every((cause) => cause.test(warnings.join())));
  await Promise.all([...handles.map((handle) => handle.cancel()), ...waits]);
});

test("a handler that waits for another job is advised to use a join", async (t) => {
  const warnings: string[] = [];
  const app = newApp(t, "nested", { logger: { ...logger, warn: (message) => warnings.push(message) } });
  const child = app.job("child", kept, () => {});
  const parent = app.job("parent", kept, async (_, { signal }) => (await child.enqueue({})).result({ signal }));
  await startWorker(t, app, 1);
  const handle = await parent.enqueue({});
  await until(() => /deadlock.*join/.test(warnings.join()));
  await handle.cancel();
});

test("one job's options do not govern another", async (t) => {
  const app = newApp(t, "separate");
  const newsletter = app.job(
    "newsletter",
    { ...kept, timeoutMs: 1000, maxRetries: 1, rateLimit: "1/1h" },
    maxRetriesOf,
  );
  const reset = app.job("reset", kept, maxRetriesOf);
  await startWorker(t, app);
  const jobs = [newsletter, reset, reset, reset, reset, reset];
  const results = await Promise.all(jobs.map(async (job) => (await job.enqueue({})).result(limit)));
  assert.deepEqual(results, [1, 3, 3, 3, 3, 3]);
});

test("a worker's concurrency covers 500 jobs together", async (t) => {
  const app = newApp(t, "many");
  const running = { now: 0, most: 0 };
  const handler = async () => {
    running.most = Math.max(running.most, ++running.now);
    await setImmediate();
    running.now--;
  };
  const jobs = Array.from({ length: 500 }, (_, i) => app.job(`j${i}`, kept, handler));
  await startWorker(t, app, 2);
  await Promise.all(jobs.map(async (job) => (await job.enqueue({})).result(limit)));
  assert.ok(running.most <= 2, `got ${running.most} handlers at once, want at most 2`);
});

test("an enqueue replaces a connection that a proxy has dropped silently, and is stored once", async (t) => {
  const sockets: Socket[] = [];
  const proxy = createServer((client) => {
    const server = createConnection(Number(new URL(mesh.url).port), "127.0.0.1");
    sockets.push(client.on("error", String), server.on("error", String));
    client.pipe(server).pipe(client);
  }).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  const app = newApp(t, "thawed", { url: `127.0.0.1:${(proxy.address() as AddressInfo).port}` });
  t.after(() => {
    proxy.close();
    for (const socket of sockets) socket.destroy();
  });
  const stage = app.externalStage("item");
  await stage.enqueue("thawed", {});
  for (const socket of sockets) socket.unpipe();
  await stage.enqueue("thawed", {});
  assert.equal((await app.execution("thawed").status()).published, 2);
});

test("a worker starts a backlog by priority", async (t) => {
  const app = newApp(t, "priority");
  const options = { queue: app.queue("all", { ...kept, maxPriority: 9, queueConcurrency: 1 }) };
  const started: number[] = [];
  const handles = await Promise.all(
    [0, 1, 2, 3].map((priority) =>
      app.job(`f${priority}`, options, () => started.push(priority)).enqueue({}, { priority }),
    ),
  );
  await startWorker(t, app);
  await Promise.all(handles.map((handle) => handle.result(limit)));
  assert.deepEqual(started, [3, 2, 1, 0]);
});

test("a saturated worker starts the jobs of different functions by priority", async (t) => {
  const app = newApp(t, "saturated");
  const started: string[] = [];
  const end = Promise.withResolvers<void>();
  const handler = (_: object, { name }: JobContext) => {
    started.push(name);
    return end.promise;
  };
  const queue = app.queue("all", { ...kept, maxPriority: 9 });
  const declare = (name: string) => app.job(name, { queue }, handler);
  const [first, low, high] = [declare("first"), declare("low"), declare("high")];
  await startWorker(t, app, 1);
  const handles = [await first.enqueue({})];
  await until(() => started.length === 1);
  for (const job of [low, low, high, high]) handles.push(await job.enqueue({}, { priority: job === high ? 9 : 1 }));
  end.resolve();
  await Promise.all(handles.map((handle) => handle.result(limit)));
  assert.deepEqual(started, ["first", "high", "high", "low", "low"]);
});

test("a job goes straight to the idle worker while the others run another function", async (t) => {
  const app = newApp(t, "busy");
  const end = Promise.withResolvers<void>();
  t.after(() => end.resolve());
  const wait = t.mock.fn(() => end.promise);
  const [slow, quick] = [app.job("slow", kept, wait), app.job("quick", kept, () => {})];
  for (let i = 0; i < 4; i++) await startWorker(t, app, 1);
  for (let i = 0; i < 3; i++) await slow.enqueue({});
  await until(() => wait.mock.callCount() === 3);
  const deliveries = t.mock.method(Consumer.prototype, "receive");
  for (let i = 0; i < 8; i++) await (await quick.enqueue({})).result(limit);
  assert.equal(deliveries.mock.callCount(), 8);
});

test("all runs share the rate limit of a stage", async (t) => {
  const app = newApp(t, "rate");
  const stage = app.stage("call", { rateLimit: "4/1s" }, () => {});
  await startWorker(t, app);
  const startedAt = performance.now();
  await Promise.all(Array.from({ length: 5 }, async () => (await stage.start({})).result(limit)));
  const elapsedMs = performance.now() - startedAt;
  assert.ok(elapsedMs >= 1000, `five runs took ${elapsedMs} ms, want at least 1000`);
});

test("a run's status shows the stage for which another waits", async (t) => {
  const app = newApp(t, "pressure");
  const store = app.externalStage("store");
  const split = app.stage("split", {}, (_, { emit }) => {
    for (let i = 0; i < 1000; i++) emit(store, {});
  });
  await startWorker(t, app, 1);
  const run = await app.start(Array.from({ length: 100 }, () => split.bind({})));
  await until(async () => (await run.status()).routes["pressure.split"]?.waitsFor.join() === "pressure.store");
  await run.cancel();
});

test("a producer changes no option, and a worker removes one", async (t) => {
  const version = (maxRetries?: number) => {
    const app = newApp(t, "options");
    const job = app.job("job", { ...kept, maxRetries }, maxRetriesOf);
    return { app, job, stage: app.stage("stage", { ...kept, maxRetries }, maxRetriesOf) };
  };
  const { job, stage } = version(1);
  for (const [declared, want] of [
    [7, 7],
    [undefined, 3],
  ]) {
    const worker = await startWorker(t, version(declared).app);
    for (const handle of [await job.enqueue({}), await stage.enqueue(`options-${want}`, {})]) {
      assert.equal(await handle.result(limit), want);
    }
    await worker.close();
  }
});

test("applications do not take each other's messages", async (t) => {
  const [own, other] = [newApp(t, "own"), newApp(t, "other")];
  const extract = own.stage("extract", kept, () => "own");
  other.stage("extract", kept, () => "other");
  await Promise.all([startWorker(t, own), startWorker(t, other)]);
  const handles = await Promise.all(Array.from({ length: 40 }, () => extract.enqueue("shared", {})));
  for (const handle of handles) assert.equal(await handle.result(limit), "own");
});

test("a batch, an end job and an unawaited job create their queues", async (t) => {
  const app = newApp(t, "early");
  const ran = Object.entries({
    batch: Promise.withResolvers<void>(),
    end: Promise.withResolvers<void>(),
    unawaited: Promise.withResolvers<void>(),
  });
  const [batch, end, unawaited] = ran.map(([name, run]) => app.job(name, {}, () => run.resolve()));
  const client = await app.client();
  await client.publishMany([batch!.message({})]);
  await client.work("early", "early.item", () => {});
  await app.externalStage("item").enqueue("early", {});
  await app.closeExecution("early", { onEnd: end! });
  assert.equal((await client.waitExecution("early", limit)).state, "succeeded");
  await Promise.all([unawaited!.enqueue({}), app.close()]);
  await startWorker(t, app);
  await Promise.all(ran.map(([, run]) => run.promise));
});

test("a result is restored by its schema, or fails with its field without a second run", async (t) => {
  const app = newApp(t, "results");
  const schema = z.object({ at: z.coerce.date(), data: z.base64().transform((text) => Buffer.from(text, "base64")) });
  const echo = app.job("echo", { ...kept, schema, resultSchema: schema }, (input) => input);
  const handler = t.mock.fn(() => ({ seen: new Set() }));
  const lossy = app.job("lossy", kept, handler);
  await startWorker(t, app);
  const input = { at: new Date(), data: Buffer.from("test") };
  const handle = await echo.enqueue(input);
  const result: typeof input = await handle.result(limit);
  assert.deepEqual(result, input);
  const reader = newApp(t, "results").externalJob("echo", { resultSchema: schema.omit({ at: true }) });
  assert.deepEqual(await reader.handle(handle.id).result(limit), { data: input.data });
  const mistaken = newApp(t, "results").externalJob("echo", { resultSchema: z.object({ at: z.number() }) });
  await assert.rejects(mistaken.handle(handle.id).result(limit), /INVALID_ARGS.*at violates the schema/);
  await assert.rejects((await lossy.enqueue({})).result(limit), /dead-lettered .*seen has the type Set/);
  assert.equal(handler.mock.callCount(), 1);
});

test("a worker names its handlers without a schema", async (t) => {
  const warn = t.mock.fn();
  const app = newApp(t, "unchecked", { logger: { ...logger, warn } });
  app.job("a", {}, () => {});
  app.stage("b", {}, () => {});
  app.job("checked", { schema: z.object({}) }, () => {});
  app.externalJob("external");
  await startWorker(t, app);
  const fields = warn.mock.calls.map((call) => call.arguments[1]);
  assert.deepEqual(fields, [{ handlers: ["a", "b"] }]);
});

test("a binary codec applies to jobs", async (t) => {
  const app = newApp(t, "binary", { codec: { encode: serialize, decode: deserialize } });
  const echo = app.job("echo", kept, (input: { set?: Set<bigint> }) => input);
  const grouped = app.job("grouped", { groupField: "x" }, (_: { x: number }) => {});
  await startWorker(t, app);
  const input = { set: new Set([1n]) };
  assert.deepEqual(deserialize(Buffer.from(JSON.parse(String(echo.encode(input))), "base64")), input);
  assert.deepEqual(await (await echo.enqueue(input)).result(limit), input);
  const { handle } = await (await app.client()).enqueue("binary.echo", "binary.echo", null);
  assert.deepEqual(await echo.handle(handle.id).result(limit), {});
  await assert.rejects(grouped.enqueue({ x: 1 }), /groupField needs a codec/);
});
