// The application of job-ends.mesh.ts. It prints its reports and its error records.

import { z } from "zod";
import { createApp, RunEnd } from "../src/index.js";

const ignore = () => {};
const error = (message: string, { err, ...fields }: Record<string, unknown>) =>
  console.log(`${message} ${JSON.stringify({ ...fields, isError: err instanceof Error })}`);
const info = (message: string) => console.log(message);

export const app = createApp("tracked", { logger: { debug: ignore, info, warn: info, error } });

const note = z.object({ text: z.string(), size: z.coerce.bigint().optional() });

export const ended = app.job("ended", { schema: RunEnd.with(note) }, ({ id, job, outcome, args }) => {
  console.log(`end of ${id}: ${job} ${outcome} ${args.text} ${args.size}`);
});

export const work = app.job(
  "work",
  { schema: z.object({ how: z.string() }), maxRetries: 1, timeoutMs: 3000, onEnd: ended.bind({ text: "default" }) },
  async ({ how }) => {
    if (how === "throw") throw new Error("no such document");
    if (how === "sleep") await new Promise(ignore);
    while (how === "loop");
    if (how === "kill") process.kill(process.pid, "SIGKILL");
  },
);

const second = app.stage("second", { maxRetries: 1 }, (_, { delivery, setState }) => {
  setState({ step: 2 });
  throw new Error(delivery.labels.ticket);
});

export const first = app.stage("first", {}, (_, { emit, setState }) => {
  setState({ step: 1, account: 9007199254740993n });
  emit(second, {});
});
