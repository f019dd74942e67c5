// The web server and the worker both import this module.

import { createApp } from "@waybill-mq/client";
import { z } from "zod";

export const app = createApp("reports");

const schema = z.object({ text: z.string().min(1), top: z.number().int().min(1).max(100).default(3) });

// The handler blocks its process for as long as it needs, which affects neither the connection nor other jobs.
export const countWords = app.job(
  "count_words",
  { schema, timeoutMs: 60_000, resultTtlMs: 3600_000 },
  ({ text, top }, { setProgress }) => {
    const counts = new Map();
    const paragraphs = text.toLowerCase().split("\n\n");
    for (const [index, paragraph] of paragraphs.entries()) {
      for (const [word] of paragraph.matchAll(/\p{L}+/gu)) counts.set(word, (counts.get(word) ?? 0) + 1);
      setProgress({ done: index + 1, of: paragraphs.length });
    }
    return [...counts].sort((a, b) => b[1] - a[1]).slice(0, top);
  },
);
