import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { encodePublisher, type Producer, Publisher } from "../src/client/publisher.js";
import { queue } from "../src/wire/message.js";
import { FakeConnection, type Sent } from "./fake.js";

const stored = { message_id: "m" };
const refused = (code: string) => ({ error: {}, code, message: "refused" });

/** Returns a publisher on a fake connection and clock. Each result is "stored" or an error code. */
function setUp(t: TestContext, maxPending = 100) {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  t.mock.timers.enable({ apis: ["setInterval"] });
  const fake = new FakeConnection();
  const publisher = new Publisher(fake.connection, maxPending, undefined, () => undefined as never);
  return {
    fake,
    publisher,
    publish(data: string, producer?: Producer, signal?: AbortSignal) {
      const message = { to: queue("E", "r"), data: Buffer.from(data), headers: undefined, timeoutMs: 10_000, signal };
      const result = publisher.publish({ ...message, hasDedupId: false, isUnsampled: false }, producer);
      return result.then(
        () => "stored",
        (error: { code: string }) => error.code,
      );
    },
    /** Advances the clock, runs one sweep and returns the messages that it sent. */
    advance(ms: number) {
      now += ms;
      t.mock.timers.tick(100);
      return fake.take();
    },
  };
}

/** Abbreviates the publish slot in the id to "=". */
function parse({ data, reply }: Sent) {
  const [, sequence, previous, id] = /\.(\d+)-(\d+)-\d+\.([^.]+)$/.exec(reply) ?? [];
  return { data, sequence, previous, id: id?.replace(/^=.*-/, "=") };
}

test("a refused publish and its successors are sent again in order", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const results = [publish("a"), publish("b")];
  const first = await fake.take();
  for (const sent of first) fake.reply(sent, refused("UNAVAILABLE"));
  results.push(publish("c"));
  const probes = await advance(200);
  assert.deepEqual(probes.map(parse), [{ data: "a", sequence: "3", previous: "0", id: "=1" }]);
  fake.reply(probes[0]!, stored);
  const rest = await fake.take();
  assert.deepEqual(rest.map(parse), [
    { data: "b", sequence: "4", previous: "0", id: "=2" },
    { data: "c", sequence: "5", previous: "4", id: "=3" },
  ]);
  for (const sent of rest) fake.reply(sent, stored);
  assert.deepEqual(await Promise.all(results), ["stored", "stored", "stored"]);
});

test("a reconnect repeats a publish with the same request id", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const result = publish("a");
  await fake.take();
  fake.emit("disconnected");
  const sent = await advance(200);
  assert.deepEqual(
    sent.map((s) => parse(s).id),
    ["=1"],
  );
  fake.reply(sent[0]!, stored);
  assert.equal(await result, "stored");
});

test("a slow reply repeats only the oldest publish", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const results = [publish("a"), publish("b")];
  const first = await fake.take();
  await advance(100);
  assert.deepEqual(
    (await advance(1000)).map(({ data }) => data),
    ["a"],
  );
  for (const sent of first) fake.reply(sent, stored);
  assert.deepEqual(await fake.take(), []);
  assert.deepEqual(await Promise.all(results), ["stored", "stored"]);
});

test("the code is TIMEOUT only if the message may have been stored", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const results = [publish("unanswered"), publish("refused")];
  fake.reply((await fake.take())[1]!, refused("UNAVAILABLE"));
  results.push(publish("held back"));
  await advance(10_000);
  assert.deepEqual(await Promise.all(results), ["TIMEOUT", "UNAVAILABLE", "UNAVAILABLE"]);
});

test("a denial covers the repetitions on its connection, but no attempt on an earlier one", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const slow = publish("slow");
  await fake.take();
  await advance(100);
  fake.emit("denied", (await advance(1000))[0]!.subject);
  assert.equal(await slow, "FORBIDDEN");

  const interrupted = publish("interrupted");
  await fake.take();
  fake.emit("disconnected");
  fake.emit("denied", (await advance(1000))[0]!.subject);
  assert.equal(await interrupted, "TIMEOUT");
});

test("a publish without room for its slot is sent without it, and is then never repeated", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const result = publish("a");
  fake.reply((await fake.take())[0]!, refused("LIMIT_EXCEEDED"));
  assert.deepEqual(
    (await fake.take()).map((s) => parse(s).id),
    ["1"],
  );
  fake.emit("disconnected");
  assert.deepEqual(await advance(200), []);
  assert.equal(await result, "TIMEOUT");
});

test("a batch stores nothing after a message that exceeded a quota", async (t) => {
  const { fake, publisher, publish } = setUp(t, 1);
  const batch = publisher.newBatch();
  const results = [publish("a", batch), publish("b", batch)];
  const sent = await fake.take();
  assert.equal(sent.length, 1);
  fake.reply(sent[0]!, refused("QUOTA_EXCEEDED"));
  assert.deepEqual(await Promise.all(results), ["QUOTA_EXCEEDED", "UNAVAILABLE"]);
  assert.deepEqual(await fake.take(), []);
});

test("an aborted publish rejects with the signal's reason", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const controller = new AbortController();
  const result = publish("a", undefined, controller.signal);
  await fake.take();
  controller.abort({ code: "mine" });
  assert.deepEqual(await advance(2000), []);
  assert.equal(await result, "mine");
});

test("a publisher's name is percent-encoded and cut between escapes", () => {
  assert.equal(encodePublisher("host/a b.ä"), "host/a%20b%2E%C3%A4");
  assert.equal(encodePublisher(`${"x".repeat(94)}.`), "x".repeat(94));
});

test("a publish to the wrong shard is repeated with the new shard count", async (t) => {
  const { fake, publish, advance } = setUp(t);
  const result = publish("a");
  fake.reply((await fake.take())[0]!, { ...refused("INVALID_ARGS"), message: "wrong shard in subject" });
  fake.shards = 1;
  const [sent] = await advance(200);
  assert.equal(sent?.subject, "wb.v1.shard.0.queue.E.r");
  fake.reply(sent, stored);
  assert.equal(await result, "stored");
});

test("a slot is kept for a resend and reused after the result", async (t) => {
  const { fake, publish, advance } = setUp(t, 2);
  const results = [publish("a"), publish("b"), publish("c")];
  const sent = await fake.take();
  fake.reply(sent[0]!, stored);
  fake.reply(sent[1]!, refused("TIMEOUT"));
  sent.push(...(await advance(200)));
  const slots = sent.map(({ reply }) => /\.=[0-9a-f]{16}-(\w+-\w+)-\d+$/.exec(reply)?.[1]);
  assert.deepEqual(slots, ["0-1", "1-2", "0-3", "1-2"]);
  for (const attempt of sent) fake.reply(attempt, stored);
  assert.deepEqual(await Promise.all(results), ["stored", "stored", "stored"]);
});
