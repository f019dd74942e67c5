import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { createApp } from "../src/index.js";
import { exporterPackageOf, exportSpans } from "../src/worker/telemetry.js";

const endpoint = { OTEL_EXPORTER_OTLP_ENDPOINT: "http://127.0.0.1:1" };

test("the standard variables select the exporter", () => {
  for (const [env, want] of [
    [{}, undefined],
    [endpoint, "proto"],
    [{ OTEL_TRACES_EXPORTER: "otlp" }, "proto"],
    [{ ...endpoint, OTEL_EXPORTER_OTLP_PROTOCOL: "grpc", OTEL_EXPORTER_OTLP_TRACES_PROTOCOL: "http/json" }, "http"],
    [{ ...endpoint, OTEL_TRACES_EXPORTER: "none" }, undefined],
    [{ ...endpoint, OTEL_SDK_DISABLED: "TRUE" }, undefined],
  ] as const) {
    assert.equal(exporterPackageOf(env), want && `@opentelemetry/exporter-trace-otlp-${want}`);
  }
  assert.throws(() => exporterPackageOf({ OTEL_TRACES_EXPORTER: "zipkin" }), /OTEL_TRACES_EXPORTER "zipkin"/);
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
