// The application of typescript_runtimes_test.go. Its values are large enough for the blob store.

import { createApp } from "@waybill-mq/client";

export const app = createApp("runtimes", { blobs: "s3://bucket/runtimes" });

const kept = { resultTtlMs: 60_000, maxRetries: 1 };
const echo = app.job("echo", kept, ({ text }) => text);
const hang = app.job("hang", { ...kept, timeoutMs: 500 }, () => {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000);
});
const count = app.stage("count", {}, ({ word }) => word.length);
const total = app.stage("total", { results: true }, async (_, { results }) => {
  return (await results.toArray()).reduce((sum, n) => sum + n, 0);
});
const split = app.stage("split", {}, ({ text }, { after, emit }) => {
  return after(total, {}, async () => {
    for (const word of await Promise.resolve(text.split(" "))) emit(count, { word });
  });
});

/** Returns "100000 timeout 8". */
export async function produce() {
  const text = await (await echo.enqueue({ text: "x".repeat(100_000) })).result();
  const { reason } = await (await hang.enqueue({})).wait();
  const letters = await (await split.start({ text: "one three" }, { final: total })).result();
  await app.close();
  return `${text.length} ${reason} ${letters}`;
}
