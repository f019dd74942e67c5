// Runs the transactions that start_test.go describes. Argument: URL.

import { createApp, type RunEnd } from "@waybill-mq/client";
import pg from "pg";

const app = createApp("shop");
const split = app.externalStage<{ name: string }>("split");
const report = app.externalStage("report", { results: true });
const finished = app.externalJob<RunEnd>("finished");

const tx = new pg.Client({ connectionString: process.argv[2] });
await tx.connect();
await tx.query("BEGIN");
await split.startTx(tx, { name: "" }, { execution: "rolled-back" });
await tx.query("ROLLBACK");

await tx.query("BEGIN");
const run = await split.startTx(tx, { name: "typescript" }, { final: report, onEnd: finished });
await tx.query("COMMIT");
console.log(run.id);
await tx.end();
