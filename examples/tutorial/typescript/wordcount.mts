import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("wordcount");

const Texts = z.object({ texts: z.array(z.string()) });
export const split = app.stage("split", { schema: Texts }, ({ texts }, { emit }) => {
  for (const text of texts) emit(count, { text }); // stored only if this handler succeeds
});

const retries = { maxRetries: 3, backoffMs: 500 }; // three failed attempts make a dead letter
export const count = app.stage("count", { schema: z.object({ text: z.string() }), ...retries }, ({ text }) => {
  if (text.includes("\0")) throw new Error("not a text file");
  return text.match(/\S+/g)?.length ?? 0;
});

export const total = app.stage("total", { schema: z.object({}), results: z.number() }, async (_, { results }) => {
  let words = 0;
  for await (const result of results) words += result;
  return { words, skipped: results.skipped };
});
