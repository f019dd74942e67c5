import { app, split, total } from "./wordcount.mjs";

const [run, ...files] = process.argv.slice(2);
await split.enqueue(run, { files });
const client = await app.client();
await client.closeExecution(run, { onSuccess: total.message(run, {}) });
console.log(run, (await client.waitExecution(run)).state);
await app.close();
