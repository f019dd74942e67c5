import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { basename } from "node:path";
import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("wordcount");

const Files = z.object({ files: z.array(z.string()) });
export const split = app.stage("split", { schema: Files }, async ({ files }, { execution, emit }) => {
  await mkdir(execution, { recursive: true });
  for (const file of files) emit(count, { file }); // stored only if this handler succeeds
});

const retries = { maxRetries: 3, backoffMs: 500 }; // three failed attempts make a dead letter
const OneFile = z.object({ file: z.string() });
export const count = app.stage("count", { schema: OneFile, ...retries }, async ({ file }, { execution }) => {
  const words = (await readFile(file, "utf8")).match(/\S+/g) ?? [];
  await writeFile(`${execution}/${basename(file)}.count`, `${words.length}`);
});

export const total = app.stage("total", { schema: z.object({}) }, async (_, { execution }) => {
  let words = 0;
  for (const part of await readdir(execution)) {
    if (part.endsWith(".count")) words += Number(await readFile(`${execution}/${part}`, "utf8"));
  }
  await writeFile(`${execution}/total`, `${words} words\n`);
});
