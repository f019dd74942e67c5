import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { rules } from "../src/client/options.js";
import { encodeQueueOptions } from "../src/client/queue-encoding.js";
import { definitions } from "../src/client/queue-options.js";
import { checkOptions } from "../src/wire/validate.js";

interface Limit {
  options: string[];
  kind: "work" | "observe" | "listen";
  accepted: unknown[];
  refused: unknown[];
}

const limits: Limit[] = JSON.parse(readFileSync("../../pkg/protocol/testdata/option_limits.json", "utf8"));

/** Validates and encodes an option that is given in its wire form. */
function encode(kind: Limit["kind"], wireName: string, value: unknown): unknown {
  const [name, { form }] = Object.entries(definitions).find(([, definition]) => definition.wireName === wireName)!;
  const retentionMs = value === "forever" ? Infinity : Number.parseInt(String(value), 10);
  const options = { [name]: form === "retention" ? retentionMs : value };
  checkOptions(kind, options, rules[kind]);
  const fields: Record<string, unknown> = encodeQueueOptions(options);
  return fields[wireName];
}

test("queue options have the limits of the mesh", () => {
  for (const { options, kind, accepted, refused } of limits) {
    for (const option of options) {
      for (const value of accepted) assert.equal(encode(kind, option, value), value);
      for (const value of refused) {
        const error = { code: "INVALID_ARGS", detail: /: (must be|use) / };
        assert.throws(() => encode(kind, option, value), error, `${kind} ${option} ${JSON.stringify(value)}`);
      }
    }
  }
});

test("the type standard turns FIFO order off", () => {
  assert.deepEqual(encodeQueueOptions({ type: "standard", groupField: "a" }), { type: "standard", group_field: "a" });
  assert.throws(() => encodeQueueOptions({ type: "standard", serial: true }), /remove one of them/);
});
