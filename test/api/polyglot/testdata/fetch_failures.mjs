// Runs jobs whose fetch fails in three ways, and prints the worker's log as JSON lines.
// The arguments are the path of the SDK and the URL of the mesh. Each job's data is the URL to fetch.

import { pathToFileURL } from "node:url";

const waybill = await import(pathToFileURL(process.argv[2]));
const warn = (message, fields) => console.log(JSON.stringify({ message, ...fields }));
const client = await waybill.connect(process.argv[3], { logger: { debug() {}, info() {}, warn, error: warn } });
for (const name of ["first", "second"]) await client.handle("default", name, async (url) => void (await fetch(url)));
