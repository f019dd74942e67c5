// The pipeline of runs.mesh.ts.

import { z } from "zod";
import { createApp, RejectError, type Stage } from "../src/index.js";

export const app = createApp("runs");

const schema = z.object({ n: z.number() });

export const leaf = app.stage("leaf", { schema, maxFailed: 1 }, ({ n }) => (n < 0 ? new RejectError("negative") : n));

export const sum = app.stage("sum", { schema: z.object({}), results: z.number() }, async (_, { results }) => {
  let total = 0;
  for await (const n of results) total += n;
  return total;
});

/** Emits a binary tree of joins with the depth n, whose leaves return 1. */
export const tree = app.stage("tree", { schema }, ({ n }, { after, emit }) => {
  after(sum, {}, () => {
    for (let i = 0; i < 2; i++) {
      if (n > 1) emit(tree, { n: n - 1 });
      else emit(leaf, { n });
    }
  });
});

export const ring = app.stage("ring", { schema, onceField: "n" }, ({ n }, { emit }) => {
  emit(ring, { n: (n + 1) % 3 });
  return n;
});

export const text = app.stage("text", { schema }, ({ n }) => "x".repeat(n));

export const length = app.stage("length", { schema: z.object({}), results: true }, async (_, { results }) => {
  let total = 0;
  for await (const value of results.of(text)) total += value.length;
  return [total, (await results.toArray()).length];
});

export const report = app.stage("report", { schema: z.object({}), results: true }, async (_, { results }) => {
  const values: string[] = [];
  for await (const [stage, value] of results.entries()) values.push(`${stage} ${value}`);
  return { values: values.sort(), skipped: results.skipped };
});

/** Holds a report until the signal `approval`, or for n milliseconds if n is not 0. */
export const review = app.stage("review", { schema }, ({ n }, { emitOn }) => {
  emitOn("approval", report, {}, { timeoutMs: n || undefined });
});

/** Returns the first result of the stage `report`. */
export const first = app.stage("first", { schema: z.object({}), results: true }, async (_, { results }) => {
  for await (const value of results.of(report)) return value;
  return undefined;
});

export const done = app.stage("done", { schema: z.object({}) }, () => "done");

/** Returns a value that JSON lacks. If n is not 0, so does the member of its own join. */
export const save = app.stage("save", { schema }, ({ n }, { after, emit }) => {
  if (n) after(done, {}, () => emit(save, { n: 0 }));
  return new Response();
});

/** Collects the values of the signals `message` until the signal `bye`. */
export const chat: Stage<{ history: string[] }, unknown> = app.stage(
  "chat",
  { schema: z.object({ history: z.array(z.string()) }), results: true },
  async ({ history }, { results, emitOn }) => {
    if (results.signal === "bye") return history.join(" ");
    return emitOn(["message", "bye"], chat, { history: [...history, ...(await results.toArray()).map(String)] });
  },
);
export const openChat = app.stage("open-chat", { schema: z.object({}) }, (_, { emitOn }) => {
  emitOn(["message", "bye"], chat, { history: [] });
});
