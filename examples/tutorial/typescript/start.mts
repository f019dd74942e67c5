import { readFileSync } from "node:fs";
import { RunError } from "@waybill-mq/client";
import { app, split, total } from "./wordcount.mts";

const [execution, ...files] = process.argv.slice(2);
const texts = files.map((file) => readFileSync(file, "utf8"));
const run = await split.start({ texts }, { final: total, execution });
try {
  const { words, skipped } = await run.result();
  console.log(`${words} words, ${skipped} skipped`);
} catch (error) {
  if (!(error instanceof RunError)) throw error;
  console.log(error.detail);
}
await app.close();
