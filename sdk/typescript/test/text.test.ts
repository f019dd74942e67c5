import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { rules } from "../src/client/options.js";
import { encodeQueueOptions } from "../src/client/queue-encoding.js";
import { authFromEnv, type QueueOptions, type WaybillError } from "../src/index.js";
import { keyFileUser, loginOptions } from "../src/wire/auth.js";
import { boolean, choice, duration, integer, type Parser, parse, rate, size } from "../src/wire/text.js";
import { checkOptions } from "../src/wire/validate.js";

type Vectors = Record<"accepted" | "refused", { text: string; cause: string; [value: string]: unknown }[]>;

const vectors: Record<string, Vectors> = JSON.parse(readFileSync("../../pkg/x/typed/testdata/vectors.json", "utf8"));
const kinds: [string, Parser<unknown>, string][] = [
  ["duration", duration, "ms"],
  ["size", size, "bytes"],
  ["integer", integer, "value"],
  ["rate", rate, "wire"],
  ["boolean", boolean, "value"],
  ["choice", choice("concurrent", "fifo"), "value"],
];

for (const [kind, parser, field] of kinds) {
  test(`the text forms of ${kind} are those of the other SDKs`, () => {
    const { accepted, refused } = vectors[kind] as Vectors;
    for (const vector of accepted) assert.equal(parse(parser, vector.text, "x"), vector[field], vector.text);
    for (const { text, cause } of refused) {
      const prefix = `invalid x ${JSON.stringify(text)}: `;
      const hasCause = ({ code, detail }: WaybillError) =>
        code === "INVALID_ARGS" && detail.startsWith(prefix) && detail.slice(prefix.length).includes(cause);
      assert.throws(() => parse(parser, text, "x"), hasCause, `${prefix}want the cause ${cause}`);
    }
  });
}

test("queue options that are text are sent in the form that every mesh reads", () => {
  const options = { type: "FIFO", backoffType: " Fixed", rateLimit: "10/s", groupRateLimit: "1,000/day" };
  checkOptions("define", options, rules.queue);
  assert.deepEqual(JSON.parse(JSON.stringify(encodeQueueOptions(options as QueueOptions))), {
    type: "fifo",
    backoff_type: "fixed",
    rate_limit: "10/1s",
    group_rate_limit: "1000/24h",
  });
  assert.throws(() => encodeQueueOptions({ type: "Concurrent" as never, serial: true }), /remove one of them/);
});

test("a Date that was made from seconds is refused", () => {
  const inSeconds = new Date(Date.now() / 1000 + 3600);
  for (const options of [{ expiresAt: inSeconds }, { deliverAt: inSeconds }]) {
    assert.throws(() => checkOptions("publish", options, rules.publish), /Unix milliseconds, not seconds/);
  }
  checkOptions("publish", { deliverAt: new Date(0), expiresAt: new Date() }, rules.publish);
});

test("a variable from a file with CRLF is refused without its value", () => {
  assert.throws(() => authFromEnv({ NATS_USER: "secret\r" }), { message: /^(?!.*secret).*NATS_USER.*CRLF/ });
});

test("a byte-order mark and a blank first line in a key or token file make no difference", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "waybill-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "file");
  writeFileSync(file, "\uFEFF \r\n# waybill-user: ann\r\nSUAA\r\n");
  assert.equal(keyFileUser({ nkeyFile: file }), "ann");
  writeFileSync(file, "\uFEFF\r\n a token \r\n");
  assert.deepEqual(loginOptions({ tokenFile: file }), { token: " a token " });
});
