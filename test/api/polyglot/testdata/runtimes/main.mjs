import { produce } from "./jobs.mjs";

console.log(await produce());
