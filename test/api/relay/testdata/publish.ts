// Runs the transactions that sdk_test.go describes. Arguments: DRIVER URL TRACEPARENT.

import assert from "node:assert/strict";
import { ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { job, publishTx, queue, topic, withContext } from "@waybill-mq/client";
import pg from "pg";

const [driver = "", connectionString, traceparent = ""] = process.argv.slice(2);
const [, traceId = "", spanId = ""] = traceparent.split("-");
const pool = new pg.Pool({ connectionString });
const tx = await pool.connect();
const mail = job("default", "shop", "mail::send");

await withContext(trace.setSpanContext(ROOT_CONTEXT, { traceId, spanId, traceFlags: 1 }), async () => {
  for (const outside of [pool, tx]) await assert.rejects(publishTx(outside, mail, "1"), /INVALID_ARGS.*no transaction/);

  await tx.query("BEGIN");
  await publishTx(tx, queue("e", "r"), "rolled back");
  await tx.query("ROLLBACK");

  await tx.query("BEGIN");
  await assert.rejects(publishTx(tx, mail, "NaN"), { code: "INVALID_ARGS" });
  await assert.rejects(publishTx(tx, mail, "", { headers: { "Nats-X": "1" } }), { code: "RESERVED_HEADER" });
  await assert.rejects(publishTx(tx, mail, "", { headers: { a: "\ud800" } }), { code: "INVALID_ARGS" });
  const input = JSON.stringify(driver);
  console.log(await publishTx(tx, mail, input, { jobReceipt: "r-1", uniqueKey: driver, replace: true }));
  const options = { group: "g", priority: 7, headers: { note: `ü"'%s` }, delayMs: 1, ttlMs: 3600_000 };
  await publishTx(tx, queue("e", "r"), Uint8Array.of(0, 0xff, 0x5c), options);
  await publishTx(tx, topic("orders.created"), "", { dedupId: driver });
  await tx.query("COMMIT");
});
tx.release();
await pool.end();
