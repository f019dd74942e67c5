// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createConnection } from "node:net";
import { after, test } from "node:test";
import {
  connect,
  type Handler,
  jsonCodec,
  type MessageHandle,
  Outcome,
  queue,
  RejectError,
  ResultError,
  topic,
} from "../src/index.js";
import { startMesh } from "../src/testing.js";

const logger = { debug() {}, info() {}, warn() {}, error() {} };
const mesh = await startMesh();
const worker = await connect(mesh.url, { logger });
const producer = await connect(mesh.url, { logger });
after(() => Promise.all([worker.close(), producer.close()]).finally(mesh.stop));
await producer.define("kept", { resultTtlMs: 60_000, resultMaxBytes: 1 << 20 });

const textOf = async (handle: MessageHandle) => Buffer.from(await handle.result()).toString();
const hasEnded = (code: string, state: string) => (error: unknown) =>
  error instanceof ResultError && error.code === code && error.status?.state === state;

test("a function's output is its JSON result, also for a client that has only the id", async () => {
  await worker.handle("default", "echo", (input) => input);
  const { handle, messageId } = await producer.enqueue("kept", "echo", "ä");
  assert.equal(JSON.stringify(handle), `"job.kept.${messageId}"`);
  assert.equal(await textOf(worker.message(handle.id)), '"ä"');
  await assert.rejects(handle.cancel(), { code: "CONFLICT" });
});

test("a route handler's output is its result, and never causes a second run", async () => {
  const outputs: Record<string, unknown> = { text: "ä", large: Buffer.alloc((1 << 20) + 1), bigint: 1n };
  const runs: string[] = [];
  const handler: Handler = (d) => {
    runs.push(d.text());
    return outputs[d.text()];
  };
  await worker.work("E", "a.b", handler, { resultTtlMs: 60_000 });
  const publish = async (data: string) => (await producer.publish(queue("E", "a.b"), data)).handle;
  assert.equal(await textOf(await publish("text")), "ä");
  assert.equal(await textOf(await publish("none")), "");
  await assert.rejects((await publish("large")).result(), hasEnded("FUNCTION_FAILED", "dead"));
  await assert.rejects((await publish("bigint")).result(), hasEnded("FUNCTION_FAILED", "dead"));
  assert.deepEqual(runs, ["text", "none", "large", "bigint"]);
});

test("a dead job reports its error", async () => {
  await worker.handle("default", "reject", () => Promise.reject(new RejectError("no such month")));
  const { handle } = await producer.enqueue("kept", "reject", {});
  await assert.rejects(handle.result(), hasEnded("FUNCTION_FAILED", "dead"));
  assert.equal((await handle.wait()).error, "no such month");
});

test("a running job shows its progress, outlasts a wait, and can be cancelled", async () => {
  const [started, aborted] = [Promise.withResolvers<void>(), Promise.withResolvers<unknown>()];
  await worker.handle("default", "hold", async (_, { job, signal }) => {
    job?.setProgress({ done: 1, id: 9007199254740993n });
    started.resolve();
    aborted.resolve(await once(signal, "abort"));
    signal.throwIfAborted();
  });
  const { handle } = await producer.enqueue("kept", "hold", {});
  await started.promise;
  await assert.rejects(handle.result({ timeoutMs: 100 }), /TIMEOUT.*state is running/);
  await assert.rejects(handle.result({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  assert.deepEqual((await handle.status()).progress, { done: 1, id: 9007199254740993n });
  assert.deepEqual((await handle.status({ payload: true })).payload, Buffer.from("{}"));
  await handle.cancel();
  await aborted.promise;
  await assert.rejects(handle.result(), hasEnded("CONFLICT", "cancelled"));
});

test("a message without a result is refused", async () => {
  await assert.rejects((await producer.enqueue("default", "none", {})).handle.result(), { code: "INVALID_ARGS" });
  await assert.rejects((await producer.publish(topic("t"), "")).handle.status(), { code: "INVALID_ARGS" });
  assert.throws(() => producer.message("job.kept"), { code: "INVALID_ARGS" });
});

test("a call fails if its handler returns a failure, and uses the client's codec", async (t) => {
  await worker.handle("default", "returns", (input) => (input ? new Error("bad") : Outcome.FAILED));
  await assert.rejects(producer.call("default", "returns", true), /FUNCTION_FAILED: bad/);
  await assert.rejects(producer.call("default", "returns", false), /FUNCTION_FAILED/);
  const exact = await connect(mesh.url, { codec: jsonCodec });
  t.after(() => exact.close());
  await exact.handle("default", "next", (input: bigint) => input + 1n);
  assert.equal(await exact.call("default", "next", 2n ** 53n), 9007199254740993n);
});

test("the log of a failed delivery names its execution", async (t) => {
  const logged = Promise.withResolvers<Record<string, unknown>>();
  const log = (message: string, fields?: Record<string, unknown>) => logged.resolve({ message, ...fields });
  const client = await connect(mesh.url, { logger: { ...logger, warn: log, error: log } });
  t.after(() => client.close());
  await client.work("logged", "step", () => Promise.reject(new RejectError("no such month")));
  await producer.publish(queue("logged", "step"), "");
  const { message, execution } = await logged.promise;
  assert.deepEqual({ message, execution }, { message: "message is dead-lettered", execution: "logged" });
});

test("a carriage return in a reply subject does not disturb the connection", async (t) => {
  const warnings: string[] = [];
  const client = await connect(mesh.url, { logger: { ...logger, warn: (message) => warnings.push(message) } });
  const raw = createConnection(Number(new URL(mesh.url).port), "127.0.0.1");
  t.after(() => raw.destroy());
  t.after(() => client.close());
  const called = Promise.withResolvers<unknown>();
  await client.handle("default", "raw", (input) => called.resolve(input));
  raw.write('CONNECT {"verbose":false}\r\nPUB wb.v1.fn.default.raw _CALL.a.x\ry 1\r\n7\r\n');
  assert.equal(await called.promise, 7);
  await producer.call("default", "raw", 8);
  assert.deepEqual(warnings, []);
});
