// These tests need a mesh at WAYBILL_NATS. test/polyglot provides it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { deferred } from "../src/async.js";
import { connect, type MessageHandle, queue, RejectError, ResultError, topic } from "../src/index.js";

const logger = { debug() {}, info() {}, warn() {}, error() {} };
const worker = await connect(process.env["WAYBILL_NATS"], { logger });
const producer = await connect(process.env["WAYBILL_NATS"], { logger });
after(() => Promise.all([worker.close(), producer.close()]));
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
  const outputs: Record<string, unknown> = { text: "ä", large: Buffer.alloc((256 << 10) + 1), bigint: 1n };
  const runs: string[] = [];
  await worker.work("E", "a.b", (d) => (runs.push(d.text()), outputs[d.text()]), { resultTtlMs: 60_000 });
  const publish = async (data: string) => (await producer.publish(queue("E", "a.b"), data)).handle;
  assert.equal(await textOf(await publish("text")), "ä");
  assert.equal(await textOf(await publish("none")), "");
  await assert.rejects((await publish("large")).result(), hasEnded("PAYLOAD_TOO_LARGE", "succeeded"));
  await assert.rejects((await publish("bigint")).result(), hasEnded("PAYLOAD_TOO_LARGE", "succeeded"));
  assert.deepEqual(runs, ["text", "none", "large", "bigint"]);
});

test("a dead job reports its error", async () => {
  await worker.handle("default", "reject", () => Promise.reject(new RejectError("no such month")));
  const { handle } = await producer.enqueue("kept", "reject", {});
  await assert.rejects(handle.result(), hasEnded("FUNCTION_FAILED", "dead"));
  assert.equal((await handle.wait()).error, "no such month");
});

test("a running job shows its progress, outlasts a wait, and can be cancelled", async () => {
  const [started, aborted] = [deferred(), deferred<unknown>()];
  await worker.handle("default", "hold", async (_, { job, signal }) => {
    job?.setProgress({ done: 1 });
    started.resolve();
    aborted.resolve(await once(signal, "abort"));
    signal.throwIfAborted();
  });
  const { handle } = await producer.enqueue("kept", "hold", {});
  await started.promise;
  await assert.rejects(handle.result({ timeoutMs: 100 }), /TIMEOUT.*state is running/);
  await assert.rejects(handle.result({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  assert.deepEqual((await handle.status()).progress, { done: 1 });
  await handle.cancel();
  await aborted.promise;
  await assert.rejects(handle.result(), hasEnded("CONFLICT", "cancelled"));
});

test("a message without a result is refused", async () => {
  await assert.rejects((await producer.enqueue("default", "none", {})).handle.result(), { code: "UNSUPPORTED" });
  await assert.rejects((await producer.publish(topic("t"), "")).handle.status(), { code: "INVALID_ARGS" });
  assert.throws(() => producer.message("job.kept"), { code: "INVALID_ARGS" });
});
