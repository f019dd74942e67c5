// The application of runs_test.go. As a program, it runs the command in its arguments.
import { appendFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { createApp, RejectError, RunEnd, WaybillError } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("runs");

const schema = z.object({ n: z.number() });

const item = app.stage("item", { schema, maxFailed: 1 }, ({ n }) => {
  if (n < 0) throw new RejectError("negative");
  return n;
});

const total = app.stage("total", { schema: z.object({}), results: z.number() }, async (_, { results }) => {
  let sum = 1000 * results.skipped;
  for await (const n of results) sum += n;
  return sum;
});

const review = app.stage("review", { schema }, ({ n }, { emitOn }) => {
  emitOn("amount", total, {}, { timeoutMs: n || undefined });
});

const finished = app.job("finished", { schema: RunEnd }, (end) => {
  const line = `${end.id} ${end.sequence} ${end.outcome} ${end.reason ?? ""}: ${end.cause ?? ""}\n`;
  appendFileSync(process.env.JOURNAL as string, line);
});

async function run(command: string, execution: string, numbers: number[]): Promise<unknown> {
  const ending = { final: total, onEnd: finished };
  if (command === "signal") return app.execution(execution).signal("amount", numbers[0]);
  if (command === "close") {
    for (const n of numbers) await item.enqueue(execution, { n });
    return app.closeExecution(execution, ending);
  }
  const inputs = numbers.map((n) => (command === "start" ? item.bind({ n }) : review.bind({ n })));
  return app.start(inputs, { execution, resumableMs: 3600_000, ...ending });
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [command = "", execution = "", ...numbers] = process.argv.slice(2);
  try {
    await run(command, execution, numbers.map(Number));
  } catch (error) {
    if (!(error instanceof WaybillError)) throw error;
    console.log(error.code);
  }
  await app.close();
}
