import assert from "node:assert/strict";
import { test } from "node:test";
import { z } from "zod";
import { encodeQueueOptions } from "../src/client/options.js";
import { createApp, type Job, Outcome, RejectError } from "../src/index.js";
import { runHandler, startMesh } from "../src/testing.js";

test("a handler gets the schema's output, inside the middleware", async () => {
  const app = createApp("shop");
  const calls: string[] = [];
  const schema = z.object({ a: z.number(), b: z.number().default(2) });
  const add: Job<{ a: number }, number> = app.job("add", { schema }, async ({ a, b }, { setProgress, delivery }) => {
    setProgress(delivery.attempt);
    return a < 0 ? Outcome.REJECTED : a + b;
  });
  for (const label of ["outer", "inner"]) {
    app.use(({ name }, next) => {
      calls.push(`${label} ${name}`);
      return next().finally(() => calls.push(`${label} end`));
    });
  }
  assert.deepEqual(await runHandler(add, { a: 1 }, { attempt: 2 }), { result: 3, emitted: [], progress: [2] });
  assert.deepEqual(calls, ["outer add", "inner add", "inner end", "outer end"]);
  await assert.rejects(runHandler(add, { a: -1 }), RejectError);
  // @ts-expect-error The schema determines the type of the input.
  await assert.rejects(runHandler(add, { a: "1" }), { code: "INVALID_ARGS", message: /add: a violates the schema/ });
});

test("a stage emits with the codec of the next stage", async () => {
  const app = createApp("shop");
  const codec = { encode: (v: unknown) => String((v as { n: number }).n), decode: (d: Uint8Array) => ({ n: +d }) };
  const last = app.stage("last", { codec }, (_: { n: number }) => {});
  const first = app.stage("first", {}, ({ id }: { id: bigint }, { emit, execution }) => {
    emit(last, { n: 7 }, { group: execution });
    return id;
  });
  assert.equal(Buffer.from(last.encode({ n: 7 })).toString(), "7");
  assert.deepEqual(await runHandler(first, { id: 9007199254740993n }), {
    result: 9007199254740993n,
    emitted: [{ route: "shop.last", input: { n: 7 }, options: { group: "test" } }],
    progress: [],
  });
});

test("an invalid declaration, input or handle is refused without a connection", async () => {
  const app = createApp("shop", { url: "invalid://" });
  const job = app.job("a", { queue: "q", maxRetries: 1, schema: z.object({ at: z.date() }) }, () => {});
  assert.throws(() => app.job("a", {}, () => {}), /already declared/);
  assert.throws(() => app.externalJob("a"), /already declared/);
  assert.throws(() => app.externalJob("b", { maxRetries: 1 } as never), /no option "maxRetries"/);
  assert.throws(() => app.stage("dlq", {}, () => {}), { code: "INVALID_NAME" });
  for (const name of [undefined, {}, "", "a.b", "a".repeat(65)]) {
    assert.throws(() => createApp(name as string), /INVALID_NAME: application name/);
  }
  assert.throws(() => app.job("b", { queue: "q", maxRetries: 2 }, () => {}), /use separate queues/);
  assert.throws(() => app.stage("b", { queue: "q" } as never, () => {}), /no option "queue"/);
  await assert.rejects(job.enqueue([] as never), /object of named arguments/);
  await assert.rejects(job.enqueue({ at: new Date() }), /INVALID_ARGS: invalid input for a: at .*nothing was stored/);
  const id = "01a22903-0000-7000-8000-000000000000";
  const stage = app.stage("r.s", {}, () => {});
  assert.deepEqual([job.handle(`job.shop.q.${id}`).id, stage.handle(`queue.E.shop.r.s.${id}`).id].map(Boolean), [
    true,
    true,
  ]);
  assert.throws(() => job.handle(`job.other.${id}`), /does not belong/);
  assert.throws(() => stage.handle(`job.shop.r.s.${id}`), /does not belong/);
});

test("a stage's rate limit spans all runs, and the options of routes are sent only if they are set", () => {
  const app = createApp("shop");
  const declarations = [
    app.stage("a", { rateLimit: "5/1s" }, () => {}),
    app.stage("b", { backpressure: false, maxFailed: 0 }, () => {}),
    app.job("c", { rateLimit: "5/1s" }, () => {}),
  ];
  assert.deepEqual(
    declarations.map(({ spec }) => JSON.stringify(encodeQueueOptions(spec.queue.options))),
    ['{"route_rate_limit":"5/1s"}', '{"backpressure":false,"max_failed":0}', '{"rate_limit":"5/1s"}'],
  );
  // @ts-expect-error A stage has only rateLimit.
  assert.throws(() => app.stage("d", { routeRateLimit: "5/1s" }, () => {}), /no option "routeRateLimit"/);
  // @ts-expect-error A job feeds no route.
  assert.throws(() => app.job("d", { backpressure: true }, () => {}), /no option "backpressure"/);
  // @ts-expect-error A job belongs to no run.
  assert.throws(() => app.job("d", { maxFailed: 1 }, () => {}), /no option "maxFailed"/);
});

test("startMesh explains a missing program", async () => {
  await assert.rejects(startMesh({ program: "no-such-program" }), /UNAVAILABLE.*WAYBILL_PROGRAM/);
});

test("message and emit validate their input", async () => {
  const app = createApp("shop");
  const next = app.externalStage("next", { schema: z.object({ n: z.number() }) });
  const input = { n: 1, extra: 2 };
  const first = app.stage("first", {}, (_, { emit }) => emit(next, input));
  assert.throws(() => next.message("E", input), /INVALID_ARGS.*extra is unknown/);
  await assert.rejects(runHandler(first, {}), /INVALID_ARGS.*extra is unknown/);
});
