import assert from "node:assert/strict";
import { test } from "node:test";
import { jsonCodec, nativeCodec } from "../src/wire/codec.js";

test("the codecs ignore a byte-order mark only at the start", () => {
  for (const codec of [jsonCodec, nativeCodec]) {
    assert.deepEqual(codec.decode(Buffer.from('\uFEFF{"text":"\uFEFF"}')), { text: "\uFEFF" });
  }
});
