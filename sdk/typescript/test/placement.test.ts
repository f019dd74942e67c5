import assert from "node:assert/strict";
import { test } from "node:test";
import { groupsOf } from "../src/worker/placement.js";

test("a hook has its own processes only if all of its handlers limit their concurrency", () => {
  const [model, large, database] = [() => 1, () => 2, () => 3];
  const handlers = {
    embed: { setup: model, concurrency: 1 },
    rank: { setup: model, concurrency: 2 },
    translate: { setup: large, concurrency: 100 },
    read: { setup: database },
    write: { setup: database, concurrency: 1 },
    plain: {},
  };
  assert.deepEqual(groupsOf(new Map(Object.entries(handlers)), 4), [
    { sources: ["embed", "rank"], size: 2 },
    { sources: ["translate"], size: 4 },
    { sources: ["read", "write", "plain"], size: 4 },
  ]);
});

test("a worker starts no more processes than its handlers can use", () => {
  const handlers = new Map(Object.entries({ a: { concurrency: 1 }, b: { concurrency: 2 } }));
  assert.deepEqual(groupsOf(handlers, 8), [{ sources: ["a", "b"], size: 3 }]);
});
