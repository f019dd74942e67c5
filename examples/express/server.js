import { WaybillError } from "@waybill-mq/client";
import express from "express";
import { app, countWords } from "./jobs.js";

const web = express().use(express.json({ limit: "500kb" }));

web.post("/reports", async (request, response) => {
  const { id } = await countWords.enqueue(request.body);
  response.status(202).location(`/reports/${id}`).json({ id });
});

web.get("/reports/:id", async (request, response) => {
  const report = countWords.handle(request.params.id);
  const { state, progress, error } = await report.status();
  response.json({ state, progress, error, words: state === "succeeded" ? await report.result() : undefined });
});

web.delete("/reports/:id", async (request, response) => {
  const { state } = await countWords.handle(request.params.id).cancel();
  response.json({ state });
});

const statuses = { INVALID_ARGS: 400, NOT_FOUND: 404, CONFLICT: 409, UNAVAILABLE: 503, TIMEOUT: 504 };
web.use((error, _request, response, next) => {
  if (!(error instanceof WaybillError && error.code in statuses)) return next(error);
  response.status(statuses[error.code]).json({ error: error.detail });
});

const server = web.listen(process.env.PORT ?? 3000, "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`listening on http://127.0.0.1:${server.address().port}`);
});
process.once("SIGTERM", () => server.close(() => app.close()));
