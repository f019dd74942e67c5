// The app for waybill-worker and the processor for BullMQ. As a program, it is BullMQ's worker (`work`) or the producer
// of either system (`produce`), which answers each line of its input with the items per second of one measurement.

import { equal } from "node:assert/strict";
import { realpathSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { createApp } from "@waybill-mq/client";
import type { Job, Queue } from "bullmq";

interface Input {
  data: string;
}

interface Item {
  n: number;
}

/** Calls step from a number of concurrent loops. */
interface Workload {
  callers: number;
  step(): unknown;
  /** The default is 1. */
  itemsPerStep?: number;
  /** Reports whether the server has recorded the completion of all steps so far. By default, a step includes that. */
  isDone?(steps: number): Promise<boolean>;
  /** Runs after each measurement. */
  reset?(): Promise<unknown>;
}

const { workload, isPeer, isolation, concurrency, durationMs, server } = JSON.parse(process.env["SCENARIO"] as string);
const stages = workload === "pipeline" ? 3 : 1;
const input = { data: "x".repeat(workload === "pipeline" ? 1024 : 128) };
const callers = 64;
const width = 1000; // of a fan-out
const sumOfSquares = ((width - 1) * width * (2 * width - 1)) / 6;
const timeoutMs = 120_000;

/** Returns an input whose JSON has about 64 KiB. */
function newRecords() {
  const record = (id: number) => ({
    id,
    name: `Customer ${id}`,
    email: `customer${id}@example.com`,
    balance: id + 0.25,
    active: id % 2 === 0,
    tags: ["new", "retail"],
  });
  return { records: Array.from({ length: 540 }, (_, id) => record(id)) };
}

async function awaitOften(): Promise<void> {
  for (let i = 0; i < 1000; i++) await Promise.resolve(i);
}

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

export const app = createApp("bench");

/** Declares only the handlers of the selected workload. */
async function waybillWorkload(): Promise<Workload> {
  const isDone = async (steps: number) => {
    const { queues } = (await (await fetch(`${server}/api/v1/queues`)).json()) as {
      queues: { counters?: Record<string, number> }[];
    };
    return sum(queues.map(({ counters }) => counters?.["acknowledged"] ?? 0)) === steps * stages;
  };
  switch (workload) {
    case "jobs":
    case "awaits": {
      const job = app.job("job", {}, (_: Input) => (workload === "awaits" ? awaitOften() : undefined));
      return { callers, step: () => job.enqueue(input), isDone };
    }
    case "pipeline": {
      const third = app.stage("third", {}, (_: Input) => {});
      const second = app.stage("second", {}, (item: Input, { emit }) => emit(third, item));
      const first = app.stage("first", {}, (item: Input, { emit }) => emit(second, item));
      return { callers, step: () => first.enqueue("E", input), isDone };
    }
    case "fan-out": {
      const square = app.stage("square", {}, ({ n }: Item) => n * n);
      const split = app.stage("split", {}, ({ n }: Item, { emit }) => {
        for (let i = 0; i < n; i++) emit(square, { n: i });
      });
      const final = app.stage("sum", { results: true }, async (_: object, { results }) =>
        sum((await results.toArray()) as number[]),
      );
      const step = async () => equal(await (await split.start({ n: width }, { final })).result(), sumOfSquares);
      return { callers: 1, step, itemsPerStep: width };
    }
    case "results": {
      const square = app.job("square", { resultTtlMs: 3600_000 }, ({ n }: Item) => n * n);
      return { callers, step: async () => equal(await (await square.enqueue({ n: 7 })).result(), 49) };
    }
    case "codec": {
      const { z } = await import("zod");
      const texts = { name: z.string(), email: z.string(), tags: z.array(z.string()) };
      const record = z.object({ id: z.int(), balance: z.number(), active: z.boolean(), ...texts });
      const job = app.job("job", { schema: z.object({ records: z.array(record) }) }, () => {});
      const records = newRecords();
      return { callers: 1, step: () => job.decode(job.encode(records)) };
    }
    default: {
      const job = app.job("job", {}, (_: object) => {});
      const data = workload === "enqueue" ? input : newRecords();
      return { callers: 1, step: () => job.enqueue(data), reset: () => job.queue.purge() };
    }
  }
}

// All handlers share one queue, so that they share one concurrency limit, as in waybill-worker.
const connection = { url: server };
const bullmq = isPeer ? await import("bullmq") : (undefined as never);
const removed = { removeOnComplete: true }; // Waybill also keeps no results by default
let bullQueue: Queue | undefined;
const queue = () => (bullQueue ??= new bullmq.Queue("bench", { connection }));

export default async function processor(job: Job): Promise<unknown> {
  const { name, data } = job;
  if (name === "square") return data.n * data.n;
  if (name === "sum") return sum(Object.values(await job.getChildrenValues<number>()));
  if (workload === "awaits") await awaitOften();
  if (Number(name) < stages) await queue().add(String(Number(name) + 1), data, removed);
  return undefined;
}

function peerWorkload(): Workload {
  const isDone = async () => {
    const { failed, ...pending } = await queue().getJobCounts("failed", "waiting", "active");
    if (failed) throw new Error(`${failed} jobs have failed`);
    return Object.values(pending).every((count) => count === 0);
  };
  switch (workload) {
    case "jobs":
    case "awaits":
    case "pipeline":
      return { callers, step: () => queue().add("1", input, removed), isDone };
    case "fan-out": {
      const events = new bullmq.QueueEvents("bench", { connection });
      const flows = new bullmq.FlowProducer({ connection });
      const child = (n: number) => ({ name: "square", queueName: "bench", data: { n }, opts: removed });
      const step = async () => {
        const children = Array.from({ length: width }, (_, n) => child(n));
        const { job } = await flows.add({ name: "sum", queueName: "bench", children });
        equal(await job.waitUntilFinished(events, timeoutMs), sumOfSquares);
      };
      return { callers: 1, step, itemsPerStep: width };
    }
    case "results": {
      const events = new bullmq.QueueEvents("bench", { connection }).setMaxListeners(0);
      queue().setMaxListeners(0);
      const step = async () => equal(await (await queue().add("square", { n: 7 })).waitUntilFinished(events), 49);
      return { callers, step };
    }
    case "codec": {
      const records = newRecords();
      return { callers: 1, step: () => JSON.parse(Buffer.from(JSON.stringify(records)).toString()) };
    }
    default: {
      const data = workload === "enqueue" ? input : newRecords();
      return { callers: 1, step: () => queue().add("1", data, removed), reset: () => queue().drain() };
    }
  }
}

let totalSteps = 0;

/** Returns the steps per millisecond. */
async function measure({ callers, step, isDone, reset }: Workload, steps: number): Promise<number> {
  const start = performance.now();
  let remaining = steps;
  const loop = async () => {
    while (remaining-- > 0) await step();
  };
  await Promise.all(Array.from({ length: callers }, loop));
  totalSteps += steps;
  while (isDone && !(await isDone(totalSteps))) {
    if (performance.now() - start > timeoutMs) throw new Error("the jobs have not finished in time");
    await setTimeout(10);
  }
  const rate = steps / (performance.now() - start);
  await reset?.();
  return rate;
}

/** Sizes each measurement by the rate of the previous one. The first is the warm-up, which grows until it is long enough. */
async function produce(load: Workload): Promise<void> {
  let rate = 0;
  for await (const _ of createInterface(process.stdin)) {
    if (rate === 0) {
      await measure(load, load.callers); // connects
      for (let steps = load.callers, tookMs = 0; tookMs < durationMs / 2; steps *= 2) {
        rate = await measure(load, steps);
        tookMs = steps / rate;
      }
    } else {
      rate = await measure(load, Math.ceil(rate * durationMs));
    }
    console.log(String(1000 * rate * (load.itemsPerStep ?? 1)));
  }
  process.exit();
}

const ours = isPeer ? undefined : await waybillWorkload();
const file = fileURLToPath(import.meta.url);
const isMain = realpathSync(process.argv[1] as string) === file;
if (isMain && process.argv[2] === "work") {
  const worker = new bullmq.Worker("bench", isolation === "process" ? file : processor, { connection, concurrency });
  process.once("SIGTERM", () => worker.close().finally(() => process.exit()));
  await worker.waitUntilReady();
  console.log("worker is ready");
} else if (isMain) {
  await produce(ours ?? peerWorkload());
}
