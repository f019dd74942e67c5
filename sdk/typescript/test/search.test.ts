import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Membership } from "../src/wire/membership.js";
import { backoffMs, search } from "../src/wire/search.js";

test("a load balancer is dialed first until it leads to a minority", () => {
  const membership = new Membership(1);
  membership.observe(["a", "b", "c"]);
  membership.observe(["a"]);
  assert.equal(membership.rank(["balancer"], "balancer")[0], "balancer");
  assert.deepEqual(membership.rank(["a", "b"], "a"), ["b", "c", "a"]);
  membership.leave();
  membership.observe([]); // the greeting of a TLS connection
  membership.observe(["a"]);
  assert.deepEqual(membership.rank(["balancer"], "balancer").slice(0, 2).sort(), ["b", "c"]);
});

test("a silent address delays no retry of another", async () => {
  let isWaiting = false;
  const probe = async (address: string, signal: AbortSignal) => {
    if (address === "silent") {
      isWaiting = true;
      await once(signal, "abort");
    }
    if (!isWaiting) throw new Error("refused");
  };
  assert.equal(await search(["balancer", "silent"], 0, probe, new AbortController().signal), "balancer");
});

test("the reconnect delay doubles with jitter", () => {
  for (const [attempt, limitMs] of [125, 250, 500, 1000, 2000, 2000].entries()) {
    const shares = Array.from({ length: 100 }, () => backoffMs(attempt) / limitMs);
    const [low, high] = [Math.min(...shares), Math.max(...shares)];
    assert.ok(low >= 0.5 && low < 0.75 && high > 0.75 && high <= 1, `got ${low} to ${high} of ${limitMs} ms`);
  }
});
