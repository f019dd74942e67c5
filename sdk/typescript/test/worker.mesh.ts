// These tests run waybill-worker, and need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { defaultLogger } from "../src/wire/logger.js";
import { ProcessPool } from "../src/worker/pool.js";
import { act, app, careless, hang, hasty, pauseWorker, quick, split, square } from "./worker-app.js";
import { command, temporaryPath, until, workerStarter } from "./worker-process.js";

const module = fileURLToPath(new URL("worker-app.js", import.meta.url));
const setUp = (t: TestContext) => workerStarter(t, app, module);
const stateOf = (pid: string) => spawnSync("ps", ["-o", "stat=", "-p", pid], { encoding: "utf8" }).stdout.trim();
const untilEnded = (pid: string) => until(() => /^(Z|$)/.test(stateOf(pid)));
const run = async (action: string, ms = 0) => (await act.enqueue({ action, ms })).result();

for (const flags of ["--concurrency 2", "--in-process"]) {
  test(`jobs that were enqueued before any worker, and a pipeline, run with ${flags}`, async (t) => {
    const startWorker = await setUp(t);
    const traceId = "1".repeat(32);
    const early = await act.enqueue(
      { action: "ok" },
      { headers: { traceparent: `00-${traceId}-${"2".repeat(16)}-01` } },
    );
    const client = await app.client();
    const invalid = (await client.enqueue("test.act", "test.act", [7])).handle;
    await split.enqueue("E", { count: 20 });
    await client.closeExecution("E", { final: square.message("E", { n: 0 }) });
    await startWorker(flags);
    assert.equal((await act.handle(early.id).result()).traceId, traceId);
    await assert.rejects(invalid.result(), /rejected\): the payload is not an object/);
    const { state, acknowledged } = await client.waitExecution("E");
    assert.deepEqual({ state, acknowledged }, { state: "succeeded", acknowledged: 22 });
    assert.equal(await (await square.enqueue("F", { n: 3 })).result(), 9);
    await assert.rejects(client.call("test", "test.act", {}), { code: "UNSUPPORTED" });
  });
}

test("a run fails if a stage emits after it has returned, but not because of an idle timer", async (t) => {
  await (await setUp(t))("--concurrency 1");
  for (const from of ["timer", "promise", "caught promise", "thread"]) {
    await assert.rejects((await careless.start({ from })).result(), /has failed.*the handler has ended/, from);
  }
  await (await careless.start({ from: "nowhere" })).result();
});

test("a handler that blocks for 20 s runs once, and its worker stays ready", async (t) => {
  const startWorker = await setUp(t);
  const first = await startWorker("--concurrency 1 --health 127.0.0.1:0");
  const handle = await act.enqueue({ action: "block", ms: 20_000 });
  await first.printed(/started block/);
  const second = await startWorker("--concurrency 1");
  assert.equal(await first.check("/readyz"), 200);
  assert.equal((await handle.status()).progress, "block");
  await handle.result();
  assert.equal((first.output() + second.output()).match(/started/g)?.length, 1);
});

test("a handler is killed after its timeout, and no other message loses an attempt", async (t) => {
  const worker = await (await setUp(t))("--concurrency 1 --kill-after 0.1", { LOAD_MS: "2500" });
  const hung = await hasty.enqueue({ ms: 600_000 });
  const pid = Number(await worker.printed(/started hasty (\d+)/));
  const others = [await hasty.enqueue({ ms: 0 }), await act.enqueue({ action: "ok" })];
  await assert.rejects(hung.result(), /dead-lettered \(timeout\)/);
  for (const other of others) await other.result();
  assert.throws(() => process.kill(pid, 0), { code: "ESRCH" });
  await untilEnded(await worker.printed(/subprocess (\d+)/));
  await worker.printed(/message is dead-lettered.*job\W+test\.hasty.*outcome\W+timeout/);
});

test("a stall of the worker's own process is not part of a timeout", async (t) => {
  const worker = await (await setUp(t))("--concurrency 1");
  const handle = await pauseWorker.enqueue({});
  await until(() => stateOf(worker.pid).startsWith("T"));
  await setTimeout(2200); // longer than the timeout
  worker.signal("SIGCONT");
  await handle.result();
});

for (const [FAULT, error] of [
  ["throws", /"Error: broken on purpose/],
  ["renames", /no longer declares test\.hang/],
] as const) {
  test(`the health check reports an app that ${FAULT} in a new process, and the worker recovers`, async (t) => {
    const env = { BROKEN_IF: temporaryPath(t), FAULT };
    const worker = await (await setUp(t))("--concurrency 1 --max-runs 1 --health 127.0.0.1:0", env);
    writeFileSync(env.BROKEN_IF, "");
    await run("ok");
    const waiting = await hasty.enqueue({ ms: 0 });
    await until(async () => (await worker.check("/healthz")) === 503);
    await worker.printed(error);
    rmSync(env.BROKEN_IF);
    await waiting.result();
    assert.equal(await worker.check("/healthz"), 200);
  });
}

test("a pool is broken while its app hangs in a new process, and recovers", async (t) => {
  const BROKEN_IF = temporaryPath(t);
  Object.assign(process.env, { BROKEN_IF, FAULT: "hangs" });
  const error = t.mock.fn();
  const options = { path: module, concurrency: 1, killAfterMs: 0, minLoadTimeoutMs: 0 };
  const pool = new ProcessPool(
    new Map([[act.spec.source, {}]]),
    options,
    { log: { ...defaultLogger, error } },
    t.signal,
  );
  t.after(() => pool.close());
  await pool.ready();
  writeFileSync(BROKEN_IF, "");
  const [pid] = spawnSync("pgrep", ["-P", `${process.pid}`, "-f", "tinypool"], { encoding: "utf8" }).stdout.split("\n");
  process.kill(parseInt(pid as string, 10), "SIGKILL");
  await until(() => pool.isBroken);
  assert.match(JSON.stringify(error.mock.calls[0]?.arguments), /has not loaded within/);
  rmSync(BROKEN_IF);
  await until(() => !pool.isBroken);
});

test("a blocked handler and its subprocess end when the worker is killed", async (t) => {
  const worker = await (await setUp(t))("--concurrency 1");
  const { pid } = await run("ok");
  await act.enqueue({ action: "stick" });
  const subprocess = await worker.printed(/subprocess (\d+)/);
  process.kill(Number(worker.pid), "SIGKILL");
  await untilEnded(String(pid));
  await untilEnded(subprocess);
});

const linuxOnly = { skip: process.platform !== "linux" && "it needs /proc" };
test("a subprocess ends when its handler's process is killed", linuxOnly, async (t) => {
  const worker = await (await setUp(t))("--concurrency 1");
  await assert.rejects(run("die"), /process has exited/);
  await untilEnded(await worker.printed(/subprocess (\d+)/));
});

test("a process that dies before its handler starts consumes no attempt", async (t) => {
  await (await setUp(t))("--concurrency 1");
  const { pid } = await run("ok");
  process.kill(pid, "SIGSTOP");
  const handle = await act.enqueue({ action: "ok" });
  await until(async () => (await handle.status()).state === "running");
  process.kill(pid, "SIGKILL");
  await handle.result();
});

test("the health check reports hung handlers in the worker's process", async (t) => {
  const worker = await (await setUp(t))("--in-process --concurrency 1 --health 127.0.0.1:0");
  await hang.enqueue({});
  await until(async () => (await worker.check("/healthz")) === 503);
});

test("a handler is requeued after the drain timeout", async (t) => {
  const worker = await (await setUp(t))("--concurrency 1 --drain-timeout 0");
  const handle = await act.enqueue({ action: "long", ms: 20_000 });
  await worker.printed(/started long/);
  worker.signal("SIGTERM");
  assert.deepEqual(await worker.exited, [0, null], worker.output());
  assert.equal((await handle.status()).state, "ready");
});

test("a crash, a leak or a stray error replaces only the process, and fails only its cause", async (t) => {
  const worker = await (await setUp(t))("--concurrency 1 --max-memory 350 --max-runs 3");
  await assert.rejects(run("exit"), /process has exited/);
  await untilEnded(await worker.printed(/subprocess (\d+)/));
  await assert.rejects(run("float", 600_000), /floating/);
  const pids = [];
  for (const action of ["leak", "leave", "wait", "ok", "ok", "ok", "ok"]) {
    pids.push((await run(action, action === "wait" ? 500 : 0)).pid);
  }
  assert.deepEqual(
    pids.map((pid, _, all) => all.indexOf(pid)),
    [0, 1, 1, 3, 3, 3, 6],
  );
  await worker.printed(/uncaught exception outside a handler.*left over/);
});

test("killing, blocking or recycling a process consumes no attempt of the jobs behind it", async (t) => {
  const STARTS = temporaryPath(t);
  const startWorker = await setUp(t);
  const faults: Record<number, string> = { 150: "die", 300: "stick", 450: "pause", 600: "leak" };
  const numbers = Array.from({ length: 1000 }, (_, n) => n);
  const handles = await Promise.all(numbers.map((n) => quick.enqueue({ n, fault: faults[n] ?? "" })));
  const worker = await startWorker("--concurrency 1 --kill-after 0 --max-runs 300 --max-memory 350", { STARTS });
  const dead = [];
  for (const [n, handle] of handles.entries()) if ((await handle.wait()).state !== "succeeded") dead.push(n);
  assert.deepEqual(dead, [150, 300]);
  // Each job has started once, and none has overtaken another.
  assert.deepEqual(readFileSync(STARTS, "utf8").trim().split("\n").map(Number), numbers);
  assert.equal(worker.output().match(/killing a handler/g)?.length, 1);
});

test("a shutdown waits for handlers, and a later SIGINT requeues them without an attempt", async (t) => {
  const worker = await (await setUp(t))("--concurrency 3 --health 127.0.0.1:0");
  const enqueue = (action: string, ms: number) => act.enqueue({ action, ms });
  const aborted = [await enqueue("long", 600_000), await enqueue("block", 600_000)];
  const short = await enqueue("short", 2000);
  await worker.printed(/(started.*){3}/s);
  worker.signal("SIGTERM");
  await worker.printed(/shutting down/);
  assert.deepEqual([await worker.check("/healthz"), await worker.check("/readyz")], [200, 503]);
  await short.result();
  const interrupts = setInterval(() => worker.signal("SIGINT"), 200); // those of the first second have no effect
  await worker.exited.finally(() => clearInterval(interrupts));
  assert.deepEqual(await worker.exited, [0, null], worker.output());
  for (const handle of aborted) {
    const { state, attempt } = await handle.status();
    assert.deepEqual({ state, attempt }, { state: "ready", attempt: 1 });
  }
});

for (const flags of ["--concurrency 1 --max-memory 2GiB", "--in-process --drain-timeout 1m30s"]) {
  test(`a repeated SIGTERM lets the job finish and its file be written with ${flags}`, async (t) => {
    const path = temporaryPath(t);
    const worker = await (await setUp(t))(flags, { REPORT: path });
    const handle = await act.enqueue({ action: "report", ms: 1000 });
    await worker.printed(/started report/);
    worker.signal("SIGTERM");
    await worker.printed(/shutting down/);
    worker.signal("SIGTERM");
    assert.deepEqual(await worker.exited, [0, null], worker.output());
    // No worker is left, so only the outcome that the mesh is storing can end the wait.
    assert.equal((await handle.wait({ timeoutMs: 10_000 })).state, "succeeded");
    assert.equal(readFileSync(path, "utf8"), "line\n".repeat(5));
  });
}

test("invalid flags and modules are refused", () => {
  for (const [args, code, message] of [
    [[module, "--concurrency", "x"], 2, /invalid --concurrency "x"/],
    [[module, "--in-process", "--max-runs", "1"], 2, /omit --in-process/],
    [[module, "--kill-after", "5"], 2, /seconds from 0 to 4/],
    [[fileURLToPath(new URL("fake.js", import.meta.url))], 1, /exports no app/],
    [
      [module, "--concurrency", "1", "--max-memory", "1"],
      1,
      /INVALID_ARGS.*use \d+ MiB: raise --max-memory, which is 1 /,
    ],
    [["missing.js"], 1, /does not exist/],
    [[fileURLToPath(new URL("../../README.md", import.meta.url))], 1, /compile the module to JavaScript/],
  ] as const) {
    const { status, stderr } = spawnSync(process.execPath, [command, ...args], { encoding: "utf8" });
    assert.match(stderr, message);
    assert.equal(status, code);
  }
});
