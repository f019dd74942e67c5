// Test worker whose handler executes the instruction in each message and prints events as JSON lines.

import { existsSync } from "node:fs";
import { connect, Reject, WaybillError, type Delivery } from "./waybill_worker.js";

interface Instruction { do: string; name: string; times?: number; until?: string; execution?: string; route?: string }

const options = JSON.parse(process.argv[2]!);
const emit = (event: Record<string, unknown>) => process.stdout.write(JSON.stringify(event) + "\n");
const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));

async function execute(d: Delivery): Promise<unknown> {
  const instruction = JSON.parse(d.text) as Instruction;
  const fields: Record<string, unknown> = { name: instruction.name, attempt: d.attempt, id: d.id };
  emit({ event: "start", header: d.headers.get("x-test"), ...fields });
  switch (instruction.do) {
    case "fail":
      if (d.attempt <= instruction.times!) throw new Error("no luck");
      break;
    case "reject":
      throw new Reject("never");
    case "late":
      if (d.attempt === 1) await sleep(4000); // simulate a handler that ignores its timeout
      break;
    case "hold":
      while (!existsSync(instruction.until!)) {
        if (d.signal.aborted) emit({ event: "cancelled", ...fields });
        d.signal.throwIfAborted();
        await sleep(20);
      }
      break;
    case "publish":
      try {
        const ack = await mesh.publishQueue(instruction.execution!, instruction.route!, "from typescript", { headers: { "x-test": "yes" }, dedupId: "once" });
        Object.assign(fields, { message_id: ack.message_id, duplicate: ack.duplicate ?? false });
      } catch (e) {
        if (!(e instanceof WaybillError)) throw e;
        fields.code = e.code;
      }
      break;
    case "enqueue": {
      const changed = await mesh.define(instruction.route!, { max_retries: 2, backoff_ms: 20 });
      const work = { do: "fail", name: "inner", times: 1 };
      const ack = await mesh.enqueue(instruction.route!, { id: "driver::obey", namespace: instruction.execution }, work, { receipt: "r-1" });
      Object.assign(fields, { message_id: ack.message_id, duplicate: !changed });
      break;
    }
    case "call":
      Object.assign(fields, await mesh.call({ id: "driver::obey", namespace: instruction.execution }, { do: "answer", name: "called" }));
      break;
    case "answer":
      return { header: "answered" };
  }
  emit({ event: "end", receipt: d.headers.get("Waybill-Receipt"), ...fields });
  return undefined;
}

const mesh = await connect(options.nats);
mesh.work(options.execution, "jobs", execute, { max_retries: 3, backoff_ms: 20, concurrency: 8 });
mesh.work(options.execution, "hasty", execute, { max_retries: 3, backoff_ms: 20, timeout_ms: 1500 });
mesh.observe(options.topic, execute, { observer_id: options.observer, max_retries: 2, backoff_ms: 20 });
mesh.serve({ id: "driver::obey", namespace: options.execution }, execute, 8);
process.once("SIGTERM", async () => {
  await mesh.stop(options.window * 1000);
  emit({ event: "stopped" });
  process.exit(0);
});
try {
  await mesh.start();
  emit({ event: "ready" });
} catch (e) {
  if (!(e instanceof WaybillError)) throw e;
  emit({ event: "refused", code: e.code });
  process.exit(0);
}
