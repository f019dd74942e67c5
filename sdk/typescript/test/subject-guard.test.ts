import assert from "node:assert/strict";
import { test } from "node:test";
import { filterInput } from "../src/wire/subject-guard.js";

test("carriage returns are replaced in subjects but not in payloads, however the input is split", () => {
  const stream = (cr: string) =>
    `PING\r\nMSG a${cr}7 1 _CALL.a.x${cr}y 12\r\nMSG a\rb 1 0\n\r\nHMSG b 2 r${cr} 2 3\r\n\r\n\r\r\nMSG c 1 0\r\n\r\nPONG\r\n`;
  const input = stream("\r");
  for (let size = 1; size <= input.length; size++) {
    let output = "";
    const parse = filterInput((bytes) => (output += bytes.toString()));
    for (let at = 0; at < input.length; at += size) parse(Buffer.from(input.slice(at, at + size)));
    assert.equal(output, stream("?"), `chunks of ${size} bytes`);
  }
});
