// Exports a worker's spans as the standard OTEL_ variables configure. The OpenTelemetry SDK is an optional dependency.

import { createRequire } from "node:module";
import { deserialize, serialize } from "node:v8";
import {
  context,
  createTraceState,
  type ProxyTracerProvider,
  propagation,
  type SpanContext,
  trace,
} from "@opentelemetry/api";
import type * as Hooks from "@opentelemetry/context-async-hooks";
import type * as Core from "@opentelemetry/core";
import type * as Resources from "@opentelemetry/resources";
import type * as Sdk from "@opentelemetry/sdk-trace";
import type { App } from "../application/app.js";
import { errorText } from "../wire/errors.js";
import type { Logger } from "../wire/logger.js";
import { tracingOptions } from "./telemetry-options.js";

type SdkModules = [typeof Sdk, typeof Hooks, typeof Core];

const sdkPackages = ["@opentelemetry/sdk-trace", "@opentelemetry/context-async-hooks", "@opentelemetry/core"];
const resourcesPackage = "@opentelemetry/resources";
const exporterPackages = new Map([
  ["http/protobuf", "@opentelemetry/exporter-trace-otlp-proto"],
  ["http/json", "@opentelemetry/exporter-trace-otlp-http"],
  ["grpc", "@opentelemetry/exporter-trace-otlp-grpc"],
]);

type ContextData = Omit<SpanContext, "traceState"> & { traceState: string | undefined };

/** An ended span on its way from a handler process to the worker. It is not JSON, which would alter binary attributes. */
export type SpanData = string;

/** Reports whether the app has a tracer provider of its own. */
export function hasProvider(app: App): boolean {
  const global = trace.getTracerProvider() as ProxyTracerProvider;
  return app.tracerProvider !== undefined || global.getDelegateTracer("waybill-worker") !== undefined;
}

/** Returns the package of the exporter that the variables select, if any. It logs unsupported values. */
export function exporterPackageOf(env: NodeJS.ProcessEnv, log: Pick<Logger, "warn">): string | undefined {
  if (env.OTEL_SDK_DISABLED?.toLowerCase() === "true") return undefined;
  const hasEndpoint = env.OTEL_EXPORTER_OTLP_TRACES_ENDPOINT || env.OTEL_EXPORTER_OTLP_ENDPOINT;
  const list = env.OTEL_TRACES_EXPORTER?.trim().toLowerCase() || (hasEndpoint ? "otlp" : "none");
  const exporters = list.split(/[\s,]+/).filter(Boolean);
  for (const exporter of exporters.filter((name) => name !== "otlp" && name !== "none")) {
    log.warn("ignoring an unsupported exporter in OTEL_TRACES_EXPORTER; register a provider in the app", { exporter });
  }
  if (!exporters.includes("otlp")) return undefined;
  const protocol = env.OTEL_EXPORTER_OTLP_TRACES_PROTOCOL || env.OTEL_EXPORTER_OTLP_PROTOCOL || "http/protobuf";
  const name = exporterPackages.get(protocol.trim().toLowerCase());
  if (!name) log.warn("unsupported OTLP protocol in the OTEL_ variables; using http/protobuf", { protocol });
  return name ?? exporterPackages.get("http/protobuf");
}

/**
 * Registers a provider that exports spans, unless the app at appPath has one or no variable enables it. It logs why it
 * cannot. It returns a function that exports the spans of handler processes, if it has registered the provider.
 */
export function exportSpans(app: App, appPath: string): ((span: SpanData) => void) | undefined {
  try {
    const exporterPackage = hasProvider(app) ? undefined : exporterPackageOf(process.env, app.log);
    if (!exporterPackage) return undefined;
    type Modules = [...SdkModules, typeof Resources, { OTLPTraceExporter: new () => Sdk.SpanExporter }];
    const names = [...sdkPackages, resourcesPackage, exporterPackage];
    const [sdk, hooks, core, resources, otlp] = load(appPath, names) as Modules;
    const resource = resources
      .defaultResource()
      .merge(resources.resourceFromAttributes({ "service.name": app.name }))
      .merge(resources.detectResources({ detectors: [resources.envDetector] })); // its successors need version 3
    const exporter = withFailureLog(new otlp.OTLPTraceExporter(), app.log);
    const { batch, invalid } = tracingOptions(sdk, process.env);
    for (const error of invalid) app.log.warn("invalid tracing variable; using its default", { error });
    const processor = new sdk.BatchSpanProcessor({ exporter, ...batch });
    register([sdk, hooks, core], { resource, spanProcessors: [processor] });
    return (span) => processor.onEnd(decodeSpan(span, resource));
  } catch (error) {
    app.log.warn("failed to set up tracing; not exporting spans", { error: errorText(error) });
    return undefined;
  }
}

/** Registers a provider that passes each span on as soon as it ends, so that killing this process loses none. */
export function forwardSpans(appPath: string, send: (span: SpanData) => void): void {
  const processor: Sdk.SpanProcessor = {
    onStart() {},
    onEnd: (span) => send(serialize(fieldsOf(span)).toBase64()),
    async forceFlush() {},
    async shutdown() {},
  };
  register(load(appPath, sdkPackages) as SdkModules, { spanProcessors: [processor] });
}

/** Sets the global tracer provider, context manager and propagator, which the app's instrumentation also uses. */
function register([sdk, hooks, core]: SdkModules, options: Sdk.TracerProviderOptions): void {
  trace.setGlobalTracerProvider(new sdk.TracerProvider({ ...tracingOptions(sdk, process.env).provider, ...options }));
  context.setGlobalContextManager(new hooks.AsyncLocalStorageContextManager().enable());
  const propagators = [new core.W3CTraceContextPropagator(), new core.W3CBaggagePropagator()];
  propagation.setGlobalPropagator(new core.CompositePropagator({ propagators }));
}

/** Loads packages that are installed for the app or for this SDK. Its error names all that are missing. */
function load(appPath: string, names: readonly string[]): unknown[] {
  const require = createRequire(import.meta.url);
  const paths = names.map((name) => resolve(createRequire(appPath), name) ?? resolve(require, name));
  const missing = names.filter((_, i) => !paths[i]);
  if (missing.length > 0) throw new Error(`packages are missing: run \`npm install ${missing.join(" ")}\``);
  return paths.map((path) => require(path as string));
}

function resolve(require: NodeJS.Require, name: string): string | undefined {
  try {
    return require.resolve(name);
  } catch {
    return undefined;
  }
}

/** Logs the first of consecutive failures, which OpenTelemetry discards by default. */
function withFailureLog(exporter: Sdk.SpanExporter, log: Logger): Sdk.SpanExporter {
  let isFailing = false;
  return {
    shutdown: () => exporter.shutdown(),
    export: (spans, done) =>
      exporter.export(spans, (result) => {
        if (result.error && !isFailing) log.warn("failed to export spans", { error: errorText(result.error) });
        isFailing = result.error !== undefined;
        done(result);
      }),
  };
}

function fieldsOf(span: Sdk.ReadableSpan) {
  const encode = (context: SpanContext): ContextData => ({ ...context, traceState: context.traceState?.serialize() });
  return {
    context: encode(span.spanContext()),
    parent: span.parentSpanContext && encode(span.parentSpanContext),
    links: span.links.map((link) => ({ ...link, context: encode(link.context) })),
    name: span.name,
    kind: span.kind,
    startTime: span.startTime,
    endTime: span.endTime,
    duration: span.duration,
    status: span.status,
    attributes: span.attributes,
    events: span.events,
    instrumentationScope: span.instrumentationScope,
    droppedAttributesCount: span.droppedAttributesCount,
    droppedEventsCount: span.droppedEventsCount,
    droppedLinksCount: span.droppedLinksCount,
  };
}

/** Restores a span that forwardSpans has sent. */
export function decodeSpan(span: SpanData, resource: Resources.Resource): Sdk.ReadableSpan {
  const { context, parent, links, ...fields } = deserialize(Buffer.from(span, "base64")) as ReturnType<typeof fieldsOf>;
  const decode = (data: ContextData): SpanContext => ({ ...data, traceState: createTraceState(data.traceState) });
  return {
    ...fields,
    ...(parent && { parentSpanContext: decode(parent) }),
    spanContext: () => decode(context),
    links: links.map((link) => ({ ...link, context: decode(link.context) })),
    resource,
    ended: true,
  };
}
