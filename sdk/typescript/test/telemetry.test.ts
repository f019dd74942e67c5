import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { context, propagation, trace } from "@opentelemetry/api";
import { emptyResource } from "@opentelemetry/resources";
import * as sdk from "@opentelemetry/sdk-trace";
import { createApp } from "../src/index.js";
import type { WireDelivery } from "../src/wire/frames.js";
import { inject, isUnsampled, Tracing, traceIdOf } from "../src/wire/tracing.js";
import { decodeSpan, exporterPackageOf, exportSpans, forwardSpans } from "../src/worker/telemetry.js";
import { tracingOptions } from "../src/worker/telemetry-options.js";

const endpoint = { OTEL_EXPORTER_OTLP_ENDPOINT: "http://127.0.0.1:1" };

test("the standard variables select the exporter", (t) => {
  const warn = t.mock.fn();
  for (const [env, want] of [
    [{}, undefined],
    [endpoint, "proto"],
    [{ OTEL_TRACES_EXPORTER: "otlp" }, "proto"],
    [{ ...endpoint, OTEL_EXPORTER_OTLP_PROTOCOL: "grpc", OTEL_EXPORTER_OTLP_TRACES_PROTOCOL: "http/json" }, "http"],
    [{ OTEL_TRACES_EXPORTER: "OTLP, console", OTEL_EXPORTER_OTLP_PROTOCOL: "GRPC" }, "grpc"],
    [{ OTEL_TRACES_EXPORTER: "zipkin" }, undefined],
    [{ ...endpoint, OTEL_EXPORTER_OTLP_PROTOCOL: "http" }, "proto"],
    [{ ...endpoint, OTEL_TRACES_EXPORTER: "none" }, undefined],
    [{ ...endpoint, OTEL_SDK_DISABLED: "TRUE" }, undefined],
  ] as const) {
    assert.equal(exporterPackageOf(env, { warn }), want && `@opentelemetry/exporter-trace-otlp-${want}`);
  }
  const warned = warn.mock.calls.map((call) => call.arguments[1]);
  assert.deepEqual(warned, [{ exporter: "console" }, { exporter: "zipkin" }, { protocol: "http" }]);
});

test("each unsampled delivery has its own trace id", () => {
  const delivery = { isUnsampled: true } as WireDelivery;
  const contexts = [1, 2, 3].map(() => new Tracing().startProcess("/topic/a", {}, delivery).ctx);
  for (const ctx of contexts) {
    assert.match(inject(ctx)?.traceparent ?? "", /^00-[\da-f]{16}f{8}[\da-f]{8}-f{16}-00$/);
    assert.deepEqual([isUnsampled(ctx), traceIdOf(ctx)], [true, undefined]);
  }
  assert.equal(new Set(contexts.map((ctx) => trace.getSpanContext(ctx)?.traceId)).size, 3);
});

test("the standard variables select the sampler", () => {
  for (const [OTEL_TRACES_SAMPLER, OTEL_TRACES_SAMPLER_ARG, want] of [
    [undefined, undefined, /^ParentBased{root=AlwaysOnSampler/],
    ["unknown", "0.1", /^ParentBased{root=AlwaysOnSampler/],
    ["always_off", undefined, /^AlwaysOffSampler/],
    ["traceidratio", "", /^TraceIdRatioBased\{1}/],
    ["parentbased_traceidratio", "0.1", /^ParentBased{root=TraceIdRatioBased{0.1}/],
  ] as const) {
    const { provider, invalid } = tracingOptions(sdk, { OTEL_TRACES_SAMPLER, OTEL_TRACES_SAMPLER_ARG });
    assert.match(String(provider.sampler), want);
    assert.equal(invalid.length, OTEL_TRACES_SAMPLER === "unknown" ? 1 : 0);
  }
});

test("the standard variables set limits, unless they are invalid", () => {
  const env = { OTEL_ATTRIBUTE_COUNT_LIMIT: "0", OTEL_BSP_MAX_QUEUE_SIZE: "9", OTEL_BSP_SCHEDULE_DELAY: "soon" };
  const { provider, batch, invalid } = tracingOptions(sdk, env);
  assert.deepEqual(provider.spanLimits, { attributeCountLimit: 0 });
  assert.deepEqual(batch, { maxQueueSize: 9 });
  assert.deepEqual(invalid, ["OTEL_BSP_SCHEDULE_DELAY must be a number that is not negative"]);
});

test("a forwarded span keeps attributes that JSON cannot represent", (t) => {
  t.after(() => {
    for (const api of [trace, context, propagation]) api.disable();
  });
  const messages: string[] = [];
  forwardSpans(fileURLToPath(import.meta.url), (span) => messages.push(JSON.stringify(span)));
  const attributes = { digest: Uint8Array.of(1, 2), limit: Infinity };
  trace.getTracer("test").startSpan("work", { attributes }).end();
  const received = messages.map((message) => decodeSpan(JSON.parse(message), emptyResource()).attributes);
  assert.deepEqual(received, [attributes]);
});

test("the warning names exactly the missing packages", (t) => {
  Object.assign(process.env, endpoint, { OTEL_EXPORTER_OTLP_PROTOCOL: "grpc" });
  const warn = t.mock.fn();
  const app = createApp("shop", { logger: { ...console, warn } });
  assert.equal(exportSpans(app, fileURLToPath(import.meta.url)), undefined);
  assert.deepEqual(warn.mock.calls[0]?.arguments[1], {
    error: "packages are missing: run `npm install @opentelemetry/exporter-trace-otlp-grpc`",
  });
});
