// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { readdirSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { z } from "zod";
import { createApp, RejectError, type Run, RunEnd, RunError } from "../src/index.js";
import { startMesh } from "../src/testing.js";
import { app, done, first, leaf, length, openChat, report, review, ring, save, sum, text, tree } from "./runs-app.js";
import { temporaryPath, until, workerStarter } from "./worker-process.js";

const limit = { timeoutMs: 60_000 };

async function errorOf(run: Run): Promise<RunError> {
  const error = await run.result(limit).catch((thrown: unknown) => thrown);
  assert.ok(error instanceof RunError, `got ${error}, want a RunError`);
  return error;
}

test("runs in handler processes", async (t) => {
  const startWorker = await workerStarter(t, app, fileURLToPath(new URL("runs-app.js", import.meta.url)));
  await startWorker("--concurrency 2");

  await t.test("nested joins pass one result each, and a start is idempotent", async () => {
    const options = { final: report, execution: "tree" };
    const run: Run<{ values: string[] }> = await tree.start({ n: 3 }, options);
    const want = { values: ["sum 8"], skipped: 0 };
    assert.deepEqual(await report.execution(run.id).result(limit), want);
    assert.equal((await (await tree.start({ n: 3 }, options)).status()).routes["runs.leaf"]?.published, 8);
    await assert.rejects(tree.start({ n: 2 }, options), { code: "CONFLICT" });
    const { application, input, final } = await run.status({ input: true });
    assert.equal(application, "runs");
    assert.deepEqual([input[0]?.route, String(input[0]?.data), final?.route], ["runs.tree", '{"n":3}', "runs.report"]);
    const again = await run.rerun();
    assert.deepEqual([await again.result(limit), (await again.status()).rerunOf], [want, "tree"]);
  });

  await t.test("a run needs neither an input nor a final stage", async () => {
    const runs: Run<number>[] = [await app.start([], { final: sum }), await leaf.start({ n: 7 })];
    assert.deepEqual(await Promise.all(runs.map((run) => run.result(limit))), [0, 7]);
  });

  await t.test("results span pages, and can be read twice", async () => {
    const inputs = [leaf.bind({ n: 1 }), ...Array.from({ length: 20 }, () => text.bind({ n: 200_000 }))];
    assert.deepEqual(await (await app.start(inputs, { final: length })).result(limit), [4_000_000, 21]);
  });

  await t.test("a once key ends a cycle", async () => {
    const { values } = await (await ring.start({ n: 0 }, { final: report })).result(limit);
    assert.deepEqual(values, ["ring 0", "ring 1", "ring 2"]);
    const message = ring.message("open", { n: 0 });
    const receipts = await (await app.client()).publishMany([message, message]);
    assert.deepEqual([receipts[0]?.duplicate, receipts[1]?.duplicate], [false, true]);
  });

  await t.test("a stage's budget skips its failed items only if it has had a success", async () => {
    const run = await app.start([leaf.bind({ n: 5 }), leaf.bind({ n: -1 })], { final: report });
    assert.deepEqual(await run.result(limit), { values: ["leaf 5"], skipped: 1 });
    const { status } = await errorOf(await leaf.start({ n: -1 }, { final: report }));
    assert.deepEqual([status.skipped, status.failed], [0, 1]);
  });

  await t.test("failed items beyond the budget are skipped only on request", async () => {
    const inputs = [5, -1, -2, -3].map((n) => leaf.bind({ n }));
    const run = await app.start(inputs, { final: report, resumableMs: 3600_000 });
    const { code, reason, cause, status } = await errorOf(run);
    assert.deepEqual(
      [code, reason, status.skipped, status.failed, status.held],
      ["FUNCTION_FAILED", "failed_items", 0, 3, 1],
    );
    assert.equal(+status.resumableUntil! - +status.endedAt!, 3600_000);
    assert.equal(status.routes["runs.leaf"]?.maxFailed, 1);
    assert.deepEqual([status.joins[0]?.final, status.joins[0]?.results, status.failures[0]?.kind], [true, 1, "dead"]);
    assert.match(cause!, /negative/);
    await run.skip([status.failures[0]!.messageId!]);
    await run.skip("all");
    assert.deepEqual(await run.result(limit), { values: ["leaf 5"], skipped: 3 });
  });

  await t.test("a close names the final stage of a run that gets its input over time", async () => {
    for (const n of [1, 2]) await leaf.enqueue("gradual", { n });
    const run: Run<number> = await app.closeExecution("gradual", { final: sum });
    assert.equal(await run.result(limit), 3);
    await app.closeExecution(run.id, { final: sum });
    await assert.rejects(app.closeExecution(run.id, { final: report }), { code: "CONFLICT" });
  });

  await t.test("the final stage of a close fails if a plain route has kept no results", async () => {
    const client = await app.client();
    const worker = await client.work("plain", "item", () => 1);
    await client.scoped("plain").publish("item", "");
    await client.waitExecution("plain", limit);
    await worker.stop();
    assert.match((await errorOf(await app.closeExecution("plain", { final: sum }))).message, /sum reads results/);
  });

  await t.test("a signal releases a held message with its value", async () => {
    const run = await review.start({ n: 0 }, { final: first });
    await until(async () => (await run.status()).signals.length > 0);
    const { state, signals, waitsFor } = await run.status();
    assert.deepEqual(signals, [{ name: "approval", route: "runs.report", deadline: undefined }]);
    assert.deepEqual([state, waitsFor], ["running", ["signal"]]);
    await assert.rejects(run.result({ timeoutMs: 100 }), /TIMEOUT.*waits for: signal "approval"/);
    await assert.rejects(run.signal("approval", null), { code: "INVALID_ARGS" });
    await assert.rejects(run.signal("approval", "x".repeat(16 << 10)), { code: "PAYLOAD_TOO_LARGE" });
    await run.signal("approval", 2n ** 60n);
    assert.deepEqual(await run.result(limit), { values: [`report ${2n ** 60n}`], skipped: 0 });
    await run.signal("approval", 2n ** 60n);
    await assert.rejects(run.signal("approval", false), { code: "CONFLICT" });
  });

  await t.test("an early signal is kept", async () => {
    await leaf.enqueue("early", { n: 1 });
    await (await app.client()).signalExecution("early", "approval");
    await review.enqueue("early", { n: 0 });
    const run = await app.closeExecution("early", { final: first });
    assert.deepEqual(await run.result(limit), { values: ["report true"], skipped: 0 });
  });

  await t.test("a chat takes one turn per message", async () => {
    const run = await openChat.start({}, { final: report });
    const duplicates = [];
    for (const id of ["1", "1", "2"]) duplicates.push((await run.signal("message", "hi", { id })).duplicate);
    assert.deepEqual(duplicates, [false, true, false]);
    await assert.rejects(run.signal("message", "other", { id: "2", replace: true }), { code: "CONFLICT" });
    await assert.rejects(run.signal("message", "hi", { id: "" }), { code: "INVALID_ARGS" });
    await run.signal("mesage");
    await run.signal("bye");
    assert.deepEqual(await run.result(limit), { values: ["chat hi hi"], skipped: 0 });
    assert.deepEqual((await run.status()).untakenSignals, { mesage: 1 });
  });

  await t.test("a wait that times out has no result, and the ended run refuses its signal", async () => {
    const run = await review.start({ n: 1 }, { final: first });
    assert.deepEqual(await run.result(limit), { values: [], skipped: 0 });
    await assert.rejects(run.signal("approval"), { code: "CONFLICT" });
  });

  await t.test("an oversized result fails its item with the remedy", async () => {
    assert.match((await errorOf(await text.start({ n: 300_000 }))).message, /blob store/);
  });

  await t.test("a result that cannot be encoded fails its item only if its join reads results", async () => {
    assert.equal(await (await save.start({ n: 1 }, { final: done })).result(limit), "done");
    assert.match((await errorOf(await save.start({ n: 0 }, { final: report }))).message, /type Response/);
  });

  await t.test("a deadline or a client cancels a run", async () => {
    const unserved = app.externalStage("unserved");
    const { code, reason } = await errorOf(await unserved.start({}, { deadlineMs: 1000 }));
    assert.deepEqual([code, reason], ["CONFLICT", "deadline"]);
    const run = await unserved.start({});
    await assert.rejects(run.result({ timeoutMs: 1 }), { code: "TIMEOUT" });
    await run.cancel();
    assert.equal((await errorOf(run)).reason, "requested");
  });

  await t.test("an unknown run is not found", async () => {
    await assert.rejects(app.execution("unknown").result(limit), { code: "NOT_FOUND" });
    await assert.rejects(app.execution("unknown").signal("approval"), { code: "NOT_FOUND" });
    await assert.rejects((await app.client()).closeExecution("unknown"), { code: "NOT_FOUND" });
  });
});

test("an end job receives each outcome of a run", async (t) => {
  const ends = new EventEmitter();
  const ending = createApp("ending");
  const onEnd = ending.job("finished", { schema: RunEnd }, (end) => void ends.emit(end.id, end));
  const broken = ending.stage("broken", { schema: z.object({}) }, () => new RejectError("broken"));
  const unserved = ending.externalStage("unserved");
  t.after((await startMesh({ app: ending })).stop);
  const endAfter = async (id: string, action: () => Promise<unknown>): Promise<RunEnd> => {
    const [[end]] = await Promise.all([once(ends, id, { signal: AbortSignal.timeout(limit.timeoutMs) }), action()]);
    return end;
  };

  const { cause, ...failure } = await endAfter("A", () => broken.start({}, { execution: "A", onEnd }));
  assert.deepEqual(failure, { id: "A", outcome: "failed", reason: "failed_items", sequence: 1 });
  assert.match(cause!, /broken/);
  const success = await endAfter("A", () => ending.execution("A").skip("all"));
  assert.deepEqual(success, { id: "A", outcome: "succeeded", sequence: 2 });

  await unserved.enqueue("B", {});
  const run = await ending.closeExecution("B", { onEnd });
  assert.equal((await endAfter("B", () => run.cancel())).outcome, "cancelled");
});

test("runs on the event loop", async (t) => {
  const blobs = temporaryPath(t);
  const large = createApp("large", { blobs });
  const options = { schema: z.object({ text: z.string() }), resultTtlMs: 60_000, incompatibleGraceMs: 1 };
  const job = large.job("job", options, (input) => input.text);
  const echo = large.stage("echo", options, (input) => input.text);
  const numbers = large.stage("numbers", { ...options, results: z.number() }, (_, { results }) =>
    results.toArray().catch(() => []),
  );
  const concat = large.stage("concat", { ...options, results: z.string() }, async (input, { results }) => {
    return input.text + (await results.toArray()).join("");
  });
  const foreign = createApp("foreign").externalStage("echo");
  const select = large.stage("select", { schema: z.object({}), results: true }, async (_, { results }) => {
    let all = "";
    for await (const value of results.of(foreign)) all += value;
    return all;
  });
  t.after((await startMesh({ app: large })).stop);
  const input = (letter: string, size = 2 << 20) => ({ text: letter.repeat(size) });

  await t.test("a result of another version is handed back, even if the handler catches the error", async () => {
    const run = await echo.start({ text: "a" }, { final: numbers.bind({ text: "" }) });
    const { messageId } = (await errorOf(run)).status.failures[0]!;
    const handle = numbers.handle(`queue.${run.id}.large.numbers.${messageId}`);
    await assert.rejects(handle.result(limit), /\(incompatible\).*cannot decode a result of echo/);
  });

  await t.test("a producer sends nothing while the store is unavailable", async (t) => {
    writeFileSync(blobs, "not a directory");
    t.after(() => rmSync(blobs));
    await assert.rejects(echo.start(input("a"), { execution: "none" }), { code: "UNAVAILABLE" });
    await assert.rejects(echo.enqueue("none", input("a")), { code: "UNAVAILABLE" });
    await assert.rejects(large.execution("none").status(), { code: "NOT_FOUND" });
  });

  await t.test("every path carries large values", async () => {
    assert.equal((await (await job.enqueue(input("a"))).result(limit)).length, 2 << 20);
    const run = await echo.start(input("b"), { final: concat.bind(input("c", 40_000)) });
    assert.equal((await run.result(limit)).length, (2 << 20) + 40_000);
    const client = await large.client();
    await client.publishMany([echo.message("E", input("d"))]);
    await client.closeExecution("E", { final: echo.message("E", input("e", 40_000)) });
    assert.equal((await client.waitExecution("E", limit)).acknowledged, 2);
    assert.equal(readdirSync(blobs).length, 9); // five inputs, and the results of all but the last
  });

  await t.test("medium values are stored once half of a start is used", async () => {
    const inputs = Array(20).fill(echo.bind(input("f", 60_000)));
    const run = await large.start(inputs, { final: concat.bind({ text: "" }) });
    assert.equal((await run.result(limit)).length, 20 * 60_000);
    assert.equal((await run.status({ input: true })).input.filter(({ data }) => data.length > 60_000).length, 5);
  });

  await t.test("results can be selected by a stage of another app", async (t) => {
    const subscription = await (await large.client()).workAll("foreign.echo", () => '"theirs"');
    t.after(() => subscription.stop());
    const run = await large.start([foreign.bind({}), echo.bind({ text: "ours" })], { final: select });
    assert.equal(await run.result(limit), "theirs");
  });
});
