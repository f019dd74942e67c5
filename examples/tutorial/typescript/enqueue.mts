import { app, countWords } from "./job.mts";

const handle = await countWords.enqueue({ text: "to be or not to be" });
console.log(await handle.result({ timeoutMs: 60_000 }), "words");
await app.close();
