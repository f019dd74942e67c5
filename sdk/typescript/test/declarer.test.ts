import assert from "node:assert/strict";
import { test } from "node:test";
import { Declarer } from "../src/client/declarer.js";
import type { Receipt } from "../src/index.js";
import { limitOf } from "../src/wire/async.js";
import { WaybillError } from "../src/wire/errors.js";
import { FakeConnection } from "./fake.js";

function setUp(name: string) {
  const fake = new FakeConnection();
  const declarer = new Declarer(fake.connection);
  const mesh = { hasQueue: true, stored: [] as number[] };
  const queue = { application: "shop", name, options: { maxRetries: 5 } };
  const publish = (n: number, timeoutMs = 10_000) =>
    declarer.publish(queue, limitOf(timeoutMs), async () => {
      if (!mesh.hasQueue) throw new WaybillError("NOT_FOUND", "no such queue");
      mesh.stored.push(n);
      return {} as Receipt;
    });
  return { fake, mesh, publish };
}

test("an existing job queue is not declared", async () => {
  const { fake, publish } = setUp("shop.charge");
  await publish(1);
  assert.deepEqual(await fake.take(), []);
});

test("jobs keep their order while their queue is created", async () => {
  const { fake, mesh, publish } = setUp("shop.charge");
  mesh.hasQueue = false;
  const early = [publish(1).then(() => publish(4)), publish(2)];
  const requests = await fake.take();
  const bodies = requests.map(({ data }) => JSON.parse(data));
  assert.deepEqual(bodies, [{ queue: "shop.charge", application: "shop", options: { max_retries: 5 } }]);
  mesh.hasQueue = true;
  const late = publish(3);
  fake.reply(requests[0]!, {});
  await Promise.all([...early, late]);
  assert.deepEqual(mesh.stored, [1, 2, 3, 4]);
});

test("a timeout of the declaration reports the messages as not stored", async () => {
  const { fake, mesh, publish } = setUp("shop.charge");
  mesh.hasQueue = false;
  const published = [publish(1, 20), publish(2, 1)];
  await Promise.all(published.map((result) => assert.rejects(result, /UNAVAILABLE: the message was not stored/)));
  mesh.hasQueue = true;
  fake.reply((await fake.take())[0]!, {});
  await publish(3);
  assert.deepEqual(mesh.stored, [3]);
});
