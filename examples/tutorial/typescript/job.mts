import { createApp } from "@waybill-mq/client";

export const app = createApp();

export const countWords = app.job(
  "count_words",
  { queue: "texts", resultTtlMs: 3600_000 },
  ({ text }: { text: string }) => text.match(/\S+/g)?.length ?? 0,
);
