// Runs jobs whose fetch fails in three ways, and prints the worker's log as JSON lines.
// The arguments are the path of the SDK and the URL of the mesh. Each job's data is the URL to fetch.

import { pathToFileURL } from "node:url";

const waybill = await import(pathToFileURL(process.argv[2]));
const warn = (message, fields) => console.log(JSON.stringify({ message, ...fields }));
const client = await waybill.connect(process.argv[3], { logger: { debug() {}, info() {}, warn, error: warn } });
// Node.js 26 removes every frame from the errors of fetch. The second handler restores them as the SDK's guide describes.
await client.handle("default", "first", async (url) => void (await fetch(url)));
await client.handle("default", "second", async (url) => {
  await fetch(url).catch((error) => {
    Error.captureStackTrace(error);
    throw error;
  });
});
