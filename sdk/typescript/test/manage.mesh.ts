// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { after, type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { z } from "zod";
import { type App, createApp, logFields, RejectError, RunEnd } from "../src/index.js";
import { startMesh } from "../src/testing.js";
import { until } from "./worker-process.js";

const mesh = await startMesh();
after(mesh.stop);

const logger = { debug() {}, info() {}, warn() {}, error() {} };
const limit = { timeoutMs: 60_000 };
const everySecond = "* * * * * *";

function newApp(t: TestContext, name: string): App {
  const app = createApp(name, { url: mesh.url, logger });
  t.after(() => app.close());
  return app;
}

async function serve(t: TestContext, app: App, only?: string[]) {
  const worker = await app.serve({ only });
  t.after(() => worker.stop());
  return worker;
}

async function schedules(): Promise<string[]> {
  const listed = (await (await fetch(`${mesh.httpUrl}/api/v1/schedules`)).json()) as {
    schedules: { name: string; cron: string; time_zone: string }[];
  };
  return listed.schedules.map((s) => `${s.name} ${s.cron} ${s.time_zone}`);
}

test("a worker declares all schedules, and the next version ends them", async (t) => {
  const app = newApp(t, "shop");
  const ended = Promise.withResolvers<RunEnd>();
  const schema = z.object({ url: z.string().default("/") });
  const cleanUp = app.job("cleanUp", { cron: everySecond, timeZone: "Europe/Berlin" }, () => {});
  const onEnd = app.job("ended", { schema: RunEnd }, (end) => ended.resolve(end));
  const crawl = app.stage("crawl", { schema, onceField: "url" }, ({ url }) => url.length);
  const total = app.stage("total", { results: z.number() }, async (_, { results }) => Array.fromAsync(results));
  app.stage("yearly", { cron: "@yearly", skipIfPending: true }, () => {});
  app.schedule("deep", cleanUp.message({ days: 365 }), { cron: "@monthly" });
  app.schedule("docs", crawl.bind({ url: "/docs" }), { cron: everySecond, final: total, onEnd, deadlineMs: 600_000 });
  const worker = await serve(t, app, ["ended", "crawl", "total"]);
  assert.deepEqual(await schedules(), [
    `shop.cleanUp ${everySecond} Europe/Berlin`,
    "shop.deep @monthly UTC",
    `shop.docs ${everySecond} UTC`,
    "shop.yearly @yearly UTC",
  ]);
  const { id } = await ended.promise;
  assert.match(id, /^shop-docs-/);
  assert.deepEqual(await total.execution(id).result(limit), [5]);
  await until(async () => (await cleanUp.queue.counts()).ready > 0); // no worker serves it, but its queue exists

  const newer = newApp(t, "shop");
  newer.job("other", {}, () => {});
  await serve(t, newer);
  assert.equal((await schedules()).length, 4);
  await worker.stop();
  assert.deepEqual(await schedules(), []);
});

test("an invalid schedule is refused", async (t) => {
  const app = newApp(t, "invalid");
  const schema = z.object({ days: z.number() });
  assert.throws(() => app.job("needs", { schema, cron: "@daily" }, () => {}), /invalid schedule "needs".*days/);
  assert.throws(() => app.job("zone", { timeZone: "UTC" }, () => {}), /invalid cron/);
  const job = app.job("never", { cron: "0 0 30 2 *" }, () => {});
  assert.throws(() => app.schedule("never", job.message({}), { cron: "@daily" }), /already declared/);
  assert.throws(
    () => app.schedule("late", job.message({}), { cron: "@daily", deadlineMs: 5 }),
    /no option "deadlineMs"/,
  );
  await assert.rejects(app.serve(), /invalid cron expression/);
});

test("an app controls its queues, and lists its runs and dead letters", async (t) => {
  const app = newApp(t, "manage");
  const shared = app.queue("shared");
  const index = app.job("index", { queue: shared }, (_: { document: string }) => {
    throw new RejectError("no such document");
  });
  const answer = app.stage("answer", {}, () => {});
  const ask = app.stage("ask", {}, (_, { emitOn }) => emitOn("reply", answer, {}));
  await index.queue.pause();
  await serve(t, app);
  await index.enqueue({ document: "a" });
  await index.enqueue({ document: "b" }, { delayMs: 3600_000 });
  await until(async () => (await shared.counts()).delayed === 1);
  const { ready, inFlight, paused } = await index.queue.counts();
  assert.deepEqual([ready, inFlight, paused], [1, 0, true]);
  assert.deepEqual([await shared.purge(), await shared.purge({ delayed: true })], [1, 1]);
  await Promise.all(Array.from({ length: 201 }, () => index.enqueue({ document: "c" })));
  await shared.resume();
  await until(async () => (await shared.counts()).dead === 201);
  const letters = await Array.fromAsync(
    app.deadLetters({ queue: index.queue, since: new Date(Date.now() - 3600_000) }),
  );
  assert.equal(new Set(letters.map(({ messageId }) => messageId)).size, 201);
  assert.deepEqual([letters[0]?.functionId, String(letters[0]?.payload)], ["manage.index", '{"document":"c"}']);
  assert.deepEqual(await Array.fromAsync(app.deadLetters({ error: "timeout" })), []);

  const [waiting, cancelled] = [await ask.start({}), await ask.start({})];
  await until(async () => (await answer.counts()).held === 2);
  assert.equal((await answer.queueIn(waiting.id).counts()).held, 1);
  await cancelled.cancel();
  assert.equal((await Array.fromAsync(app.runs())).length, 2);
  assert.deepEqual(await Array.fromAsync(app.runs({ state: "running" }), (run) => run.execution), [waiting.id]);
});

test("stop waits for a running handler, and leaves the app connected", async (t) => {
  const app = newApp(t, "embedded");
  const started = Promise.withResolvers<void>();
  let hasReturned = false;
  const slow = app.job("slow", { resultTtlMs: 60_000, setup: () => "model" }, async (_, { setup }) => {
    started.resolve();
    await setTimeout(200);
    hasReturned = true;
    return [setup, logFields().job];
  });
  const worker = await serve(t, app);
  const handle = await slow.enqueue({});
  await started.promise;
  await worker.stop();
  assert.ok(hasReturned);
  assert.deepEqual([await handle.result(limit), await worker.closed()], [["model", "embedded.slow"], undefined]);
  await assert.rejects(app.serve({ signal: AbortSignal.abort() }), { name: "AbortError" });
});
