import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("texts");

export const countWords = app.job(
  "count_words",
  { schema: z.object({ text: z.string() }), resultTtlMs: 3600_000 },
  ({ text }) => text.match(/\S+/g)?.length ?? 0,
);
