// Runs the steps that close_test.go describes. Arguments: DATABASE MESH.

import assert from "node:assert/strict";
import { createApp, publishTx } from "@waybill-mq/client";
import pg from "pg";

const [connectionString, url] = process.argv.slice(2);
const app = createApp("count", { url });
const item = app.externalStage("item");
const total = app.externalStage("total", { results: true });

const tx = new pg.Client({ connectionString });
await tx.connect();
await item.enqueue("count-typescript", {});
await tx.query("BEGIN");
const { to, data } = item.message("count-typescript", {});
for (let i = 0; i < 99; i++) await publishTx(tx, to, data);
await assert.rejects(app.closeExecution("count-typescript"), { code: "CONFLICT" });
const runs = [await app.closeExecutionTx(tx, "count-typescript", { final: total }), await item.startTx(tx, {})];
await tx.query("COMMIT");
await tx.end();
for (const run of runs) await assert.rejects(run.result({ timeoutMs: 300 }), /TIMEOUT.*waybill_outbox/);
console.log("inserted");
assert.deepEqual(await Promise.all(runs.map((run) => run.result())), [100, 1]);
await app.close();
