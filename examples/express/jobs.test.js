import assert from "node:assert/strict";
import { test } from "node:test";
import { runHandler, startMesh } from "@waybill-mq/client/testing";
import { app, countWords } from "./jobs.js";

test("the handler counts words, without a mesh", async () => {
  const { result, progress } = await runHandler(countWords, { text: "a b\n\nB", top: 1 });
  assert.deepEqual(result, [["b", 2]]);
  assert.deepEqual(progress.at(-1), { done: 2, of: 2 });
});

test("the job runs on a real mesh", async (t) => {
  t.after((await startMesh({ app })).stop);
  const handle = await countWords.enqueue({ text: "a" });
  assert.deepEqual(await handle.result(), [["a", 1]]);
});
