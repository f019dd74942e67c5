import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { promiseHooks } from "node:v8";
import { LazyAbort } from "../src/client/delivery.js";
import type { Control } from "../src/client/invoke.js";
import { createApp } from "../src/index.js";
import type { WireDelivery } from "../src/wire/frames.js";
import { Runner } from "../src/worker/runner.js";

test("the stack of a waiting handler has only its own pending calls, and reading it changes no promise", async (t) => {
  const app = createApp("shop");
  const [reply, waiting] = [Promise.withResolvers<number>(), Promise.withResolvers<void>()];
  async function finishedCall() {
    await null;
  }
  async function pendingCall() {
    waiting.resolve();
    return await reply.promise;
  }
  app.job("slow", {}, async function slowHandler() {
    for (let i = 0; i < 5000; i++) await finishedCall();
    return await Promise.all([finishedCall().then(() => 1), pendingCall()]);
  });
  app.job("other", {}, async function otherHandler() {
    await new Promise(() => {});
  });
  const runner = new Runner(app);
  t.after(() => runner.close());
  const stacks: string[] = [];
  const start = (source: string) => {
    const wire = { attempt: 2, timeoutMs: 1, headers: {}, data: Buffer.from("{}"), keepsResult: true } as WireDelivery;
    const control: Control = { abort: new LazyAbort(), reportProgress() {}, reportStack: (text) => stacks.push(text) };
    return { control, ended: runner.runHandler({ source, origin: {}, wire, maxPayload: 1 << 20 }, control) };
  };
  const { control, ended } = start("shop.slow");
  start("shop.other");
  await waiting.promise;
  await setImmediate();

  await control.onTimeout?.(() => {});
  assert.deepEqual(stacks.join().match(/\b(\w+Call|slowHandler|otherHandler)\b/g), ["pendingCall", "slowHandler"]);
  reply.resolve(2);
  assert.equal((await ended).result, "[1,2]");
});

test("promise hooks exist only while a repeated attempt runs", async (t) => {
  let hooks = 0;
  t.mock.method(promiseHooks, "createHook", () => {
    hooks++;
    return () => hooks--;
  });
  const app = createApp("shop");
  const replies: (() => void)[] = [];
  app.job("slow", {}, () => new Promise<void>((resolve) => replies.push(resolve)));
  const runner = new Runner(app);
  const stacks: string[] = [];
  const start = (attempt: number, generation: number) => {
    const wire = { attempt, generation, timeoutMs: 1, headers: {}, data: Buffer.from("{}") } as WireDelivery;
    const control: Control = { abort: new LazyAbort(), reportProgress() {}, reportStack: (text) => stacks.push(text) };
    const ended = runner.runHandler({ source: "shop.slow", origin: {}, wire, maxPayload: 1 << 20 }, control);
    return { control, ended };
  };
  await start(1, 0).control.onTimeout?.(() => {});
  assert.deepEqual([hooks, stacks], [0, ["the handler was waiting; a retry or a redrive records its stack"]]);
  const [redriven, retried] = [start(1, 1), start(2, 0)];
  assert.equal(hooks, 1);
  replies[2]?.();
  await retried.ended;
  assert.equal(hooks, 1);
  replies[1]?.();
  await redriven.ended;
  assert.equal(hooks, 0);
});
