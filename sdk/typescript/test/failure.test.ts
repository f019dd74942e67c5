import assert from "node:assert/strict";
import { test } from "node:test";
import { RejectError } from "../src/wire/errors.js";
import { failureText, splitStack } from "../src/wire/failure.js";

test("the summary names the causes, and the stack has each of them", () => {
  const refused = Object.assign(new Error("connect refused"), { code: "ECONNREFUSED" });
  const cause = new AggregateError([refused, new RangeError("no route")]);
  const { error, stack } = splitStack(failureText(new TypeError("fetch failed", { cause })));
  assert.equal(error, "TypeError: fetch failed: AggregateError: connect refused: RangeError: no route");
  assert.match(stack!, /^TypeError: fetch failed\n +at .*caused by \[ECONNREFUSED\] .*caused by RangeError/s);
  assert.equal(splitStack(failureText(new RejectError("never", { cause }))).error, "never");
  assert.equal(failureText("plain"), "plain");
});

test("the text is bounded for any chain", () => {
  const cycle = new Error("first");
  cycle.cause = new Error("second", { cause: cycle });
  assert.equal(splitStack(failureText(cycle)).error, "first: second");
  const hostile = Object.defineProperty(new Error("outer"), "cause", { get: () => assert.fail("getter") });
  assert.equal(failureText(hostile), "outer");
  for (const size of [10, 4000, 4090, 5000]) {
    let error = new Error("ä".repeat(size));
    for (let i = 0; i < 100; i++) error = new Error(`${i} ${"ä".repeat(size)}`, { cause: error });
    const text = failureText(error);
    assert.ok(
      Buffer.byteLength(text) <= 8192 && Buffer.byteLength(splitStack(text).stack ?? "") <= 4096,
      `size ${size}`,
    );
  }
});
