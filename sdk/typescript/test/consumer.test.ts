import assert from "node:assert/strict";
import { once } from "node:events";
import { mock, type TestContext, test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { Capacity } from "../src/client/capacity.js";
import type { Executor } from "../src/client/consumer.js";
import { Consumer } from "../src/client/consumer.js";
import { acknowledged, type Delivery, declined, type Handler, shuttingDown } from "../src/client/delivery.js";
import { Outcome } from "../src/client/invoke.js";
import { Line } from "../src/client/line.js";
import { LoopMonitor } from "../src/client/loop-monitor.js";
import { Revalidator } from "../src/client/revalidator.js";
import { Scheduler } from "../src/client/scheduler.js";
import { Tracker } from "../src/client/tracker.js";
import { Tasks } from "../src/wire/async.js";
import { RejectError, RetryAfterError, SnoozeError } from "../src/wire/errors.js";
import type { WireDelivery } from "../src/wire/frames.js";
import { Tracing } from "../src/wire/tracing.js";
import { FakeConnection } from "./fake.js";

let now = 0;
mock.method(performance, "now", () => now);

function wire(token: string, timeoutMs = 0): WireDelivery {
  const flags = { isUnsampled: false, isFifo: false, isTraced: false };
  const counts = { attempt: 1, generation: 0, maxRetries: 3, priority: 0 };
  return {
    subscription: "s",
    token,
    id: token,
    timeoutMs,
    group: "",
    headers: {},
    data: Buffer.from("x"),
    ...counts,
    ...flags,
  };
}

function setUp(handler: Handler, limit: number | "unset" = 1) {
  const concurrency = limit === "unset" ? undefined : limit;
  const fake = new FakeConnection();
  const lease = { isFresh: true };
  fake.lease.covers = () => lease.isFresh;
  const { connection } = fake;
  const frames: string[] = [];
  const tracker = new Tracker((_subject, frame) => frames.push(Buffer.from(frame).toString("latin1")));
  const revalidator = new Revalidator(connection, tracker, "w", new Tasks(assert.ifError));
  const scheduler = new Scheduler(() => tracker.flush(), new Tasks(assert.ifError));
  const loop = new LoopMonitor();
  const settings = { tracing: new Tracing(), drainTimeoutMs: 0, publishLate: () => assert.fail("got a late emit") };
  const runtime = { connection, tracker, revalidator, scheduler, loop, ...settings };
  const origin = { execution: "E", route: "q" };
  const consumer = new Consumer(runtime, { source: "q", origin, concurrency, isFifo: false }, { handler });
  const deliver = (token: string, timeoutMs = 0, keepsResult = false) =>
    consumer.receive(tracker.begin("s0", { ...wire(token, timeoutMs), keepsResult })!);
  const outcomes = () =>
    Object.fromEntries(tracker.report("s0", 1e6).completed.map(({ token, ...rest }) => [token, rest]));
  return { runtime, fake, lease, tracker, revalidator, consumer, deliver, outcomes, frames };
}

test("what a handler throws decides the outcome", async () => {
  const thrown: Record<string, unknown> = {
    error: new TypeError("bad"),
    reject: new RejectError("never"),
    later: new RetryAfterError("busy", 1.5),
    value: { status: 7 },
    long: new Error(`x${"ä".repeat(5000)}`),
  };
  const { deliver, outcomes } = setUp((delivery) => {
    if (delivery.id === "json") delivery.json();
    if (delivery.id in thrown) throw thrown[delivery.id];
  });
  for (const token of ["ok", "json", ...Object.keys(thrown)]) deliver(token);
  await setImmediate();
  assert.deepEqual(JSON.parse(JSON.stringify(outcomes())), {
    ok: { outcome: "acknowledged" },
    json: { outcome: "rejected", error: "the payload is not JSON" },
    error: { outcome: "failed", error: "TypeError: bad" },
    reject: { outcome: "rejected", error: "never" },
    later: { outcome: "failed", error: "busy", retry_after_ms: 2 },
    value: { outcome: "failed", error: '{"status":7}' },
    long: { outcome: "failed", error: `x${"ä".repeat(4095)}` },
  });
});

test("a snooze is reported with its delay", async () => {
  const { deliver, outcomes } = setUp(() => {
    throw new SnoozeError(3600_000);
  });
  deliver("a");
  await setImmediate();
  assert.deepEqual(JSON.parse(JSON.stringify(outcomes())), {
    a: { outcome: "snoozed", error: "snoozed for 3600000ms", retry_after_ms: 3600_000 },
  });
});

test("a returned error or outcome decides the outcome, and a string does not", async () => {
  const returned: Record<string, unknown> = { ...Outcome, error: new Error("a"), reject: new RejectError("b") };
  const { deliver, outcomes } = setUp(async ({ id }) => returned[id] ?? "FAILED");
  const tokens = [...Object.keys(returned), "string"];
  for (const token of tokens) deliver(token);
  await setImmediate();
  assert.deepEqual(
    tokens.map((token) => outcomes()[token]?.outcome),
    ["acknowledged", "failed", "rejected", "failed", "rejected", "acknowledged"],
  );
});

test("a shutdown requeues queued deliveries, and aborted handlers whatever they throw", async () => {
  const { consumer, deliver, outcomes } = setUp(async ({ id, signal }) => {
    if (id === "node") await setTimeout(3600_000, undefined, { signal });
    await once(signal, "abort");
    if (id === "library") throw Object.assign(new Error("canceled"), { name: "CanceledError" });
  }, 3);
  const tokens = ["node", "library", "done", "queued"];
  for (const token of tokens) deliver(token);
  await setImmediate();
  await consumer.drain(undefined);
  assert.deepEqual(
    tokens.map((token) => outcomes()[token]?.outcome),
    ["cancelled", "cancelled", "acknowledged", "declined"],
  );
});

test("after a pause, only the deliveries that the router confirms start", async () => {
  const started: string[] = [];
  const { fake, lease, tracker, revalidator, deliver } = setUp(({ id }) => started.push(id));
  lease.isFresh = false;
  for (const token of ["valid", "revoked", "unknown"]) deliver(token);
  await setImmediate();
  lease.isFresh = true;
  revalidator.checkDue();
  const request = (await fake.take())[0]!;
  assert.deepEqual(JSON.parse(request.data).unstarted, ["valid", "revoked", "unknown"]);
  fake.reply(request, { valid: ["valid"], revoked: ["revoked"] });
  await setImmediate();
  assert.deepEqual(started, ["valid"]);
  assert.deepEqual(tracker.report("s0", 1e6).running, ["unknown"]);
  revalidator.discardDeferred();
  assert.deepEqual(tracker.report("s0", 1e6).running, []);
});

test("a link is slow after two slow round trips, unless they overlap or the process was blocked", () => {
  const { lease } = new FakeConnection();
  const takeSlowly = (...renewals: (() => void)[]) => {
    now += 4000;
    for (const renew of renewals) renew();
    return lease.isSlow;
  };
  assert.equal(takeSlowly(lease.beginRenewal(), lease.beginRenewal()), false);
  assert.equal(takeSlowly(lease.beginRenewal()), true);
  lease.forgetRoundTrips();
  assert.equal(takeSlowly(lease.beginRenewal()), false);
});

test("a duplicate delivery runs again only if it was requeued", () => {
  const tracker = new Tracker(() => {});
  const attempt = tracker.begin("s0", wire("a"))!;
  assert.equal(tracker.begin("s0", wire("a")), undefined);
  tracker.settle(attempt, shuttingDown);
  tracker.settle(tracker.begin("s0", wire("a"))!, acknowledged);
  assert.equal(tracker.begin("s0", wire("a")), undefined);
  tracker.cancel("s0", "overtaken");
  assert.equal(tracker.begin("s0", wire("overtaken")), undefined);
});

test("only unconfirmed outcomes are sent again", () => {
  const frames: string[] = [];
  const tracker = new Tracker((_subject, frame) => frames.push(Buffer.from(frame).toString("latin1")));
  for (const token of ["a", "b"]) tracker.settle(tracker.begin("s0", wire(token))!, acknowledged);
  tracker.flush();
  tracker.confirm(1);
  tracker.resendUnconfirmed();
  tracker.flush();
  assert.deepEqual(frames, ["\x01\x02\x01a\x02\x01b", "\x01\x02\x01b"]);
});

test("every copy of an acknowledgment has the accepted follow-ups", async () => {
  const { tracker, deliver, outcomes, frames } = setUp((delivery) => {
    const data = Buffer.from("x");
    delivery.emit("/queue/r", data, { headers: { h: "v" } });
    data.fill(0);
    assert.throws(() => delivery.emit("/queue/other/r", "x"), /INVALID_NAME/);
    assert.throws(() => delivery.emit("r", Buffer.alloc(682)), /PAYLOAD_TOO_LARGE.*continuation/);
    assert.throws(() => delivery.emit("r", Buffer.alloc((1 << 20) + 1)), /PAYLOAD_TOO_LARGE.*reference/);
  });
  deliver("t");
  await setImmediate();
  assert.equal(outcomes().t?.follow_ups, true);
  tracker.flush();
  tracker.resendUnconfirmed();
  tracker.resend("s0", ["t", "unknown"]);
  tracker.begin("s0", wire("t"));
  tracker.flush();
  const item = "\x1d\x01t\x0cacknowledged\x00\x00\x0b\x01\x09\x01r\x01\x01h\x01v\x01x";
  assert.deepEqual(frames, [`\x01\x1f${item.slice(1)}\x00\x01`, `\x01${item.repeat(3)}`]);
});

test("every copy of an acknowledgment has the result, or its size", async () => {
  const item = (rest: string) => `\x01t\x0cacknowledged${rest}`;
  const untouchable = { toJSON: () => assert.fail("the value was encoded") };
  const unencodable = { toJSON: () => assert.fail(new Error("no")) };
  const reason = "INVALID_ARGS: the result cannot be encoded as JSON: no";
  for (const [output, keepsResult, want] of [
    ["ab", true, item("\x02ab\x02")],
    [Buffer.from("ab"), true, item("\x02ab\x02")],
    [[1], true, item("\x03[1]\x03")],
    [
      unencodable,
      true,
      item(`${String.fromCharCode(reason.length)}${reason}${String.fromCharCode(reason.length + 1)}`),
    ],
    ["x".repeat(1024), true, item("\x00\x80\x08")],
    ["ab", false, item("\x00\x02")],
    [untouchable, false, item("\x00\x01")],
  ] as const) {
    const { tracker, deliver, outcomes, frames } = setUp(() => output);
    deliver("t", 0, keepsResult);
    await setImmediate();
    tracker.flush();
    tracker.resend("s0", ["t"]);
    tracker.flush();
    const timed = `${want}\x00\x00\x01`;
    assert.deepEqual([outcomes().t?.follow_ups, ...frames.map((frame) => frame.slice(2))], [true, timed, want]);
  }
});

test("progress is throttled, includes the latest value, and ends with the handler", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const [started, end] = [Promise.withResolvers<Delivery>(), Promise.withResolvers<void>()];
  const { fake, deliver } = setUp((delivery) => {
    started.resolve(delivery);
    return end.promise;
  });
  const sentAfter = async (ms: number) => {
    now += ms;
    t.mock.timers.tick(ms);
    return (await fake.take()).map(({ data }) => data);
  };
  deliver("t");
  const delivery = await started.promise;
  for (const value of [1, 2, 3]) delivery.setProgress(value);
  assert.throws(() => delivery.setProgress("x".repeat(4096)), /PAYLOAD_TOO_LARGE/);
  assert.deepEqual(await sentAfter(99), ['{"token":"t","value":1}']);
  assert.deepEqual(await sentAfter(1), ['{"token":"t","value":3}']);
  delivery.setProgress(4);
  end.resolve();
  await setImmediate();
  assert.deepEqual(await sentAfter(100), []);
});

/** Like setUp, with fake timers. The tokens must be single letters. */
function setUpFlow(t: TestContext, handler: Handler, concurrency: number | "unset") {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const parts = setUp(handler, concurrency);
  const takeSent = () => {
    const items = [];
    for (const frame of parts.frames.splice(0)) {
      for (let at = 1; at < frame.length; at += 1 + frame.charCodeAt(at)) {
        const outcome = frame.charCodeAt(at) > 2 && frame.slice(at + 4, at + 4 + frame.charCodeAt(at + 3));
        items.push(`${outcome || "acknowledged"}:${frame[at + 2]}`);
      }
    }
    return items.join(" ");
  };
  const expect = async (sent: string, afterMs = 0) => {
    now += afterMs;
    t.mock.timers.tick(afterMs);
    for (let i = 0; i < 5; i++) await setImmediate();
    assert.equal(takeSent(), sent);
  };
  const deliverWith = (token: string, fields: Partial<WireDelivery>) =>
    parts.consumer.receive(parts.tracker.begin("s0", { ...wire(token), ...fields })!);
  return { ...parts, deliverWith, takeSent, expect };
}

test("a surplus is declined, and the routers take turns", async (t) => {
  const end = Promise.withResolvers<void>();
  const { deliver, expect } = setUpFlow(t, () => end.promise, 1);
  for (const token of "ab") deliver(token);
  await expect("");
  await expect("", 99);
  await expect("hold:b declined:b", 1);
  deliver("c");
  await expect("hold:c declined:c");
  end.resolve();
  await expect("hold:a ready:b acknowledged:a");
  await expect("ready:c ready:a", 20);
  for (const token of "bc") deliver(token);
  await expect("acknowledged:b acknowledged:c");
});

test("the timeout starts with the handler, after the previous outcome was sent", async (t) => {
  const sentBefore: string[] = [];
  const handler = async () => {
    sentBefore.push(takeSent());
    now += 50;
    for (let i = 0; i < 10; i++) await null;
  };
  const { deliver, expect, takeSent } = setUpFlow(t, handler, 10);
  for (const token of "abc") deliver(token, 60);
  await expect("acknowledged:c");
  assert.deepEqual(sentBefore, ["", "acknowledged:a", "acknowledged:b"]);
});

test("a handler that blocks receives one delivery at a time", async (t) => {
  const { deliver, expect } = setUpFlow(t, ({ id }) => (now += id === "c" ? 0 : 1000), 10);
  for (const token of "abc") deliver(token, 3000);
  await expect("hold:b declined:b hold:c declined:c hold:a ready:b acknowledged:a");
  for (const token of "bd") deliver(token, 3000);
  await expect("hold:d declined:d hold:b ready:c acknowledged:b");
  deliver("c");
  await expect("ready:a ready:d ready:b acknowledged:c");
});

test("a late handler is reported as overdue once, and then as timed out", async (t) => {
  const end = Promise.withResolvers<void>();
  const advance = () => {
    now += 50;
  };
  const { deliver, expect } = setUpFlow(t, ({ id }) => (id === "a" ? end.promise : advance()), 1);
  deliver("a", 50);
  await expect("");
  await expect("", 40);
  await expect("overdue:a", 10);
  end.resolve();
  await expect("timeout:a");
  deliver("b", 50);
  await expect("overdue:b timeout:b");
});

test("a handler that ignores its timeout keeps its slot until it ends", async (t) => {
  const end = Promise.withResolvers<void>();
  const { deliver, expect } = setUpFlow(t, ({ id }) => id === "a" && end.promise, 1);
  deliver("a", 500);
  await expect("");
  await expect("", 400);
  await expect("overdue:a", 100);
  deliver("b");
  await expect("hold:b declined:b");
  end.resolve();
  await expect("ready:b timeout:a");
});

test("a delivery that may have been reassigned is not declined", async (t) => {
  const { deliver, expect, lease } = setUpFlow(t, () => new Promise(() => {}), 1);
  for (const token of "ab") deliver(token);
  await expect("");
  lease.isFresh = false;
  await expect("", 100);
});

/** Returns a handler that runs until finish is called with its delivery's id. */
function gatedHandler() {
  const gates = new Map<string, () => void>();
  const starts: string[] = [];
  return {
    handler: ({ id }: { id: string }) => {
      starts.push(id);
      return new Promise<void>((resolve) => gates.set(id, resolve));
    },
    started: () => starts.join(""),
    finish: (id: string) => gates.get(id)!(),
  };
}

test("an outcome reports how long its delivery waited and ran, in microseconds", async () => {
  const { deliver, tracker, frames } = setUp(({ id }) => {
    now += 0.125;
    if (id === "b") throw "no";
  });
  for (const token of "ab") deliver(token);
  await setImmediate();
  tracker.flush();
  assert.deepEqual(frames, ["\x01\x08\x01a\0\0\0\0\0\x7d\x10\x01b\x06failed\x02no\0\0\x7d\x7d"]);
});

test("the deliveries behind a declined one are declined too", async (t) => {
  const { deliver, expect } = setUpFlow(t, gatedHandler().handler, 1);
  for (const token of "ab") deliver(token);
  await expect("");
  await expect("", 99);
  deliver("c");
  await expect("hold:b declined:b hold:c declined:c", 1);
});

test("a delivery in transit does not overtake a declined one", async (t) => {
  const { handler, finish } = gatedHandler();
  const { deliver, expect } = setUpFlow(t, handler, 1);
  for (const token of "abc") deliver(token);
  await expect("");
  await expect("", 60);
  finish("a");
  await expect("acknowledged:a");
  await expect("hold:c declined:c", 40);
  deliver("d");
  await expect("hold:d declined:d");
});

test("a prefetched delivery does not overtake a declined one at a free slot", async (t) => {
  const { handler, started, finish } = gatedHandler();
  const { deliver, deliverWith, expect } = setUpFlow(t, handler, 1);
  for (const token of "ab") deliver(token);
  await expect("");
  await expect("hold:b declined:b", 100);
  finish("a");
  await expect("hold:a ready:b acknowledged:a");
  deliverWith("c", { isPrefetched: true });
  await expect("hold:c declined:c ready:a");
  deliver("d");
  deliverWith("e", { isPrefetched: true });
  await expect("");
  assert.equal(started(), "ad");
});

test("the holds of different subscriptions are released in turns", async (t) => {
  const { handler, finish } = gatedHandler();
  const { deliverWith, expect } = setUpFlow(t, handler, 1);
  for (const token of "abcd") deliverWith(token, { subscription: token === "d" ? "other" : "s" });
  await expect("");
  await expect("hold:b declined:b hold:c declined:c hold:d declined:d", 100);
  finish("a");
  await expect("hold:a ready:b acknowledged:a");
  await expect("ready:d ready:c", 20);
});

test("a block after an await declines the stale line, and stops the timings for five minutes", async (t) => {
  const { handler, finish } = gatedHandler();
  const { deliver, expect, tracker } = setUpFlow(t, (delivery) => delivery.id === "a" && handler(delivery), 1);
  const settle = t.mock.method(tracker, "settle");
  for (const token of "ab") deliver(token);
  await expect("");
  now += 101;
  finish("a");
  await expect("hold:b declined:b hold:a ready:b acknowledged:a");
  await expect("ready:a", 299_999);
  deliver("b");
  await expect("acknowledged:b");
  deliver("c");
  await expect("acknowledged:c", 1);
  const timings = settle.mock.calls.map((call) => call.arguments[2]);
  assert.deepEqual(timings, [undefined, undefined, undefined, { waitedMs: 1, ranMs: 0 }]);
});

test("a handler that only waits does not count as blocking", async (t) => {
  const { deliver, expect, runtime } = setUpFlow(t, gatedHandler().handler, 1);
  deliver("a");
  for (let i = 0; i < 20; i++) await expect("", 20);
  runtime.loop.endHandler(now);
  assert.equal(runtime.loop.wasRecentlyBlocked(now), false);
});

test("a subscription without a concurrency follows the mesh's default", async (t) => {
  const { handler, started } = gatedHandler();
  const { deliverWith, expect } = setUpFlow(t, handler, "unset");
  for (const token of "abc") deliverWith(token, { concurrency: 2 });
  await expect("");
  assert.equal(started(), "ab");
  deliverWith("d", { concurrency: 3 });
  await expect("");
  assert.equal(started(), "abc");
});

test("a waiting delivery is in flight, never starts once cancelled, and is declined when a drain begins", async (t) => {
  const { handler, started, finish } = gatedHandler();
  const { consumer, deliver, expect, tracker } = setUpFlow(t, handler, 1);
  for (const token of "abcd") deliver(token);
  await expect("");
  assert.deepEqual(tracker.report("s0", 1e6).running, [..."abcd"]);
  tracker.cancel("s0", "b")?.abort("cancelled", "");
  finish("a");
  await expect("acknowledged:a revoked:b");
  consumer.beginDrain();
  await expect("declined:d");
  assert.equal(started(), "ac");
});

for (const [isFlushed, wantStarted, wantSent] of [
  [true, "ab", ""],
  [false, "", "hold:a declined:a hold:b declined:b hold:c declined:c ready:a ready:b"],
] as const) {
  test(`a reported start needs a slot and a flush, and is not overtaken (flushed: ${isFlushed})`, async (t) => {
    const { handler, started } = gatedHandler();
    const { deliverWith, expect, fake } = setUpFlow(t, handler, 2);
    const flush = Promise.withResolvers<boolean>();
    fake.flush = () => flush.promise;
    for (const token of "abc") deliverWith(token, { reportsStart: token !== "b" });
    await expect("started:a");
    assert.equal(started(), "");
    flush.resolve(isFlushed);
    await expect(wantSent);
    assert.equal(started(), wantStarted);
  });
}

/** Sets up a worker with two slots, of which the stage `limited` may use one. */
function setUpWorker(t: TestContext) {
  const { runtime, tracker, expect } = setUpFlow(t, () => {}, 1);
  const [own, worker] = [new Capacity(1), new Capacity(2)];
  const { handler, started, finish } = gatedHandler();
  const unstarted = new Set<string>();
  const takeBack = (tokens: string) => {
    for (const token of tokens) {
      unstarted.add(token);
      finish(token);
    }
  };
  const executor: Executor = {
    isIsolated: true,
    limitsOf: (source) => (source === "limited" ? [own, worker] : [worker]),
    run: ({ wire }) => handler(wire).then(() => (unstarted.delete(wire.id) ? declined : acknowledged)),
  };
  const shared = { executor, line: new Line(tracker, undefined) };
  const stage = (source: string) => {
    const options = { source, origin: {}, concurrency: 2, isFifo: false };
    const consumer = new Consumer({ ...runtime, shared }, options, { handler() {} });
    return (tokens: string) => {
      for (const token of tokens) consumer.receive(tracker.begin("s0", wire(token))!);
    };
  };
  return { limited: stage("limited"), other: stage("other"), own, worker, started, finish, takeBack, expect };
}

test("a worker starts deliveries in order, except for those at their stage's own limit", async (t) => {
  const { limited, other, started, finish, expect } = setUpWorker(t);
  limited("ab");
  other("cd");
  limited("e");
  other("f");
  assert.equal(started(), "ac");
  for (const token of "abcd") {
    finish(token);
    await expect(`acknowledged:${token}`);
  }
  assert.equal(started(), "acbdef");
});

test("a full worker declines the later deliveries of all stages", async (t) => {
  const { limited, other, expect } = setUpWorker(t);
  other("abc");
  await expect("", 99);
  limited("d");
  await expect("hold:c declined:c hold:d declined:d", 1);
  limited("e");
  await expect("hold:e declined:e");
});

test("a stage without a process keeps its holds, and does not affect other stages", async (t) => {
  const { limited, other, own, started, finish, expect } = setUpWorker(t);
  own.setAvailable(0);
  await expect("", 100);
  other("abc");
  limited("d");
  finish("a");
  await expect("hold:d declined:d acknowledged:a");
  finish("b");
  await expect("acknowledged:b");
  own.setAvailable(1);
  await expect("ready:d");
  limited("d");
  assert.equal(started(), "abcd");
});

test("deliveries that the executor takes back return to their places", async (t) => {
  const { other, worker, started, finish, takeBack, expect } = setUpWorker(t);
  worker.setAvailable(3);
  other("abcd");
  worker.setAvailable(1);
  takeBack("cb");
  await expect("");
  for (const token of "abcd") {
    finish(token);
    await expect(`acknowledged:${token}`);
  }
  assert.equal(started(), "abcbcd");
});

test("a delivery that was taken back is declined 100 ms after its arrival, with those behind it", async (t) => {
  const { other, worker, takeBack, expect } = setUpWorker(t);
  worker.setAvailable(3);
  other("ab");
  await expect("", 50);
  other("c");
  await expect("", 50);
  worker.setAvailable(1);
  takeBack("bc");
  await expect("hold:b declined:b hold:c declined:c");
});
