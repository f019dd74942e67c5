import assert from "node:assert/strict";
import { test } from "node:test";
import { z } from "zod";
import { createApp, topic } from "../src/index.js";
import { runHandler } from "../src/testing.js";

// Any connection attempt would fail with INVALID_ARGS.
const newApp = (name = "shop") => createApp(name, { url: "http://no-mesh" });
const schema = z.object({ id: z.number(), at: z.coerce.date().optional() });

test("runHandler records enqueues, starts, signals and publishes of any app", async () => {
  const app = newApp();
  const bill = newApp("billing").externalJob("bill", { schema });
  const pack = app.stage("pack", { schema }, () => {});
  const report = app.stage("report", { results: true }, () => {});
  const at = new Date();
  const order = app.job("order", { schema }, async ({ id }) => {
    await bill.enqueue({ id, at }, { delayMs: 5 });
    await pack.enqueue("open-1", { id });
    const run = await pack.start({ id }, { execution: "run-1", final: report, deadlineMs: 9 });
    await run.signal("paid", { id });
    const client = await app.client();
    await client.publish(topic("ordered"), "seven", { group: "g" });
    await client.publishMany([bill.message({ id: 8 })]);
    await client.enqueue("default", "audit", [id]);
  });
  const { enqueued, started, signals, published } = await runHandler(order, { id: 7 });
  assert.deepEqual(enqueued, [
    { name: "billing.bill", input: { id: 7, at }, options: { delayMs: 5 } },
    { name: "shop.pack", input: { id: 7 }, options: {}, execution: "open-1" },
    { name: "billing.bill", input: { id: 8 }, options: {} },
    { name: "audit", input: [7], options: {} },
  ]);
  assert.deepEqual(started, [
    {
      execution: "run-1",
      inputs: [{ name: "shop.pack", input: { id: 7 }, options: {} }],
      final: { name: "shop.report", input: {}, options: {} },
      options: { deadlineMs: 9 },
    },
  ]);
  assert.deepEqual(signals, [{ execution: "run-1", name: "paid", value: { id: 7 }, options: {} }]);
  assert.deepEqual(published, [{ topic: "ordered", data: "seven", options: { group: "g" } }]);
});

test("runHandler validates what it records, and refuses other requests", async () => {
  const app = newApp();
  const mail = app.job("mail", { schema }, () => {});
  const calls: [() => Promise<unknown>, string][] = [
    [() => mail.enqueue({ id: "7" } as never), "INVALID_ARGS"],
    [() => mail.enqueue({ id: 7 }, { headers: { "Waybill-X": "" } }), "RESERVED_HEADER"],
    [async () => (await mail.enqueue({ id: 7 })).result(), "UNSUPPORTED"],
    [() => app.execution("run-1").status(), "UNSUPPORTED"],
    [() => app.execution("run-1").cancel(), "UNSUPPORTED"],
    [() => app.closeExecution("run-1"), "UNSUPPORTED"],
    [async () => (await app.client()).call("shop", "price", {}), "UNSUPPORTED"],
  ];
  for (const [index, [call, code]] of calls.entries()) {
    await assert.rejects(runHandler(app.job(`job${index}`, {}, call), {}), { code }, String(call));
  }
});

test("concurrent calls of runHandler have their own records, also with a client from a set-up hook", async () => {
  const app = newApp();
  const setup = () => app.client();
  const announce = app.job("announce", { schema, setup }, async ({ id }, { setup: client }) => {
    await client.publish(topic("news"), String(id));
  });
  const runs = await Promise.all([1, 2].map((id) => runHandler(announce, { id })));
  assert.deepEqual(
    runs.map(({ published }) => published.map(({ data }) => data)),
    [["1"], ["2"]],
  );
});
