// The app for waybill-worker and the processor for BullMQ. As a program, it is BullMQ's worker (`work`) or the producer
// of either system (`produce`), which prints the jobs or pipeline items per second.

import { realpathSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { createApp } from "@waybill-mq/client";
import { Queue, Worker } from "bullmq";

interface Input {
  data: string;
}

const { workload, isolation, concurrency, messages, redis, http } = JSON.parse(process.env["SCENARIO"] as string);
const isPipeline = workload === "pipeline";
const stages = isPipeline ? 3 : 1;
const input = { data: "x".repeat(isPipeline ? 1024 : 128) };
const producers = 64; // each awaits one enqueue at a time
const timeoutMs = 600_000;

export const app = createApp("bench");
const job = app.job("job", {}, (_: Input) => {});
const third = app.stage("third", {}, (_: Input) => {});
const second = app.stage("second", {}, (item: Input, { emit }) => emit(third, item));
const first = app.stage("first", {}, (item: Input, { emit }) => emit(second, item));

// All stages share one queue, so that they share one concurrency limit, as in waybill-worker. Neither keeps results.
const connection = { url: redis };
let bullQueue: Queue | undefined;
const queue = () => (bullQueue ??= new Queue("bench", { connection, defaultJobOptions: { removeOnComplete: true } }));

export default async function processor({ name, data }: { name: string; data: Input }): Promise<void> {
  if (Number(name) < stages) await queue().add(String(Number(name) + 1), data);
}

/** Reports whether the server has recorded the completion of all jobs. */
async function isDone(items: number): Promise<boolean> {
  if (redis) {
    const { failed, ...pending } = await queue().getJobCounts("failed", "waiting", "active");
    if (failed) throw new Error(`${failed} jobs have failed`);
    return Object.values(pending).every((count) => count === 0);
  }
  const { queues } = (await (await fetch(`${http}/api/v1/queues`)).json()) as {
    queues: { counters?: Record<string, number> }[];
  };
  return queues.reduce((sum, { counters }) => sum + (counters?.["acknowledged"] ?? 0), 0) === items * stages;
}

async function produce(items: number, earlier: number): Promise<number> {
  const start = performance.now();
  const enqueue = () => (redis ? queue().add("1", input) : isPipeline ? first.enqueue("E", input) : job.enqueue(input));
  let remaining = items;
  const loop = async () => {
    while (remaining-- > 0) await enqueue();
  };
  await Promise.all(Array.from({ length: producers }, loop));
  while (!(await isDone(earlier + items))) {
    if (performance.now() - start > timeoutMs) throw new Error("the jobs have not finished in time");
    await setTimeout(20);
  }
  return (1000 * items) / (performance.now() - start);
}

const file = fileURLToPath(import.meta.url);
const isMain = realpathSync(process.argv[1] as string) === file;
if (isMain && process.argv[2] === "work") {
  const worker = new Worker("bench", isolation === "process" ? file : processor, { connection, concurrency });
  process.once("SIGTERM", () => worker.close().finally(() => process.exit()));
  await worker.waitUntilReady();
  console.log("worker is ready");
} else if (isMain) {
  const items = Math.ceil(messages / stages);
  const warmUp = Math.ceil(items / 5);
  await produce(warmUp, 0);
  console.log(String(await produce(items, warmUp)));
  await Promise.all([app.close(), bullQueue?.close()]);
}
