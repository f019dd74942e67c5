import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { z } from "zod";
import { LazyAbort, ReceivedDelivery } from "../src/client/delivery.js";
import { ResultPages } from "../src/client/result-pages.js";
import { createApp, type StageContext } from "../src/index.js";
import { type Emitted, resultsOf, runHandler } from "../src/testing.js";
import { FollowUps } from "../src/wire/follow-ups.js";
import { onceKeyOf } from "../src/wire/packed.js";
import { deliver, wireDelivery } from "./deliver.js";
import { FakeConnection } from "./fake.js";

const app = createApp("joins", { url: "invalid://" });
const schema = z.object({ n: z.number() });
const item = app.stage("item", { schema }, ({ n }) => n);
const sum = app.stage("sum", { schema, results: z.number() }, async ({ n }, { results }) => {
  for await (const value of results.of(item)) n += value;
  return [n, results.count, results.skipped];
});

function stageOf(handler: (context: StageContext) => unknown) {
  return app.stage(`s${app.declarations.size}`, {}, (_, context) => handler(context));
}

/** Returns n for an item, and [n, ...members] for a join. */
function treeOf({ input, members }: Emitted): unknown {
  const { n } = schema.parse(input);
  return members ? [n, ...members.map(treeOf)] : n;
}

test("concurrent and nested joins keep their own members", async () => {
  const stage = stageOf(async ({ after, emit }) => {
    const joins = [10, 20].map((n) =>
      after(sum, { n }, async () => {
        await setImmediate();
        after(sum, { n: n + 1 }, () => emit(item, { n: n + 2 }));
        emit(item, { n: n + 3 });
      }),
    );
    emit(item, { n: 1 });
    await Promise.all(joins);
  });
  assert.deepEqual((await runHandler(stage, {})).emitted.map(treeOf), [[10, [11, 12], 13], [20, [21, 22], 23], 1]);
});

test("a failed callback drops its join, its late members and its number", async () => {
  const stage = stageOf(async ({ after, emit }) => {
    let late: Promise<void> | undefined;
    const failed = after(sum, { n: 1 }, async () => {
      after(sum, { n: 2 }, () => emit(item, { n: 3 }));
      late = setImmediate().then(() => emit(item, { n: 4 }));
      throw new Error("asynchronous");
    });
    after(sum, { n: 5 }, () => emit(item, { n: 6 }));
    assert.throws(() => after(sum, { n: 7 }, () => assert.fail("synchronous")));
    await assert.rejects(failed);
    await late;
  });
  assert.deepEqual((await runHandler(stage, {})).emitted.map(treeOf), [[5, 6]]);
  assert.deepEqual((await deliver(stage)).followUps?.match(/Waybill-\w+.\d/g), [
    "Waybill-After\x011",
    "Waybill-Join\x011",
  ]);
});

test("an unawaited join fails the attempt instead of running early", async () => {
  const settlement = await deliver(stageOf(({ after }) => void after(sum, { n: 1 }, () => setImmediate())));
  assert.deepEqual([settlement.outcome, settlement.followUps], ["failed", undefined]);
  assert.match(settlement.text, /await it/);
});

test("each emit after a success is published as late, and one after a failure is refused", async (t) => {
  const error = t.mock.fn();
  const logged = createApp("joins", { logger: { debug() {}, info() {}, warn() {}, error } });
  let late = () => {};
  const stage = logged.stage("late", {}, ({ fails }: { fails: boolean }, { emit, after }) => {
    late = () => {
      emit(item, { n: 1 });
      after(sum, { n: 2 }, () => emit(item, { n: 3 }));
    };
    return fails && new Error("the retry emits again");
  });
  const sent: string[] = [];
  const run = (fails: boolean) =>
    deliver(stage, { token: "t", data: Buffer.from(JSON.stringify({ fails })) }, async ({ to, data, headers }) =>
      sent.push(`${to.name} ${data} ${headers.map(([, value]) => value)}`),
    );
  await run(true);
  assert.throws(late, /message for joins.item was not emitted/);
  await run(false);
  late();
  await setImmediate();
  assert.deepEqual(sent, [
    '/queue/E/joins.item {"n":1} item,t',
    '/queue/E/joins.sum {"n":2} held,t',
    '/queue/E/joins.item {"n":3} member,t',
  ]);
  assert.equal(error.mock.callCount(), 1);
});

test("a callback that has lost its context fails the attempt only if it may belong to a join", async () => {
  const fromPool = AsyncResource.bind((callback: () => void) => callback());
  const lost = stageOf(({ after, emit }) => after(sum, { n: 1 }, () => fromPool(() => emit(item, { n: 2 }))));
  await assert.rejects(runHandler(lost, {}), /its join is unknown.*AsyncResource.bind/);
  assert.equal((await deliver(lost)).outcome, "failed");
  const plain = stageOf(({ after, emit }) => {
    fromPool(() => after(sum, { n: 1 }, () => emit(item, { n: 2 })));
    fromPool(() => emit(item, { n: 3 }));
  });
  assert.deepEqual((await runHandler(plain, {})).emitted.map(treeOf), [[1, 2], 3]);
});

test("a stage that reads results never runs without a join", async () => {
  const emitter = stageOf(({ emit }) => emit(sum, { n: 1 }));
  await assert.rejects(runHandler(emitter, {}), /INVALID_ARGS.*after\(\)/);
  await assert.rejects(sum.start({ n: 1 }), /INVALID_ARGS.*after\(\)/);
  // @ts-expect-error The final stage needs an input.
  await assert.rejects(item.start({ n: 1 }, { final: sum }), /n is missing/);
  await assert.rejects(runHandler(sum, { n: 1 }), /option results/);
  assert.equal((await deliver(sum, { data: Buffer.from('{"n":1}') })).outcome, "rejected");
  const results = resultsOf({ item: [2, 3], other: [50] }, { skipped: 4 });
  assert.deepEqual((await runHandler(sum, { n: 1 }, { results })).result, [6, 3, 4]);
});

test("a message that waits for a signal is a join without members", async () => {
  const stage = stageOf(({ after, emitOn }) => {
    after(sum, { n: 1 }, () => emitOn("approval", sum, { n: 2 }, { timeoutMs: 5, group: "g" }));
  });
  const signal = { name: "approval", timeoutMs: 5 };
  assert.deepEqual((await runHandler(stage, {})).emitted[0]?.members, [
    { route: "joins.sum", input: { n: 2 }, options: { group: "g" }, signal },
  ]);
  assert.deepEqual((await deliver(stage)).followUps?.match(/Waybill-(After|Join|Signal)[\w-]*.\w+/g), [
    "Waybill-After\x011",
    "Waybill-Signal\x08approval",
    "Waybill-Signal-Mode\x04take",
    "Waybill-Signal-Timeout-Ms\x015",
    "Waybill-Join\x011",
    "Waybill-After\x012",
  ]);
});

test("a wait for a signal is validated when it is emitted", async () => {
  const codec = { encode: JSON.stringify, decode: (data: Uint8Array) => JSON.parse(String(data)) };
  const encoded = app.stage("encoded", { codec, results: z.boolean() }, () => {});
  const typed = app.stage("typed", { results: true, resultSchema: z.number() }, () => 1);
  const stage = stageOf(({ emitOn }) => {
    assert.throws(() => emitOn("a b", sum, { n: 1 }), /INVALID_ARGS: invalid signal name/);
    assert.throws(() => emitOn("a", sum, { n: 1 }, { timeoutMs: 0 }), /invalid timeoutMs/);
    assert.throws(() => emitOn("a", sum, { n: 1 }, { delayMs: 1 } as never), /no option "delayMs"/);
    for (const next of [encoded, typed])
      assert.throws(() => emitOn("a", next, {}), /cannot read the value of a signal/);
  });
  assert.deepEqual((await runHandler(stage, {})).emitted, []);
  await assert.rejects(app.execution("E").signal("a", { n: Number.NaN }), /INVALID_ARGS.*n is not a finite number/);
  await assert.rejects(app.execution("E").signal("a", { $waybill_blob: {} }), /INVALID_ARGS.*is reserved/);
});

test("an empty join needs no connection", async () => {
  const headers = { "Waybill-Results": "7", "Waybill-Result-Count": "0", "Waybill-Skipped": "2" };
  assert.equal((await deliver(sum, { data: Buffer.from('{"n":1}'), headers })).result, "[1,0,2]");
});

test("results that came with the delivery need no connection", async () => {
  const page = JSON.stringify({ results: [{ route: "joins.item", data: btoa("5") }] });
  const headers = { "Waybill-Results": "7", "Waybill-Result-Count": "1", "Waybill-Results-Page": page };
  assert.equal((await deliver(sum, { data: Buffer.from('{"n":1}'), headers })).result, "[6,1,0]");
});

test("paging outlasts an outage, and detects a missing result", async () => {
  const fake = new FakeConnection();
  const wire = wireDelivery({ headers: { "Waybill-Results": "7", "Waybill-Result-Count": "2" } });
  const delivery = new ReceivedDelivery({}, wire, new LazyAbort(), new FollowUps("E", "", 1024), () => {});
  const results = [{ route: "r", data: "" }];
  const replies = [{ results, next: "a" }, { error: {}, code: "UNAVAILABLE" }, {}];
  const cursors: unknown[] = [];
  fake.publish = (_, data, reply = "") => {
    cursors.push(JSON.parse(String(data)).cursor);
    fake.reply({ reply }, replies.shift()!);
    return true;
  };
  const pages = new ResultPages(delivery, async () => fake)[Symbol.asyncIterator]();
  assert.deepEqual((await pages.next()).value, results);
  await assert.rejects(pages.next(), /1 results for a join that has 2/);
  assert.deepEqual(cursors, [undefined, "a", "a"]);
});

test("a once key is visible text or its hash, and only an item has one", async () => {
  assert.equal(onceKeyOf("~".repeat(256)), "~".repeat(256));
  assert.equal(onceKeyOf(""), "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
  for (const text of ["a b", "ä", "a\n", "sha256:a", "a".repeat(257)]) assert.match(onceKeyOf(text), /^sha256:\w{64}$/);
  const visit = app.externalStage("visit", { onceField: "id" });
  const { followUps } = await deliver(stageOf(({ emit }) => emit(visit, { id: 2n ** 60n })));
  assert.match(followUps!, /Waybill-Once-Key.1152921504606846976/);
  await assert.rejects(visit.start({ id: 1.5 }), /must be a string or an integer/);
  await assert.rejects(app.start([], { final: visit.bind({ id: 1 }) }), /has the option onceField/);
  assert.throws(() => app.job("job", { onceField: "id" } as never, () => {}), /no option "onceField"/);
});

test("an unusable result is omitted only if its join is known to read no results", async () => {
  app.externalStage("elsewhere");
  for (const value of [new Response(), { createdAt: new Date() }, "x".repeat(300_000)]) {
    const stage = stageOf(() => value);
    assert.deepEqual(await deliver(stage, { joinRoute: "joins.item" }), { outcome: "acknowledged", text: "" });
    for (const joinRoute of ["joins.sum", "joins.elsewhere", "joins.unknown", undefined]) {
      assert.ok((await deliver(stage, { joinRoute })).resultSize, joinRoute);
    }
  }
  assert.equal(
    (
      await deliver(
        stageOf(() => 7),
        { joinRoute: "joins.item" },
      )
    ).result,
    "7",
  );
});

test("only undefined and null are no result, whatever the codec", async () => {
  for (const value of [0, "", [], false]) {
    assert.equal((await deliver(stageOf(() => value))).result, JSON.stringify(value));
  }
  const codec = {
    encode: (value: unknown) => String(value ?? "nil"),
    decode: (data: Uint8Array) => (String(data) === "nil" ? null : String(data)),
  };
  const nothing = app.stage("nothing", { codec, resultSchema: z.null() }, () => null);
  assert.equal((await deliver(nothing)).resultSize, 0);
  assert.equal(nothing.spec.result.decode(nothing.spec.result.emptyResult()), null);
  assert.match((await deliver(app.stage("word", { codec }, () => "null"))).result!, /means no result/);
});
