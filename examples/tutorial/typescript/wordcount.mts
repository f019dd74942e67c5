import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { basename } from "node:path";
import { createApp } from "@waybill-mq/client";

export const app = createApp();

export const split = app.stage("split", {}, async ({ files }: { files: string[] }, { execution, emit }) => {
  await mkdir(execution, { recursive: true });
  for (const file of files) emit(count, { file }); // stored only if this handler succeeds
});

const retries = { maxRetries: 3, backoffMs: 500 }; // three failed attempts make a dead letter
export const count = app.stage("count", retries, async ({ file }: { file: string }, { execution }) => {
  const words = (await readFile(file, "utf8")).match(/\S+/g) ?? [];
  await writeFile(`${execution}/${basename(file)}.count`, `${words.length}`);
});

export const total = app.stage("total", {}, async (_: {}, { execution }) => {
  let words = 0;
  for (const part of await readdir(execution)) {
    if (part.endsWith(".count")) words += Number(await readFile(`${execution}/${part}`, "utf8"));
  }
  await writeFile(`${execution}/total`, `${words} words\n`);
});
