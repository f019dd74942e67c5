// These tests send several runs to one real handler process. They need no mesh.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { LazyAbort } from "../src/client/delivery.js";
import type { WireDelivery } from "../src/wire/frames.js";
import { ProcessPool } from "../src/worker/pool.js";
import { bulky, quick } from "./worker-app.js";
import { temporaryPath, until } from "./worker-process.js";

const path = fileURLToPath(new URL("worker-app.js", import.meta.url));
const log = { debug() {}, info() {}, warn() {}, error() {} };
const { source } = quick.spec;

/** Starts a pool with one process, and runs fast jobs with the number 0 until that process has room for three. */
async function setUp(t: TestContext, limits: { maxMemory?: number } = {}) {
  const file = temporaryPath(t);
  process.env.STARTS = file;
  const options = { path, concurrency: 1, killAfterMs: 0, minLoadTimeoutMs: 60_000, ...limits };
  const pool = new ProcessPool(new Map([[source, {}]]), options, { log }, t.signal);
  t.after(() => pool.close());
  await pool.ready();
  const run = async (n: number, fault = "", abort = new LazyAbort(), startBy = Infinity) => {
    const data = Buffer.from(JSON.stringify({ n, fault }));
    const wire = { id: "", token: "", attempt: 1, timeoutMs: 0, headers: {}, data } as WireDelivery;
    const invocation = { source, origin: {}, wire, maxPayload: 1 << 20, startBy };
    const control = { abort, reportProgress() {}, reportStack() {} };
    return (await pool.run(invocation, control, () => () => {})).outcome;
  };
  const room = () => pool.limitsOf(source)[0]?.freeSlots as number;
  assert.equal(room(), 1);
  for (let i = 0; room() < 3; i++) assert.deepEqual([await run(0), i < 10_000], ["acknowledged", true]);
  const started = () => readFileSync(file, "utf8").split("\n").map(Number).filter(Boolean);
  /** Runs the job 9, after which the process has either started or skipped all earlier ones. */
  const allStarts = async () => {
    await until(() => room() > 0);
    assert.equal(await run(9), "acknowledged");
    return started();
  };
  return { run, room, started, allStarts };
}

for (const [fault, outcome, limits] of [
  ["die", "failed", {}],
  ["pause", "acknowledged", {}],
  ["leak", "acknowledged", { maxMemory: 350 << 20 }],
] as const) {
  test(`the runs behind one with the fault ${fault} are taken back, and never start`, async (t) => {
    const { run, allStarts } = await setUp(t, limits);
    assert.deepEqual(await Promise.all([run(1, fault), run(2), run(3)]), [outcome, "declined", "declined"]);
    assert.deepEqual(await allStarts(), [1, 9]);
  });
}

test("a blocked process loses the runs behind its handler, and gets no more until it is replaced", async (t) => {
  const { run, room, started, allStarts } = await setUp(t);
  const abort = new LazyAbort();
  const stuck = run(1, "stick", abort);
  assert.deepEqual(await Promise.all([run(2), run(3)]), ["declined", "declined"]);
  assert.deepEqual([room(), await run(4)], [1, "declined"]);
  await until(() => started().includes(1));
  abort.abort("cancelled", "");
  assert.equal(await stuck, "revoked");
  assert.deepEqual(await allStarts(), [1, 9]);
});

test("a set-up hook that alone exceeds the memory limit is reported with both sizes", async (t) => {
  process.env.SETUP_MIB = "400";
  t.after(() => delete process.env.SETUP_MIB);
  const options = { path, concurrency: 1, killAfterMs: 0, minLoadTimeoutMs: 60_000, maxMemory: 350 << 20 };
  const pool = new ProcessPool(new Map([[bulky.spec.source, {}]]), options, { log }, t.signal);
  t.after(() => pool.close());
  await assert.rejects(pool.ready(), /set-up hooks alone use [4-9]\d\d MiB: raise --max-memory, which is 350 MiB/);
  assert.deepEqual([pool.isBroken, pool.limitsOf(bulky.spec.source)[0]?.freeSlots], [true, 0]);
});

test("a process skips a run whose time has passed, and all behind it", async (t) => {
  const { run, allStarts } = await setUp(t);
  const runs = [run(1), run(2, "", new LazyAbort(), performance.now()), run(3)];
  assert.deepEqual(await Promise.all(runs), ["acknowledged", "declined", "declined"]);
  assert.deepEqual(await allStarts(), [1, 9]);
});

test("cancelling a waiting run does not kill the handler before it", async (t) => {
  const { run, allStarts } = await setUp(t);
  const abort = new LazyAbort();
  const runs = [run(1, "pause"), run(2, "", abort)];
  abort.abort("cancelled", "");
  assert.deepEqual(await Promise.all(runs), ["acknowledged", "revoked"]);
  assert.deepEqual(await allStarts(), [1, 9]);
});
