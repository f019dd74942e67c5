import assert from "node:assert/strict";
import { test } from "node:test";
import { jsonCodec } from "../src/wire/codec.js";

test("jsonCodec keeps large integers exact, and changes nothing else", () => {
  const text = String.raw`{"id":9007199254740993,"n":[-9007199254740993,9007199254740991,0.12345678901234566,1e+21],"s":"\"9007199254740993"}`;
  const value = {
    id: 9007199254740993n,
    n: [-9007199254740993n, 9007199254740991, 0.12345678901234566, 1e21],
    s: '"9007199254740993',
  };
  assert.deepEqual(jsonCodec.decode(Buffer.from(text)), value);
  assert.equal(jsonCodec.encode(value), text);
  assert.throws(() => jsonCodec.encode(() => {}), /it is a function/);
  assert.throws(() => jsonCodec.decode(Buffer.from("{9007199254740993:1}")), SyntaxError);
});
