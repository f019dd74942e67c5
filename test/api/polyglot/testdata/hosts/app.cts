// An app that is compiled to CommonJS, and also bundled. waybill-worker runs it beside its own copy of the SDK.

import { type Client, createApp, queue, RejectError } from "@waybill-mq/client";

export const app = createApp("hosts");

export const next = app.job("next", { resultTtlMs: 60_000 }, ({ id }: { id: bigint }) => {
  if (id < 0) throw new RejectError("negative");
  return id + BigInt(1);
});

/** Uses a client of another copy of the SDK. */
export async function rejectOne(client: Client, execution: string) {
  await client.work(execution, "route", () => new RejectError("foreign"), { resultTtlMs: 60_000 });
  return (await client.publish(queue(execution, "route"), "")).handle.wait();
}
