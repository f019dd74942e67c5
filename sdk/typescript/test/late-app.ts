// The app of late.mesh.ts.

import { setTimeout } from "node:timers/promises";
import { createApp, RejectError } from "../src/index.js";

export const app = createApp("late");
export const item = app.stage("item", {}, ({ n }: { n: number }) => n);

/** Its lookups take longer than a handler process waits for them. */
export const split = app.stage("split", {}, ({ fails }: { fails: boolean }, { emit }) => {
  const emitAfterLookup = async (n: number) => emit(item, await setTimeout(1500, { n }));
  for (const n of [1, 2, 3]) emitAfterLookup(n).catch((error: Error) => console.log(`refused ${n}: ${error.message}`));
  if (fails) throw new RejectError("it fails");
});
