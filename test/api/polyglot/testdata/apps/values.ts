// The TypeScript part of the application of values_test.go.
import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("values");

const bytes = z.base64().transform((text) => Buffer.from(text, "base64"));
const sample = z.object({
  text: z.string(),
  data: bytes,
  integer: z.coerce.bigint(),
  real: z.number(),
  at: z.coerce.date(),
  flag: z.boolean().nullable(),
  lists: z.record(z.string(), z.array(bytes)),
});
const schemas = {
  schema: z.object({ sample, forward: z.enum(["", "go", "python"]) }),
  resultSchema: z.object({ sample, seen: z.string() }),
};
const peers = { go: app.externalJob("go", schemas), python: app.externalJob("python", schemas) };

app.job("typescript", { ...schemas, resultTtlMs: 600_000, incompatibleGraceMs: 1 }, async ({ sample, forward }) => {
  if (forward) return (await peers[forward].enqueue({ sample, forward: "" })).result();
  const bits = Buffer.alloc(8);
  bits.writeDoubleBE(sample.real);
  const [text, data, real] = [Buffer.from(sample.text), sample.data, bits].map((buffer) => buffer.toString("hex"));
  return { sample, seen: `${text} ${data} ${sample.integer} ${real} ${sample.at.getTime()}` };
});
