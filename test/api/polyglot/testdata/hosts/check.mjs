// Uses the build of app.cts in its argument from an ES module. A worker must run the same build.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { connect, createApp, ResultError } from "@waybill-mq/client";

const { app, next, rejectOne } = createRequire(import.meta.url)(process.argv[2]);

assert.equal(await (await next.enqueue({ id: 2n ** 53n })).result(), 9007199254740993n);
await assert.rejects(
  (await next.enqueue({ id: -(2n ** 53n) })).result(),
  (error) => error instanceof ResultError && error.status.reason === "rejected",
);
await assert.rejects(createApp("s3", { blobs: "s3://bucket" }).client(), /npm install @aws-sdk\/client-s3/);
const client = await connect(process.env.WAYBILL_NATS);
const { reason, error } = await rejectOne(client, "E");
assert.deepEqual([reason, error], ["rejected", "foreign"]);
await Promise.all([client.close(), app.close()]);
