import assert from "node:assert/strict";
import { test } from "node:test";
import { limitOf } from "../src/wire/async.js";
import { exchange } from "../src/wire/request.js";
import { FakeConnection, type Sent } from "./fake.js";

/** Sends a request to each subject. Only the first one may be repeated. */
function setUp(...subjects: string[]) {
  const fake = new FakeConnection();
  const { connection } = fake;
  const replies = subjects.map((subject, i) => {
    const request = { subject, data: "", action: subject, ...(i === 0 && { repeatMs: Infinity }) };
    return exchange(connection, request, limitOf(Infinity)).then(
      (msg) => msg.json(),
      ({ code }) => code,
    );
  });
  return { fake, replies };
}

test("concurrent requests share their listeners, and each gets its own first reply", async () => {
  const { fake, replies } = setUp("a", "b", "c");
  assert.equal(fake.listenerCount("connected"), 1);
  const sent = (await fake.take()).reverse();
  for (const copy of [1, 2]) for (const request of sent) fake.reply(request, [request.subject, copy]);
  assert.deepEqual((await Promise.all(replies)).map(String), ["a,1", "b,1", "c,1"]);
  fake.emit("connected");
  assert.deepEqual(await fake.take(), []);
});

test("the events of a connection reach every pending request", async () => {
  const { fake, replies } = setUp("a", "b", "c");
  const [first] = (await fake.take()) as [Sent];
  fake.emit("connected");
  assert.deepEqual(await fake.take(), [first]);
  fake.emit("denied", "b");
  fake.emit("ended");
  assert.deepEqual(await Promise.all(replies), ["TIMEOUT", "FORBIDDEN", "TIMEOUT"]);
});
