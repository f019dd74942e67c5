import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { mock, test } from "node:test";
import { pathToFileURL } from "node:url";
import { Blobs } from "../src/application/blobs.js";
import { LazyAbort, ReceivedDelivery } from "../src/client/delivery.js";
import { UploadOrder } from "../src/client/upload-order.js";
import { createApp, publishTx } from "../src/index.js";
import { sha256 } from "../src/wire/packed.js";
import { deliver, wireDelivery } from "./deliver.js";
import { temporaryPath } from "./worker-process.js";

const text = "x".repeat(2 << 20);
const json = JSON.stringify({ text });
const referenceOf = (name: string, size: number) =>
  Buffer.from(`{"$waybill_blob":{"sha256":"${name}","size":${size}}}`);
const data = referenceOf(sha256(json), json.length);

function stagesOf(blobs: string | undefined) {
  const warn = mock.fn();
  const app = createApp("blobs", { blobs, logger: { debug() {}, info() {}, warn, error() {} } });
  const reader = app.stage("reader", {}, (input: { text: string }) => input.text.length);
  const emitter = app.stage("emitter", {}, (_, { emit }) => emit(reader, { text }));
  return { warn, reader, emitter, returner: app.stage("returner", {}, () => ({ text })) };
}

test("a reference starts with the key fields, and has at most 8 KiB of others", () => {
  const others = Object.fromEntries([..."abcdefghij"].map((name) => [name, "y".repeat(1000)]));
  const value = Buffer.from(`${JSON.stringify({ text, list: [1], ...others }).slice(0, -1)},"id":9007199254740993}`);
  const reference = String(new Blobs("unused").pack(value, 64, [undefined, "id"]).data);
  assert.ok(reference.startsWith(`${referenceOf(sha256(value), value.length).subarray(0, -1)},"id":9007199254740993,`));
  assert.deepEqual(Object.keys(JSON.parse(reference)), ["$waybill_blob", "id", ..."abcdefgh"]);
  assert.deepEqual(new Blobs("unused").pack(value, value.length), { data: value });
});

test("a result is uploaded only if it is kept", async (t) => {
  const directory = temporaryPath(t);
  const { returner, reader } = stagesOf(pathToFileURL(directory).href);
  await deliver(returner, { keepsResult: false });
  assert.equal(existsSync(directory), false);
  assert.equal((await deliver(returner)).result, String(data));
  assert.deepEqual(readdirSync(directory), [sha256(json)]);
  assert.equal((await deliver(reader, { data })).result, String(text.length));
});

test("a missing blob is handed back, and a corrupt or forged one is rejected", async (t) => {
  const directory = temporaryPath(t);
  const { reader, emitter } = stagesOf(directory);
  assert.equal((await deliver(reader, { data })).outcome, "incompatible");
  assert.equal((await deliver(stagesOf(undefined).reader, { data })).outcome, "incompatible");
  await deliver(emitter);
  for (const forged of [referenceOf("../secret", 1), referenceOf(sha256(json), 1), data.subarray(0, 30)]) {
    assert.equal((await deliver(reader, { data: forged })).outcome, "rejected");
  }
  writeFileSync(join(directory, sha256(json)), json.replace("xx", "yy"));
  assert.equal((await deliver(reader, { data })).outcome, "rejected");
  await deliver(emitter);
  assert.equal((await deliver(reader, { data })).outcome, "acknowledged");
  assert.throws(() => reader.encode(JSON.parse(String(data))), /INVALID_ARGS.*reserved/);
});

test("a symbolic link is neither read nor written through", async (t) => {
  const [directory, secret] = [temporaryPath(t), temporaryPath(t)];
  const { reader, emitter } = stagesOf(directory);
  mkdirSync(directory);
  writeFileSync(secret, json);
  symlinkSync(secret, join(directory, sha256(json)));
  assert.match((await deliver(reader, { data })).text, /is missing/);
  writeFileSync(secret, "unchanged");
  await deliver(emitter);
  assert.equal(readFileSync(secret, "utf8"), "unchanged");
});

test("a failed upload is repeated without the handler", async (t) => {
  const directory = temporaryPath(t);
  for (const name of ["emitter", "returner"] as const) {
    rmSync(directory, { recursive: true, force: true });
    writeFileSync(directory, "not a directory");
    const stages = stagesOf(directory);
    stages.warn.mock.mockImplementation(() => {
      rmSync(directory);
      mkdirSync(directory);
    });
    assert.equal((await deliver(stages[name])).outcome, "acknowledged");
    assert.deepEqual([stages.warn.mock.callCount(), readdirSync(directory)], [1, [sha256(json)]]);
  }
});

test("a failed upload of a handler's own publish consumes an attempt", async (t) => {
  const blobs = temporaryPath(t);
  writeFileSync(blobs, "not a directory");
  const app = createApp("blobs", { blobs });
  const tx = { query: async () => {} };
  const starter = app.stage("starter", {}, () => app.externalStage("next").startTx(tx, { text }));
  assert.equal((await deliver(starter)).outcome, "failed");
});

test("a directory that has disappeared snoozes reads, and fails writes at the timeout", async (t) => {
  const directory = temporaryPath(t);
  const { reader, emitter } = stagesOf(directory);
  await deliver(emitter);
  rmSync(directory, { recursive: true });
  assert.equal((await deliver(emitter, { timeoutMs: 100 })).outcome, "failed");
  assert.equal((await deliver(reader, { data })).outcome, "snoozed");
});

test("a store that hangs snoozes reads and fails writes, with one warning", async (t) => {
  const server = createServer().listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  Object.assign(process.env, { AWS_ENDPOINT_URL_S3: endpoint, AWS_ACCESS_KEY_ID: "id", AWS_SECRET_ACCESS_KEY: "key" });
  const { reader, emitter, returner, warn } = stagesOf("s3://bucket/prefix/");
  const timeoutMs = 100;
  const attempts = [
    deliver(reader, { data, timeoutMs }),
    deliver(emitter, { timeoutMs }),
    deliver(returner, { timeoutMs }),
  ];
  const ends = (await Promise.all(attempts)).map(({ outcome, followUps }) => followUps ?? outcome);
  assert.deepEqual(ends, ["snoozed", "failed", "failed"]);
  assert.equal(warn.mock.callCount(), 1);
});

test("errors name the remedy for a missing or invalid store", async () => {
  assert.match((await deliver(stagesOf(undefined).emitter)).text, /PAYLOAD_TOO_LARGE.*option blobs/);
  for (const blobs of ["gs://bucket", "s3://", "s3://id:secret@bucket", "s3://bucket/a?region=b"]) {
    assert.throws(() => stagesOf(blobs), /INVALID_ARGS(?!.*secret).*s3:\/\/BUCKET/);
  }
});

test("a transaction inserts the reference after the upload", async (t) => {
  const directory = temporaryPath(t);
  const message = stagesOf(directory).reader.message("E", { text });
  const query = t.mock.fn(async (statement: string, values: unknown[]) => {
    if (statement.startsWith("LOCK")) return;
    assert.deepEqual([values[3], readFileSync(join(directory, sha256(json)), "utf8")], [data, json]);
  });
  await publishTx({ query }, message.to, message.data);
  assert.equal(query.mock.callCount(), 2);
});

test("an upload delays only the later publishes to its destination", async () => {
  const order = new UploadOrder();
  const slow = Promise.withResolvers<void>();
  const sent: string[] = [];
  const send = (to: string, name: string, upload?: Promise<void>) =>
    order.send([to], upload, async () => sent.push(name));
  void send("a", "large", slow.promise);
  await assert.rejects(send("a", "failed", Promise.reject(new Error("outage"))));
  void send("a", "small");
  await send("b", "other");
  slow.resolve();
  await order.idle();
  assert.deepEqual([sent, order.idle()], [["other", "large", "small"], undefined]);
});

test("medium values are stored once half of an acknowledgment is used", async (t) => {
  const blobs = temporaryPath(t);
  const app = createApp("medium", { blobs });
  const sink = app.externalStage("sink");
  const source = app.stage("source", {}, (_, { emit }) => {
    for (let n = 0; n < 30; n++) emit(sink, { text: text.slice(0, 60_000), n });
    emit(sink, { text: text.slice(0, 2000) });
    return text.slice(0, 3000);
  });
  const { result, followUps } = await deliver(source);
  const counts = [result, followUps].map((part) => part?.match(/\$waybill_blob/g)?.length);
  assert.deepEqual([...counts, readdirSync(blobs).length], [1, 21, 22]);
});

test("a transfer does not blame the store for the time that the handler has used", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const delivery = new ReceivedDelivery({}, wireDelivery({ timeoutMs: 30_000 }), new LazyAbort(), undefined, () => {});
  now = 20_000;
  assert.equal(delivery.transferLimit().deadline, 29_000);
  now = 29_000;
  assert.equal(delivery.transferLimit().deadline, 34_000);
});
