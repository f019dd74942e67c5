import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { rules, subscriptionSpec } from "../src/client/options.js";
import { authFromEnv, connect, queue, topic } from "../src/index.js";
import { encodeHeaders, type MessageOptions } from "../src/wire/message.js";
import { checkName, type NameKind } from "../src/wire/names.js";
import { checkOptions } from "../src/wire/validate.js";

// The tests run in the package's directory.
const names = JSON.parse(readFileSync("../../pkg/scope/testdata/names.json", "utf8")) as {
  kinds: Record<NameKind, { valid: string[]; invalid: string[] }>;
  scoped: { execution: string; name: string; want: string }[];
};

test("names are validated as in the Go SDK", () => {
  for (const [kind, { valid, invalid }] of Object.entries(names.kinds)) {
    for (const name of valid) checkName(kind as NameKind, name);
    for (const name of [...invalid, undefined]) {
      assert.throws(
        () => checkName(kind as NameKind, name),
        { code: "INVALID_NAME" },
        `${kind} ${JSON.stringify(name)}`,
      );
    }
  }
  for (const { execution, name, want } of names.scoped) {
    const resolve = () => (name.startsWith("/topic/") ? topic(name) : queue(execution, name)).name;
    if (want) assert.equal(resolve(), want);
    else assert.throws(resolve, { code: "INVALID_NAME" }, name);
  }
});

test("unknown, misplaced and invalid options are rejected", () => {
  for (const options of [
    { max_retries: 3 },
    { observerId: "a" },
    { concurrency: -1 },
    { backoffMs: 0.5 },
    { type: 1 },
    null,
  ]) {
    assert.throws(() => checkOptions("work", options, rules.work), { code: "INVALID_ARGS" }, JSON.stringify(options));
  }
  assert.throws(() => subscriptionSpec({ type: "concurrent", serial: true }), { code: "INVALID_ARGS" });
  assert.throws(() => subscriptionSpec({ filter: { "input.a": { $eq: undefined } } }), { code: "INVALID_FILTER" });
});

test("only the options that are set reach the wire", () => {
  const wire = (options: object) => JSON.parse(JSON.stringify(subscriptionSpec(options)));
  assert.deepEqual(wire({}), {});
  assert.deepEqual(wire({ concurrency: 0, serial: true, delayMs: 0, timeoutMs: 1500, retentionMs: 0 }), {
    concurrency: 0,
    type: "fifo",
    serial: true,
    delay_ms: 0,
    timeout_ms: 1500,
    retention: "0ms",
  });
});

test("headers that NATS would alter or act on are rejected", () => {
  const cases: [MessageOptions, string][] = [
    [{ headers: { "nats-trace-dest": "a" } }, "RESERVED_HEADER"],
    [{ headers: { "a b": "c" } }, "INVALID_ARGS"],
    [{ headers: { a: "b\u00a0" } }, "INVALID_ARGS"],
    [{ headers: { a: "b".repeat(70_000) } }, "LIMIT_EXCEEDED"],
    [{ dedupId: "ä".repeat(257) }, "LIMIT_EXCEEDED"],
    [{ group: "a\nb" }, "INVALID_ARGS"],
  ];
  for (const [options, code] of cases) assert.throws(() => encodeHeaders(topic("t"), options), { code });
});

test("invalid connection settings are reported without secrets", async () => {
  assert.throws(() => authFromEnv({ NATS_NKEY: "a", NATS_CREDS: "b" }), { code: "INVALID_ARGS" });
  assert.throws(() => authFromEnv({ NATS_TLS_FIRST: "maybe" }), { code: "INVALID_ARGS" });
  await assert.rejects(connect("nats://127.0.0.1:1", { auth: { nkeyFile: "package.json" } }), { code: "INVALID_ARGS" });
  await assert.rejects(connect("http://ann:secret@127.0.0.1"), { code: "INVALID_ARGS", message: /^(?!.*secret)/ });
  await assert.rejects(connect("nats://ann:secret@127.0.0.1:1"), { code: "UNAVAILABLE", message: /^(?!.*secret)/ });
});
