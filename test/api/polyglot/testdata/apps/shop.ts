// The application of deployment_test.go. As a program, it is the producer.
import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("shop");

const item = z.object({ number: z.number() });
const first = z.object({ key: z.string(), item });
const second = first.extend({ item: item.extend({ color: z.string().optional() }), locale: z.string().optional() });
type Order = z.infer<typeof second>;

const isFirst = process.env.VERSION === "1";
const schema: z.ZodType<Order, Order> = isFirst ? first : second;
const options = { schema, groupField: "key", ...(isFirst ? { maxRetries: 1, timeoutMs: 600_000 } : { maxRetries: 5 }) };

function handle({ key, item, locale }: Order, { delivery }: { delivery: { attempt: number } }): void {
  const fields = [key, item.number, locale ?? "-", item.color ?? "-", delivery.attempt];
  appendFileSync(process.env.JOURNAL as string, `${fields.join(" ")}\n`);
}

const charge = app.job("charge", options, handle);
const pack = app.stage("pack", options, handle);

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [key = "", number, locale, color] = line.split(" ");
    const order: Order = { key, item: { number: Number(number) } };
    if (locale !== "-") order.locale = locale;
    if (color !== "-") order.item.color = color;
    await (key.startsWith("job") ? charge.enqueue(order) : pack.enqueue(key.split("/")[0] as string, order));
    console.log("stored");
  }
  await app.close();
}
