// State values, progress, the arguments of end jobs and the inputs of schedules follow the rules of a payload.

import assert from "node:assert/strict";
import { test } from "node:test";
import { z } from "zod";
import { createApp, job, RunEnd } from "../src/index.js";
import { runHandler } from "../src/testing.js";
import { type EndJob, headerRecord } from "../src/wire/message.js";

const inexact = [new Map([[1, 2]]), new Set([1]), Number.NaN, Infinity, new Date(0), Buffer.from("a"), 1n, [undefined]];
const exact = { big: 9007199254740993n, zero: -0, toJSON: 1e21 };
const exactJson = '{"big":9007199254740993,"zero":-0.0,"toJSON":1e+21}';
const refusal = { code: "INVALID_ARGS", message: /\bx(\[0\])? (has the type|is not a finite|would change)/ };

test("a state value is kept exactly or refused", async () => {
  const stateOf = async (value: unknown) => {
    const stage = createApp("shop").stage("set", {}, (_: object, { setState }) => setState(value));
    return (await runHandler(stage, {})).state;
  };
  for (const x of inexact) await assert.rejects(stateOf({ x }), refusal);
  assert.deepEqual(await stateOf(exact), exact);
  assert.equal(await stateOf(undefined), null);
});

test("progress is kept exactly or refused", async () => {
  const progressOf = async (value: unknown) => {
    const report = createApp("shop").job("report", {}, (_: object, { setProgress }) => setProgress(value));
    return (await runHandler(report, {})).progress;
  };
  for (const x of inexact) await assert.rejects(progressOf({ x }), refusal);
  assert.deepEqual(await progressOf(exact), [exact]);
  assert.deepEqual(await progressOf(undefined), [null]);
});

test("the arguments of an end job are kept exactly or refused, with and without an app", () => {
  const to = job("q", "shop", "f");
  const header = (onEnd: EndJob) => headerRecord(to, { onEnd })["Waybill-On-End"];
  const ended = createApp("shop").job("ended", { schema: RunEnd.with(z.any()) }, () => {});
  for (const bind of [(args: unknown) => ({ to, args }), (args: unknown) => ended.bind(args)]) {
    for (const x of inexact) assert.throws(() => header(bind({ x })), refusal);
    assert.equal(header(bind(exact))?.split('"args":')[1], `${exactJson}}`);
  }
});

test("the input of a schedule is refused if JSON would change it", () => {
  const app = createApp("shop");
  const [report, crawl] = [app.job("report", {}, (_: object) => {}), app.stage("crawl", {}, (_: object) => {})];
  const options = { cron: "@daily" };
  for (const x of inexact) {
    assert.throws(() => app.schedule("job", report.message({ x }), options), refusal);
    assert.throws(() => app.schedule("run", crawl.bind({ x }), options), refusal);
    const onEnd = { to: job("q", "shop", "f"), args: { x } };
    assert.throws(() => app.schedule("end", { ...report.message({}), onEnd }, options), refusal);
    assert.throws(() => app.schedule("end", crawl.bind({}), { ...options, onEnd }), refusal);
  }
});
