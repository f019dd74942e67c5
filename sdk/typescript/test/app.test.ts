import assert from "node:assert/strict";
import { test } from "node:test";
import { z } from "zod";
import { encodeQueueOptions } from "../src/client/queue-encoding.js";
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
  const job = app.job("a", { maxRetries: 1, schema: z.object({ at: z.date() }) }, () => {});
  assert.throws(() => app.job("a", {}, () => {}), /already declared/);
  assert.throws(() => app.externalJob("a"), /already declared/);
  assert.throws(() => app.externalJob("b", { maxRetries: 1 } as never), /no option "maxRetries"/);
  assert.throws(() => app.stage("dlq", {}, () => {}), { code: "INVALID_NAME" });
  for (const name of [undefined, {}, "", "a.b", "a".repeat(65), "default"]) {
    assert.throws(() => createApp(name as string), /INVALID_NAME: application name/);
  }
  assert.throws(() => createApp("shop", { namespace: "shop" } as never), /no option "namespace"/);
  assert.throws(() => app.stage("b", { queue: "q" } as never, () => {}), /no option "queue"/);
  await assert.rejects(job.enqueue([] as never), /object of named arguments/);
  await assert.rejects(job.enqueue({ at: new Date() }), /INVALID_ARGS: invalid input for a: at .*nothing was stored/);
  const id = "01a22903-0000-7000-8000-000000000000";
  const stage = app.stage("r.s", {}, () => {});
  assert.deepEqual([job.handle(`job.shop.a.${id}`).id, stage.handle(`queue.E.shop.r.s.${id}`).id].map(Boolean), [
    true,
    true,
  ]);
  assert.throws(() => job.handle(`job.other.${id}`), /does not belong/);
  assert.throws(() => stage.handle(`job.shop.r.s.${id}`), /does not belong/);
});

test("a job has its own queue, unless it shares a queue object", () => {
  const app = createApp("shop");
  const queue = app.queue("mail", { maxPriority: 5 });
  const jobs = [
    app.job("newsletter", { timeoutMs: 1000, maxRetries: 1 }, () => {}),
    app.job("reset", {}, () => {}),
    app.externalJob("charge"),
    app.job("mail", { queue, concurrency: 1, maxRetries: undefined }, () => {}),
    app.externalJob("invoice", { queue }),
  ];
  assert.deepEqual(
    jobs.map((job) => `${job.message({}).to.path} ${JSON.stringify(encodeQueueOptions(job.spec.queue.options))}`),
    [
      'job.shop.shop.newsletter {"timeout_ms":1000,"max_retries":1}',
      "job.shop.shop.reset {}",
      "job.shop.shop.charge {}",
      'job.shop.shop.mail {"max_priority":5}',
      'job.shop.shop.mail {"max_priority":5}',
    ],
  );
  assert.throws(() => app.job("a", { queue, maxRetries: 2 }, () => {}), /option maxRetries.*move it to app.queue/);
  for (const name of ["mail", "reset", "charge"]) assert.throws(() => app.queue(name), /queue .* is already declared/);
  app.queue("taken");
  assert.throws(() => app.job("taken", {}, () => {}), /queue "taken" is already declared/);
  assert.throws(() => createApp("other").externalJob("a", { queue }), /belongs to another app/);
  // @ts-expect-error A queue is an object.
  assert.throws(() => app.externalJob("a", { queue: "mail" }), /result of app.queue/);
  // @ts-expect-error The limit of a worker belongs to a job.
  assert.throws(() => app.queue("a", { concurrency: 1 }), /no option "concurrency"/);
});

test("a producer does not declare a stage", () => {
  const stage = createApp("shop").stage("a", { maxRetries: 1 }, () => {});
  assert.equal(stage.message("E", {}).to.declaredQueue, undefined);
});

test("options are sent under their own names, and only if they are set", () => {
  const app = createApp("shop");
  const declarations = [
    app.stage("a", { rateLimit: "5/1s", groupRateLimit: "1/1s", onceField: "id" }, () => {}),
    app.stage("b", { backpressure: false, maxFailed: 0 }, () => {}),
    app.job("c", { rateLimit: "5/1s" }, () => {}),
  ];
  assert.deepEqual(
    declarations.map(({ spec }) => JSON.stringify(encodeQueueOptions(spec.queue.options))),
    [
      '{"once_field":"id","rate_limit":"5/1s","group_rate_limit":"1/1s"}',
      '{"backpressure":false,"max_failed":0}',
      '{"rate_limit":"5/1s"}',
    ],
  );
  // @ts-expect-error A job feeds no route.
  assert.throws(() => app.job("d", { backpressure: true }, () => {}), /no option "backpressure"/);
  // @ts-expect-error A job belongs to no run.
  assert.throws(() => app.job("d", { maxFailed: 1 }, () => {}), /no option "maxFailed"/);
});

test("the default logger writes one line without control characters", async (t) => {
  const write = t.mock.method(console, "error", () => {});
  const text = "%s\x1b[2J\n\x7f\x9b\u2028\u202e";
  await runHandler(
    createApp("shop").job("a", {}, (_, { log }) => log.info(text, { text, id: 1n })),
    {},
  );
  const [line, ...others] = write.mock.calls.flatMap((call) => call.arguments);
  assert.match(line, /^waybill: %s\\u001b[ -~]+"id":"1"}$/);
  assert.deepEqual(others, []);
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
