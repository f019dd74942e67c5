// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { job } from "../src/index.js";
import { runHandler } from "../src/testing.js";
import { app, ended, first, work } from "./job-ends-app.js";
import { workerStarter } from "./worker-process.js";

const state = { step: 1, account: 9007199254740993n };
const idOf = (handle: { id: string }) => handle.id.split(".").at(-1);

test("jobs report their ends", async (t) => {
  const startWorker = await workerStarter(t, app, fileURLToPath(new URL("job-ends-app.js", import.meta.url)));
  const onEnd = ended.bind({ text: "own", size: 9007199254740993n });
  const early = await work.enqueue({ how: "return" }, { onEnd }); // it creates both queues
  const worker = await startWorker("--concurrency 3 --kill-after 0.1");
  await worker.printed(new RegExp(`end of ${idOf(early)}: tracked.work succeeded own 9007199254740993`));

  await t.test("each death has one ending and one error record", async () => {
    const ids: Record<string, string | undefined> = {};
    for (const how of ["throw", "sleep", "loop", "kill"]) {
      ids[how] = idOf(await work.enqueue({ how }, { labels: { how } }));
    }
    const options = { onEnd: ended.bind({ text: "default" }), labels: { how: "undecodable" } };
    const to = job("tracked.work", "tracked", "tracked.work");
    ids.undecodable = (await (await app.client()).publish(to, "[]", options)).messageId;
    for (const [how, id] of Object.entries(ids)) {
      await worker.printed(new RegExp(`end of ${id}: tracked.work failed default`));
      await worker.printed(new RegExp(`message is dead-lettered .*${id}.*"label.how":"${how}".*"isError":true`));
    }
    assert.equal(worker.output().match(/message is dead-lettered/g)?.length, 5);
    assert.equal(worker.output().match(/ failed default/g)?.length, 5);
  });

  await t.test("labels reach follow-ups, and only a success sets the state", async () => {
    const labels = { ticket: "47 & 11" };
    const run = await first.start({}, { labels, onEnd: ended.bind({ text: "run" }) });
    const status = await run.wait({ timeoutMs: 60_000 });
    assert.deepEqual([status.labels, status.stateValue, status.failures[0]?.error], [labels, state, "47 & 11"]);
    const [runs, letters] = [
      await Array.fromAsync(app.runs({ labels })),
      await Array.fromAsync(app.deadLetters({ labels })),
    ];
    assert.deepEqual(
      [runs.map((found) => found.execution), letters.map((letter) => letter.labels)],
      [[run.id], [labels]],
    );
    await worker.printed(new RegExp(`end of ${run.id}: undefined failed run`));
  });
});

test("invalid labels and endings are refused at the call", async () => {
  await assert.rejects(work.enqueue({ how: "" }, { labels: { "a b": "1" } }), /INVALID_ARGS.*label name/);
  await assert.rejects(first.start({}, { labels: { a: "x".repeat(256) } }), /LIMIT_EXCEEDED/);
  // The job has a default, which must not hide the invalid value.
  await assert.rejects(work.enqueue({ how: "" }, { onEnd: null as never }), /INVALID_ARGS.*invalid onEnd null/);
  await assert.rejects(first.start({}, { onEnd: null as never }), /INVALID_ARGS.*invalid onEnd null/);
  assert.throws(() => ended.bind({ text: 1 as never }), /INVALID_ARGS.*args\.text/);
  assert.deepEqual((await runHandler(first, {})).state, state);
});
