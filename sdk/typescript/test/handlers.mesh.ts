// These tests cover set-up hooks, timeout stacks, signals, logs and traces. They need the program `waybill`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { createApp, logFields } from "../src/index.js";
import { runHandler, startMesh } from "../src/testing.js";
import { app, convert, embed, plain, rank, stuck } from "./handlers-app.js";
import { temporaryPath, until, workerStarter } from "./worker-process.js";

const module = fileURLToPath(new URL("handlers-app.js", import.meta.url));
const setUp = (t: TestContext) => workerStarter(t, app, module);
const traceId = "1".repeat(32);
const traced = { headers: { traceparent: `00-${traceId}-${"2".repeat(16)}-01` } };

async function stackOfTimeout(input: Parameters<typeof stuck.encode>[0]): Promise<string> {
  const handle = await stuck.enqueue("E", input);
  await assert.rejects(handle.result(), /dead-lettered \(timeout\)/);
  return (await handle.status()).stack ?? "";
}

/** Starts an OTLP receiver. The variables make a worker export only when it flushes. */
async function startCollector(t: TestContext) {
  const requests: { url: string | undefined; body: string }[] = [];
  const server = createServer(async (request, response) => {
    requests.push({ url: request.url, body: await text(request) });
    response.end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { requests, env: { OTEL_EXPORTER_OTLP_ENDPOINT: endpoint, OTEL_BSP_SCHEDULE_DELAY: "600000" } };
}

for (const [mode, flags] of [
  ["handler processes", "--concurrency"],
  ["--in-process", "--in-process --concurrency"],
]) {
  test(`a shared hook runs once before readiness, and a failing one ends the worker, with ${mode}`, async (t) => {
    const startWorker = await setUp(t);
    const file = temporaryPath(t);
    writeFileSync(file, "");
    const handles = await Promise.all(Array.from({ length: 12 }, (_, i) => embed.enqueue(`E${i}`, {})));
    const broken = await startWorker(
      `${flags} 1 --only embed`,
      { BROKEN_IF: file },
      /hook of embed failed.*no weights/s,
    );
    assert.deepEqual(await broken.exited, [1, null]);

    const worker = await startWorker(`${flags} 2 --health 127.0.0.1:0`, { SLOW_IF: file }, /loading/);
    assert.deepEqual([await worker.check("/healthz"), await worker.check("/readyz")], [200, 503]);
    rmSync(file);
    const pid = await (await rank.enqueue({})).result();
    for (const handle of handles) assert.deepEqual(await handle.result(), { pid, users: 1 });
    assert.deepEqual(worker.output().match(/loading.*/g), [`loading in ${pid}`]);
  });

  test(`timeouts record stacks, logs have the ids, and spans are exported, with ${mode}`, async (t) => {
    const { requests, env } = await startCollector(t);
    const worker = await (await setUp(t))(`${flags} 1 --only stuck,plain`, { ...env, OTEL_SERVICE_NAME: "my-service" });
    const handle = await plain.enqueue("E", {}, traced);
    const { messageId } = await handle.status();
    const fields = { execution: "E", stage: "real.plain", message_id: messageId, attempt: 1, trace_id: traceId };
    assert.deepEqual(await handle.result(), fields);
    assert.deepEqual(JSON.parse(await worker.printed(/from the handler (.*)\n/)), { ...fields, rows: 3 });

    assert.match(await stackOfTimeout({ how: "awaitAbortable", ms: 0 }), /waiting.*awaitAbortable.*stuckHandler/s);
    await worker.printed(/handler timed out.*"execution":"E","stage":"real.stuck","message_id".*"trace_id"/);
    assert.match(await stackOfTimeout({ how: "spin", ms: 1500 }), /handler was blocking.*spin.*stuckHandler/s);
    worker.signal("SIGTERM");
    assert.deepEqual(await worker.exited, [0, null]);
    const exported = requests.map(({ body }) => body).join();
    for (const want of [/my-service/, /inner work/, /process real\.plain/]) assert.match(exported, want);
  });

  for (const blocks of [true, false]) {
    test(`a handler is requeued if a signal ends its subprocess first (blocking: ${blocks}), with ${mode}`, async (t) => {
      const worker = await (await setUp(t))(`${flags} 1 --only convert`);
      const failing = await convert.enqueue("E", { blocks });
      process.kill(Number(await worker.printed(/subprocess (\d+)/)), "SIGTERM");
      await assert.rejects(failing.result(), /dead-lettered/); // no shutdown has followed

      const handle = await convert.enqueue("F", { blocks });
      process.kill(Number(await worker.printed(/converter ended.*subprocess (\d+)/s)), "SIGTERM");
      await worker.printed(/(converter ended.*){2}/s);
      worker.signal("SIGTERM");
      assert.deepEqual(await worker.exited, [0, null]);
      const { state, attempt } = await handle.status();
      assert.deepEqual({ state, attempt }, { state: "ready", attempt: 1 });
    });
  }

  test(`node --watch restarts the worker when an imported file changes, with ${mode}`, async (t) => {
    const [main, imported] = [temporaryPath(t, "main.mjs"), temporaryPath(t, "version.mjs")];
    writeFileSync(imported, "export default 1;");
    writeFileSync(
      main,
      `import version from "${pathToFileURL(imported)}";
       import { app } from "${pathToFileURL(module)}";
       export default app.use(() => version);`,
    );
    const worker = await (await workerStarter(t, app, main, ["--watch"]))(`${flags} 1 --only plain`);
    assert.equal(await (await plain.enqueue("E", {})).result(), 1);
    writeFileSync(imported, "export default 2;");
    await worker.printed(/shutting down.*worker is ready/s);
    assert.equal(await (await plain.enqueue("E", {})).result(), 2);
  });
}

test("while a hook fails in a replacement process, its messages wait and other handlers run", async (t) => {
  const BROKEN_IF = temporaryPath(t);
  const worker = await (await setUp(t))("--concurrency 1 --health 127.0.0.1:0", { BROKEN_IF });
  writeFileSync(BROKEN_IF, "");
  process.kill(Number(await worker.printed(/loading in (\d+)/)), "SIGKILL");
  const waiting = await embed.enqueue("E", {});
  await until(async () => (await worker.check("/healthz")) === 503);
  await worker.printed(/hook of embed failed: no weights/);
  await (await plain.enqueue("E", {})).result();
  rmSync(BROKEN_IF);
  await waiting.result();
  assert.equal(await worker.check("/healthz"), 200);
});

for (const [OWN_PROVIDER, path, how] of [
  ["", "/v1/traces", "execute"],
  ["yes", "/own", "awaitForever"],
] as const) {
  test(`killing a handler in ${how} keeps its stack, and earlier spans reach ${path}`, async (t) => {
    const { requests, env } = await startCollector(t);
    const variables = { ...env, OWN_PROVIDER, OTEL_EXPORTER_OTLP_PROTOCOL: "http/json" };
    const worker = await (await setUp(t))("--concurrency 1 --kill-after 0.5 --only stuck,plain", variables);
    await (await plain.enqueue("E", {}, traced)).result();
    assert.match(await stackOfTimeout({ how, ms: 600_000 }), new RegExp(`${how}.*stuckHandler`, "s"));
    await worker.printed(/killing a handler.*"stage":"real.stuck"/);
    worker.signal("SIGTERM");
    await worker.exited;
    assert.doesNotMatch(worker.output(), /continued/);
    assert.deepEqual(new Set(requests.map(({ url }) => url)), new Set([path]));
    const spans = requests
      .flatMap(({ body }) => JSON.parse(body).resourceSpans)
      .flatMap(({ scopeSpans }) => scopeSpans)
      .flatMap(({ spans }) => spans);
    const [inner, outer] = [/inner work/, /real.plain/].map((name) => spans.find((span) => name.test(span.name)));
    assert.deepEqual([inner.traceId, inner.parentSpanId, inner.attributes[0].key], [traceId, outer.spanId, "rows"]);
  });
}

test("the test helpers run a hook once, and a producer never does", async (t) => {
  const own = createApp("own");
  const setup = t.mock.fn(async () => "model");
  const job = own.job("job", { setup, resultTtlMs: 60_000 }, (_: object, c) => [c.setup.length, logFields().job]);
  job.message({});
  assert.equal(setup.mock.callCount(), 0);
  t.after((await startMesh({ app: own })).stop);
  assert.equal(setup.mock.callCount(), 1);
  assert.deepEqual(await (await job.enqueue({})).result(), [5, "own.job"]);
  assert.deepEqual((await runHandler(job, {})).result, [5, "own.job"]);
  assert.deepEqual([setup.mock.callCount(), logFields()], [1, {}]);
});
