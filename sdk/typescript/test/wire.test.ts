import assert from "node:assert/strict";
import { test } from "node:test";
import { ROOT_CONTEXT } from "@opentelemetry/api";
import { certificateName } from "../src/wire/dialer.js";
import { decodeDeliveries } from "../src/wire/frames.js";
import { Membership } from "../src/wire/membership.js";
import { shardOf } from "../src/wire/shards.js";
import { extract, inject } from "../src/wire/tracing.js";
import { xxhash64 } from "../src/wire/xxhash.js";

test("xxhash64 matches the reference implementation", () => {
  assert.equal(xxhash64(""), 0xef46db3751d8e999n);
  assert.equal(xxhash64("asdf"), 0x415872f599cea71en);
  assert.equal(xxhash64("Call me Ishmael. Some years ago--never mind how long precisely-"), 0x02a2e85470d6fd96n);
  assert.equal(shardOf("/queue/asdf/route", 1000), Number(0x415872f599cea71en % 1000n));
  assert.equal(shardOf("/topic/asdf:", 1000), Number(0x415872f599cea71en % 1000n));
});

test("a delivery frame may have new fields, but must not be truncated", () => {
  const item = [
    1,
    115,
    1,
    116,
    ...Array<number>(16).fill(0xab),
    2,
    0,
    3,
    0xe8,
    7,
    9,
    0,
    1,
    1,
    104,
    1,
    1,
    118,
    1,
    120,
    2,
    99,
  ];
  const frame = Uint8Array.from([1, 7, item.length, ...item, item.length, ...item]);
  const { epoch, deliveries } = decodeDeliveries(frame);
  assert.deepEqual([epoch, deliveries.length], [7, 2]);
  const { id, timeoutMs, headers, data, isFifo } = deliveries[1]!;
  assert.deepEqual(
    [id, timeoutMs, headers, String(data), isFifo],
    ["abababab-abab-abab-abab-abababababab", 1000, { h: "v" }, "x", true],
  );
  assert.throws(() => decodeDeliveries(frame.subarray(0, -1)), /truncated/);
});

test("trace context and baggage survive a round trip", () => {
  const headers = {
    traceparent: `00-${"a".repeat(32)}-${"b".repeat(16)}-01`,
    tracestate: "v=1",
    baggage: "k=a%20b;p,l=2",
  };
  assert.deepEqual(inject(extract(headers)), headers);
  assert.equal(extract({ traceparent: `00-${"0".repeat(32)}-${"b".repeat(16)}-01` }), ROOT_CONTEXT);
});

test("an announced host needs the configured name unless its CA is private or the greeting is encrypted", () => {
  assert.equal(certificateName("other.example", "mesh.example", {}), "mesh.example");
  assert.equal(certificateName("192.0.2.2", "192.0.2.1", {}), "192.0.2.1");
  for (const auth of [{ caFile: "ca.pem" }, { tlsFirst: true }]) {
    assert.equal(certificateName("other.example", "mesh.example", auth), "other.example");
    assert.equal(certificateName("192.0.2.2", "192.0.2.1", auth), "192.0.2.2");
    assert.equal(certificateName("192.0.2.2", "mesh.example", auth), "mesh.example");
  }
});

test("the client leaves a node only if that node is in a minority", () => {
  const membership = new Membership(1);
  const checks = (n: number) => Array.from({ length: n }, () => membership.check());
  membership.observe(["a", "b", "c"]);
  membership.observe(["a", "b"]);
  assert.deepEqual(checks(3), [false, false, false]);
  membership.observe(["a"]);
  membership.observe(["a", "b"]); // a node that cannot send keeps reopening its routes
  assert.deepEqual(checks(2), [false, true]);
  assert.deepEqual(membership.members, ["a", "b", "c"]);
});
