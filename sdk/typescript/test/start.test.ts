import assert from "node:assert/strict";
import { test } from "node:test";
import { z } from "zod";
import { packEnding } from "../src/client/execution.js";
import { createApp, job, queue, type Run, RunEnd, topic } from "../src/index.js";
import { runHandler } from "../src/testing.js";

const app = createApp("shop", { url: "invalid://" });
const split = app.stage("split", { schema: z.object({ text: z.string() }) }, () => {});
const total = app.stage("total", { schema: z.object({}), results: z.number() }, () => 0);
const finished = app.job("finished", { schema: RunEnd }, ({ id, outcome }) => `${id} ${outcome}`);
const input = { text: "" };
const unusedTx = { query: () => assert.fail("got a query, want none") };

test("startTx inserts the start request, without a connection", async () => {
  const rows: unknown[][] = [];
  const tx = {
    query: async (statement: string, values: unknown[]) => statement.startsWith("INSERT") && rows.push(values),
  };
  const options = { final: total, onEnd: finished, deadlineMs: 1, resumableMs: 1000, retentionMs: 3 };
  const run: Run<number> = await split.startTx(tx, input, options);
  assert.equal(rows[0]?.[0], `/start/${run.id}`);
  assert.deepEqual(JSON.parse(String(rows[0]?.[1])), {
    input: [{ route: "shop.split", data: btoa('{"text":""}'), headers: {} }],
    final: { route: "shop.total", data: btoa("{}"), headers: {} },
    on_end: { queue: "shop.finished", namespace: "shop", function: "shop.finished", headers: {} },
    deadline_ms: 1,
    resumable_ms: 1000,
    retention_ms: 3,
  });
});

test("a generated id has the whole name of the app, or none of it", async () => {
  const idOf = async (name: string) =>
    (
      await createApp(name)
        .externalStage("s")
        .startTx({ query: async () => {} }, {})
    ).id;
  assert.match(await idOf("a".repeat(27)), /^a{27}-[\da-f-]{36}$/);
  assert.match(await idOf("x".repeat(28)), /^[\da-f-]{36}$/);
});

test("an invalid startTx leaves the transaction unchanged", async () => {
  await assert.rejects(split.startTx(unusedTx, input, { resumableMs: 999 }), /invalid resumableMs/);
  await assert.rejects(split.startTx(unusedTx, input, { execution: "a.b" }), { code: "INVALID_NAME" });
  // @ts-expect-error A transaction sends no request.
  await assert.rejects(split.startTx(unusedTx, input, { timeoutMs: 1 }), /no option "timeoutMs"/);
  await assert.rejects(app.startTx(unusedTx, Array(4000).fill(split.bind(input))), { code: "PAYLOAD_TOO_LARGE" });
});

test("an end job must be able to receive a RunEnd", async () => {
  const codec = {
    encode: (v: unknown) => `!${JSON.stringify(v)}`,
    decode: (d: Uint8Array) => JSON.parse(`${d}`.slice(1)),
  };
  const encoded = app.job("encoded", { schema: RunEnd, codec }, () => {});
  const other = app.job("other", { schema: z.object({ text: z.string() }) }, () => {});
  await assert.rejects(split.start(input, { onEnd: encoded }), /INVALID_ARGS.*codec is not JSON/);
  // @ts-expect-error The job has an argument of its own.
  await assert.rejects(app.closeExecution("E", { onEnd: other }), /INVALID_ARGS.*text is missing.*schema: RunEnd/);
  // @ts-expect-error A stage is not a job.
  await assert.rejects(split.start(input, { onEnd: split }), /must be a job/);
});

test("the schema RunEnd accepts unknown fields, and names an invalid one", async () => {
  const end = { id: "E", outcome: "cancelled", sequence: 1, added: true } as const;
  assert.equal((await runHandler(finished, end)).result, "E cancelled");
  await assert.rejects(runHandler(finished, { ...end, sequence: 1.5 }), /sequence violates the schema/);
});

test("a close takes only a route of its execution, and a job without data", () => {
  const to = job("ends", "shop", "finished");
  assert.deepEqual(packEnding("E", { onEnd: { to, priority: 1 } }).wire.on_end, {
    queue: "ends",
    namespace: "shop",
    function: "finished",
    headers: { "Waybill-Priority": "1" },
  });
  for (const other of [to, queue("E2", "r"), topic("t")]) {
    assert.throws(() => packEnding("E", { final: { to: other, data: "" } }), /use a route of E/);
  }
  assert.throws(() => packEnding("E", { onEnd: { to: queue("E", "r") } }), /invalid destination for onEnd/);
  assert.throws(() => packEnding("E", { onEnd: { to, data: "" } as never }), /no option "data"/);
});
