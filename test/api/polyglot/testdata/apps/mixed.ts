// The TypeScript part of the application of mixed_app_test.go. As a program, it starts a run.
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("mixed", { blobs: process.env.BLOBS });

const tenant = "typescript";
const [nextSplit, nextEcho] = [app.externalStage("split_go"), app.externalStage("echo_go")];
const nextJoin = app.externalStage("join_go", { results: true, resultSchema: z.string() });
const page = app.externalStage("page", { onceField: "url" });
const row = app.externalStage("row", { onceField: "id", schema: z.object({ id: z.coerce.bigint() }) });

const Split = z.object({ text: z.string(), depth: z.number() });
app.stage("split_typescript", { schema: Split }, ({ text, depth }, { after, emit }) => {
  after(nextJoin, {}, () => {
    emit(nextEcho, { text, tenant });
    if (depth > 1) emit(nextSplit, { text, depth: depth - 1 });
  });
});

const Echo = z.object({ text: z.string(), tenant: z.string() });
app.stage("echo_typescript", { schema: Echo, groupField: "tenant" }, ({ text }, { delivery }) => `${delivery.group}:${text}`);

app.stage("join_typescript", { schema: z.object({}), results: z.string() }, async (_, { results }) => {
  const parts: string[] = [];
  for await (const [stage, value] of results.entries()) parts.push(`${stage}(${value})`);
  return parts.sort().join(" ");
});

const Grow = z.object({ size: z.number(), emits: z.boolean() });
app.stage("grow_typescript", { schema: Grow }, ({ size, emits }, { emit }) => {
  const text = "x".repeat(size);
  return emits ? emit(nextEcho, { text, tenant }) : text;
});

const Links = z.object({ urls: z.array(z.string()), ids: z.array(z.coerce.bigint()) });
app.stage("links_typescript", { schema: Links }, ({ urls, ids }, { emit }) => {
  for (const url of urls) emit(page, { url });
  for (const id of ids) emit(row, { id });
});

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const run = await nextSplit.start({ text: readFileSync(0, "utf8"), depth: 3 }, { final: nextJoin });
  process.stdout.write(await run.result());
  await app.close();
}
