import assert from "node:assert/strict";
import { test } from "node:test";
import { deserialize, serialize } from "node:v8";
import { runInNewContext } from "node:vm";
import * as fc from "fast-check";
import * as v from "valibot";
import { z } from "zod";
import { ExactCodec } from "../src/application/exact-codec.js";
import { type Codec, jsonCodec, RejectError, type Schema } from "../src/index.js";
import { copyJson, ValueError } from "../src/wire/values.js";

fc.configureGlobal({ seed: Number(process.env.FAST_CHECK_SEED ?? 1), numRuns: 300 });

const inputs = (schema?: Schema, codec: Codec = jsonCodec) => new ExactCodec("input", codec, schema);
const roundTrip = (codec: Codec, value: unknown) => codec.decode(Buffer.from(codec.encode(value)));
const refusal = (start: string) => (error: unknown) =>
  error instanceof ValueError && error.message.startsWith(start) && !error.message.includes("secret");
const bytes = z.base64().transform((text) => Buffer.from(text, "base64"));
const lossy: Codec = { encode: (value) => JSON.stringify(value), decode: (data) => JSON.parse(String(data)) };

const finite = fc.double({ noNaN: true, noDefaultInfinity: true });
const text = fc.string({ unit: "binary" });
const key = fc.oneof(text, fc.constantFrom("__proto__", "constructor", "toJSON"));
const scalars = [finite, text, fc.boolean(), fc.constantFrom(null, -0, 2 ** 53), fc.bigInt(2n ** 53n, 2n ** 64n)];

test("every JSON value arrives equal, as an argument and as a result", () => {
  fc.assert(
    fc.property(fc.anything({ key, values: scalars, maxDepth: 3 }), (x) => {
      assert.deepEqual(roundTrip(inputs(), { x }), { x });
      assert.deepEqual(roundTrip(new ExactCodec("result", jsonCodec, undefined), x), x);
    }),
  );
});

test("any other value arrives equal or is refused by the sender, with each codec", () => {
  const anything = fc.anything({
    key,
    values: [...scalars, fc.constantFrom(Number.NaN, Infinity, "\ud800"), fc.date({ noInvalidDate: true })],
    maxDepth: 2,
    withBigInt: true,
    withBoxedValues: true,
    withMap: true,
    withSet: true,
    withTypedArray: true,
  });
  const codecs = fc.constantFrom<Codec>(jsonCodec, lossy, { encode: serialize, decode: deserialize });
  fc.assert(
    fc.property(codecs, anything, (format, x) => {
      const codec = inputs(undefined, format);
      let data: Uint8Array;
      try {
        data = codec.encode({ x });
      } catch (error) {
        assert.ok(error instanceof ValueError);
        assert.match(error.message, /^x|^the value cannot be encoded by the codec/);
        return;
      }
      assert.deepEqual(codec.decode(data), { x });
    }),
  );
});

test("a schema restores bytes, timestamps and integers from the shared forms", () => {
  const zod = z.object({ data: bytes, at: z.coerce.date(), id: z.coerce.bigint() });
  const valibot = v.object({
    data: v.pipe(
      v.string(),
      v.transform((base64) => Buffer.from(base64, "base64")),
    ),
    at: v.pipe(v.string(), v.toDate()),
    id: v.pipe(v.unknown(), v.toBigint()),
  });
  const dates = fc.date({ min: new Date("0001-01-01"), max: new Date("9999-12-31"), noInvalidDate: true });
  fc.assert(
    fc.property(fc.uint8Array(), dates, fc.bigInt(-(2n ** 63n), 2n ** 64n), (data, at, id) => {
      for (const schema of [zod, valibot]) {
        assert.deepEqual(roundTrip(inputs(schema), { data, at, id }), { data: Buffer.from(data), at, id });
      }
    }),
  );
  const value = { data: Buffer.from([0xfb, 0xff]), at: new Date(120), id: 1n };
  assert.equal(String(inputs(zod).encode(value)), '{"data":"+/8=","at":"1970-01-01T00:00:00.120Z","id":1}');
  const foreign = '{"data":"+/8=","at":"1970-01-01T02:00:00.120000+02:00","id":1}';
  assert.deepEqual(inputs(zod).decode(Buffer.from(foreign)), value);
});

test("a Date truncates a more precise time", () => {
  for (const time of ["00:00:00.123999Z", "00:00:00.123999999Z", "01:00:00.1239+01:00"]) {
    const data = Buffer.from(`{"at":"1970-01-01T${time}"}`);
    assert.deepEqual(inputs(z.object({ at: z.coerce.date() })).decode(data), { at: new Date(123) });
  }
});

test("an omitted field stays omitted, and only a generated default is sent", () => {
  let id = 0;
  const item = z.object({ id: z.number().default(() => ++id), size: z.number().default(1) });
  const at = z.coerce.date().default(() => new Date(0));
  const codec = inputs(
    z.object({ name: z.string().optional(), email: z.string().nullish(), at, items: z.array(item) }),
  );
  const value = { name: "Ann", items: [{ id: 0 }, {}] };
  const data = codec.encode(value);
  assert.match(String(data), /^{"name":"Ann","items":\[{"id":0},{"id":\d+}\],"at":"1970[^,]*}$/);
  assert.deepEqual(codec.decode(data), codec.decode(data));
  assert.deepEqual(Object.keys(codec.decode(data) as object), ["name", "at", "items"]);
  assert.deepEqual(value, { name: "Ann", items: [{ id: 0 }, {}] });
});

test("the sender names the field that JSON would change", () => {
  const circular: unknown[] = [];
  circular.push(circular, circular);
  const primitives = [1n, Number.NaN, -Infinity, undefined, "secret\ud800", Symbol("secret")];
  const builtins = [
    new Date(0),
    new Date(Number.NaN),
    Buffer.from("secret"),
    new Float32Array(1),
    new Map(),
    new Set(),
  ];
  const objects = [new (class Point {})(), { toJSON: () => 1 }, { [Symbol()]: 1 }, { "\udc00": 1 }, () => {}];
  const arrays = [new Array(1), /s/.exec("secret"), new (class List extends Array {})(), circular];
  for (const x of [...primitives, ...builtins, ...objects, ...arrays]) {
    assert.throws(() => inputs().encode({ order: { items: [0, x] } }), refusal("order.items[1]"));
  }
});

test("the sender refuses a type that the schema does not restore, and names the remedy", () => {
  const encode = (schema: z.ZodType, x: unknown) => () => inputs(z.object({ x: schema })).encode({ x });
  assert.throws(encode(z.any(), 5n), refusal("x would change from bigint to number"));
  assert.throws(encode(z.date(), new Date(0)), { hint: /z\.coerce\.date/ });
  assert.throws(encode(z.bigint(), 5n), { hint: /z\.coerce\.bigint/ });
  assert.throws(encode(z.instanceof(Uint8Array), Buffer.from("a")), { hint: /Base64/ });
});

test("undefined properties are absent, and the objects of other realms are plain", () => {
  const value = { a: undefined, b: Object.create(null), c: runInNewContext("[{ d: -0 }]") };
  assert.equal(String(inputs().encode(value)), '{"b":{},"c":[{"d":-0.0}]}');
});

test("both sides refuse an unknown field at any depth", () => {
  const schemas = [
    z.object({ items: z.array(z.object({})) }),
    z.strictObject({ items: z.array(z.strictObject({})) }),
    v.object({ items: v.array(v.object({})) }),
    v.strictObject({ items: v.array(v.strictObject({})) }),
  ];
  fc.assert(
    fc.property(fc.constantFrom<Schema>(...schemas), key, fc.constantFrom("secret", null), (schema, name, x) => {
      fc.pre(name !== "items");
      const cases = [
        [name, { items: [], [name]: x }],
        [`items[1].${name}`, { items: [{}, { [name]: x }] }],
      ] as const;
      for (const [path, value] of cases) {
        assert.throws(() => inputs(schema).encode(value), refusal(path));
        assert.throws(() => inputs(schema).decode(inputs().encode(value)), refusal(path));
      }
    }),
  );
});

test("the receiver refuses a value that it would change", () => {
  const cases: [z.ZodType, string][] = [
    [z.string().trim(), '" secret"'],
    [z.enum(["a"]).catch("a"), '"secret"'],
    [z.coerce.number(), '"1"'],
    [z.coerce.number(), "9007199254740993"],
    [z.coerce.boolean(), '"false"'],
    [z.coerce.date(), "null"],
    [z.coerce.date(), '"2026-01-01T00:00:00"'],
    [z.coerce.date(), '"2026-02-30T00:00:00Z"'],
    [z.string().transform((base64) => Buffer.from(base64, "base64")), '"-_8="'],
    [z.record(z.string(), z.number()), '{"__proto__":1}'],
    [z.any().transform((list) => list.sort()), "[2,1]"],
    [z.any(), "1e999"],
    [z.any(), '"\\ud800"'],
  ];
  for (const [x, json] of cases) {
    assert.throws(() => inputs(z.object({ x })).decode(Buffer.from(`{"x":${json}}`)), refusal("x"), json);
  }
  const valibot = inputs(v.object({ x: v.number() }));
  assert.throws(() => valibot.decode(Buffer.from('{"x":"secret"}')), refusal("x violates the schema"));
  assert.throws(() => valibot.decode(Buffer.from("{}")), refusal("x is missing"));
});

test("a copy equals the parsed JSON of a native value, and shares no part with it", () => {
  const values = [text, fc.integer(), fc.boolean(), fc.constant(null)];
  fc.assert(
    fc.property(fc.anything({ key, values, maxDepth: 3, withNullPrototype: true }), (x) => {
      const value = { x, list: [{}], absent: undefined, raw: JSON.rawJSON("1.0") };
      const copy = copyJson(value) as typeof value;
      assert.deepEqual(copy, JSON.parse(JSON.stringify(value)));
      assert.notEqual(copy.list[0], value.list[0]);
    }),
  );
});

test("a schema that modifies its input is refused, and leaves the sender's value unchanged", () => {
  const value = { x: { list: [2, 1] } };
  const codec = inputs(z.object({ x: z.any().refine((x) => x.list.sort()) }));
  assert.throws(() => codec.encode(value), refusal("x.list[0] would be changed"));
  assert.deepEqual(value, { x: { list: [2, 1] } });
});

test("fields are compared by name, whatever their order", () => {
  const codec = inputs(z.object({ a: z.number(), b: z.number().default(2), c: z.string().trim() }));
  assert.deepEqual(roundTrip(codec, { c: "3", a: 1 }), { a: 1, b: 2, c: "3" });
  assert.throws(() => codec.encode({ c: " 3", a: 1 }), refusal("c would be changed"));
});

test("a receiver without a schema refuses what a sender would", () => {
  const nested = (depth: number) => "[".repeat(depth) + "]".repeat(depth);
  for (const json of ["[1e999]", '["\\ud800"]', '{"\\udc00":1}', nested(200)]) {
    assert.throws(() => inputs().decode(Buffer.from(`{"x":${json}}`)), refusal("x"), json);
  }
  assert.deepEqual(inputs().decode(Buffer.from(`{"x":${nested(199)}}`)), { x: JSON.parse(nested(199)) });
});

test("only a malformed payload or a codec's rejection is rejected", () => {
  for (const payload of ["{", "[]", "7", '{"x":"\xff"}']) {
    assert.throws(() => inputs().decode(Buffer.from(payload, "latin1")), RejectError);
  }
  for (const payload of ["", "null"]) assert.deepEqual(inputs().decode(Buffer.from(payload)), {});
  assert.throws(() => inputs(undefined, lossy).decode(Buffer.from("secret")), refusal("the value cannot be decoded"));
  const decode = () => assert.fail(new RejectError("wrong signature"));
  assert.throws(() => inputs(undefined, { ...lossy, decode }).decode(Buffer.from("{}")), RejectError);
});

test("an asynchronous schema is refused", () => {
  assert.throws(() => inputs(v.objectAsync({})).encode({}), /return a promise/);
});
