// These tests need the program `waybill`. test/api/polyglot provides it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { app, split } from "./late-app.js";
import { until, workerStarter } from "./worker-process.js";

for (const flags of ["--concurrency 2", "--in-process"]) {
  test(`a run reports each late emit of an acknowledged attempt with ${flags}`, async (t) => {
    const startWorker = await workerStarter(t, app, fileURLToPath(new URL("late-app.js", import.meta.url)));
    const worker = await startWorker(flags);
    const [rejected, run] = [await split.start({ fails: true }), await split.start({ fails: false })];
    await until(async () => (await run.status()).failed === 3);
    const { state, failures, warnings } = await run.status();
    assert.deepEqual([state, failures.map(({ route }) => route)], ["succeeded", Array(3).fill("late.item")]);
    assert.match(warnings.join(), /3 messages arrived after the execution had succeeded/);
    await worker.printed(/emitted after its handler had returned/);
    await worker.printed(/refused 3: .*the handler has ended/);
    assert.equal((await rejected.status()).failed, 1);
  });
}
