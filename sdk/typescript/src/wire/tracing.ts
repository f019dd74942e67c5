// Spans follow the OpenTelemetry messaging and RPC conventions, as in the Go package pkg/x/tracing. Trace context always
// travels in the W3C headers, because the mesh reads them, whichever propagator the application has installed.

import { randomUUID } from "node:crypto";
import { unescape as percentDecode } from "node:querystring";
import {
  type Attributes,
  type BaggageEntry,
  baggageEntryMetadataFromString,
  type Context,
  context,
  createTraceState,
  isSpanContextValid,
  propagation,
  ROOT_CONTEXT,
  type Span,
  type SpanContext,
  SpanKind,
  SpanStatusCode,
  TraceFlags,
  type Tracer,
  type TracerProvider,
  trace,
} from "@opentelemetry/api";
import { completes } from "./async.js";
import { errorText, WaybillError } from "./errors.js";
import { splitStack } from "./failure.js";
import type { Settlement, WireDelivery } from "./frames.js";
import { decodeLabels, labelsHeader } from "./labels.js";
import { queuePrefix } from "./names.js";
import { sharedStorage } from "./shared.js";

type Headers = Readonly<Record<string, string>>;

// A placeholder is the parent of work that belongs to a message without a trace which the sampler did not choose. Its
// trace id is random, except for these digits at the start of its second half.
const placeholderMark = "ffffffff";

function withPlaceholder(ctx: Context): Context {
  const digits = randomUUID().replaceAll("-", ""); // it draws on a cache, unlike randomBytes
  const traceId = digits.slice(0, 16) + placeholderMark + digits.slice(24);
  return trace.setSpanContext(ctx, { traceId, spanId: "f".repeat(16), traceFlags: TraceFlags.NONE, isRemote: true });
}

function isPlaceholder(span: SpanContext | undefined): boolean {
  return span !== undefined && !isSampled(span) && span.traceId.startsWith(placeholderMark, 16);
}

// Holds a handler's context if the application has registered no context manager.
const fallback = sharedStorage<Context>("context");

/**
 * Returns the current OpenTelemetry context. Unlike `context.active()`, it works in a handler without a context
 * manager.
 */
export function activeContext(): Context {
  const active = context.active();
  return active === ROOT_CONTEXT ? (fallback.getStore() ?? active) : active;
}

/** Calls run with ctx as the current context. Unlike `context.with()`, it works without a context manager. */
export function withContext<T>(ctx: Context, run: () => T): T {
  // The fallback is entered only when it is needed, because an AsyncLocalStorage slows down all promises.
  return context.with(ctx, () => (activeContext() === ctx ? run() : fallback.run(ctx, run)));
}

const flushTimeoutMs = 3000;

/** Exports the spans that an OpenTelemetry SDK has buffered, and reports whether that succeeded within 3 s. */
export function flushSpans(provider: TracerProvider = trace.getTracerProvider()): Promise<boolean> {
  type Provider = { getDelegate?(): Provider; forceFlush?(): Promise<void> };
  const sdk = (provider as Provider).getDelegate?.() ?? (provider as Provider); // the global provider is a proxy
  return completes(Promise.resolve(sdk.forceFlush?.()), flushTimeoutMs);
}

/** Returns the id of the trace that ctx belongs to, if it has one. */
export function traceIdOf(ctx: Context): string | undefined {
  const parent = parentOf(ctx);
  return isPlaceholder(parent) ? undefined : parent?.traceId;
}

/** A context to continue in, and the span that was started in it if that span is recorded. */
export interface Traced {
  readonly ctx: Context;
  readonly span: Span | undefined;
}

/** The fields of a subscription that identify an observer. */
export interface Subscriber {
  readonly group?: string | undefined;
  readonly observer_id?: string | undefined;
}

const untraced: Traced = { ctx: ROOT_CONTEXT, span: undefined };

const maxPublishes = 100; // spans that a client adds to one trace for one execution
const rememberedTraces = 1024;

export class Tracing {
  readonly #tracer: Tracer;
  readonly #publishes = new Map<string, number>(); // by trace and execution, least recently used first

  constructor(provider: TracerProvider = trace.getTracerProvider()) {
    this.#tracer = provider.getTracer("@waybill-mq/client");
  }

  startPublish(destination: string, size: number): Traced {
    const ctx = activeContext();
    if (!this.#admitPublish(parentOf(ctx), destination)) return { ctx, span: undefined };
    const traced = this.#start(ctx, `publish ${spanSuffix(destination)}`, SpanKind.PRODUCER);
    traced.span?.setAttributes(messagingAttributes("publish", "send", destination, size));
    return traced;
  }

  /** Counts a publish span in the trace of parent, and reports whether it is within the limit. */
  #admitPublish(parent: SpanContext | undefined, destination: string): boolean {
    if (!isSampled(parent) || !destination.startsWith(queuePrefix)) return true;
    const key = parent?.traceId + executionOf(destination);
    const count = this.#publishes.get(key) ?? 0;
    this.#publishes.delete(key);
    this.#publishes.set(key, count + 1);
    if (this.#publishes.size > rememberedTraces) this.#publishes.delete(this.#publishes.keys().next().value as string);
    return count < maxPublishes;
  }

  startProcess(source: string, subscriber: Subscriber, delivery: WireDelivery): Traced {
    if (delivery.isUnsampled) return { ctx: withPlaceholder(ROOT_CONTEXT), span: undefined };
    const ctx = extract(delivery.headers);
    // The router's span for the attempt already links to the publish.
    const link = delivery.isTraced || !isSampled(parentOf(ctx)) ? undefined : parentOf(ctx);
    const name = `process ${spanSuffix(source)}`;
    const traced = delivery.startsTrace
      ? this.#startTrace(ctx, name, link)
      : this.#start(ctx, name, SpanKind.CONSUMER, link);
    traced.span?.setAttributes({
      ...messagingAttributes("process", "process", source, delivery.data.length),
      ...subscriberAttributes(subscriber),
      "messaging.message.id": delivery.id,
      "waybill.message.attempt": delivery.attempt,
      ...(delivery.generation > 0 && { "waybill.message.generation": delivery.generation }),
      ...decodeLabels(delivery.headers[labelsHeader], "waybill.label."),
    });
    return traced;
  }

  /** Starts the caller's span of a function call or, given the call's headers, the handler's. */
  startCall(method: string, headers?: Headers): Traced {
    const traced = headers
      ? this.#start(extract(headers), method, SpanKind.SERVER)
      : this.#start(activeContext(), method, SpanKind.CLIENT);
    traced.span?.setAttributes({ "rpc.system.name": "waybill", "rpc.method": method });
    return traced;
  }

  /** Starts a handler's span as a root. Follow-ups also continue an unsampled trace, so that the mesh can count them. */
  #startTrace(ctx: Context, name: string, link?: SpanContext): Traced {
    const links = link ? [{ context: link }] : [];
    const span = this.#tracer.startSpan(name, { kind: SpanKind.CONSUMER, links }, trace.deleteSpan(ctx));
    if (!isSpanContextValid(span.spanContext())) return { ctx, span: undefined }; // there is no SDK
    return { ctx: trace.setSpan(ctx, span), span: span.isRecording() ? span : undefined };
  }

  #start(ctx: Context, name: string, kind: SpanKind, link?: SpanContext): Traced {
    const parent = parentOf(ctx);
    if (parent && !isSampled(parent)) return { ctx, span: undefined };
    const span = this.#tracer.startSpan(name, link ? { kind, links: [{ context: link }] } : { kind }, ctx);
    if (span.isRecording()) return { ctx: trace.setSpan(ctx, span), span };
    // Without an SDK, a span has no id of its own. With one, the sampler has decided against a new trace.
    if (!parent && isSpanContextValid(span.spanContext())) return { ctx: withPlaceholder(ctx), span: undefined };
    return ctx === ROOT_CONTEXT ? untraced : { ctx, span: undefined };
  }
}

/** Ends the span of a publish or call that has failed. */
export function endFailed(span: Span | undefined, error: unknown): void {
  if (!span) return;
  setError(span, error instanceof WaybillError ? error.code : "INTERNAL", errorText(error));
  span.end();
}

export function endProcess(span: Span | undefined, { outcome, text }: Settlement): void {
  if (!span) return;
  span.setAttribute("waybill.outcome", outcome);
  if (!["acknowledged", "cancelled", "snoozed"].includes(outcome)) setError(span, outcome, splitStack(text).error);
  span.end();
}

function setError(span: Span, type: string, text: string): void {
  span.setAttribute("error.type", type).setStatus({ code: SpanStatusCode.ERROR, message: text.slice(0, 256) });
}

/** Returns the route of an execution's queue, and any other name unchanged. */
function spanSuffix(name: string): string {
  return name.startsWith(queuePrefix) ? name.slice(name.lastIndexOf("/") + 1) : name;
}

function executionOf(queue: string): string {
  return queue.slice(queuePrefix.length, queue.lastIndexOf("/"));
}

function messagingAttributes(operation: string, type: string, destination: string, size: number): Attributes {
  return {
    "messaging.system": "waybill",
    "messaging.operation.name": operation,
    "messaging.operation.type": type,
    "messaging.destination.name": destination,
    ...(destination.startsWith(queuePrefix) && {
      "messaging.destination.template": `${queuePrefix}{execution}/${spanSuffix(destination)}`,
      "waybill.execution": executionOf(destination),
    }),
    "messaging.message.body.size": size,
  };
}

function subscriberAttributes({ group, observer_id }: Subscriber): Attributes {
  if (group) return { "messaging.consumer.group.name": group };
  return observer_id ? { "messaging.destination.subscription.name": observer_id } : {};
}

function isSampled(span: SpanContext | undefined): boolean {
  return span !== undefined && (span.traceFlags & TraceFlags.SAMPLED) !== 0;
}

function parentOf(ctx: Context): SpanContext | undefined {
  const parent = trace.getSpanContext(ctx);
  return parent && isSpanContextValid(parent) ? parent : undefined;
}

/** Reports whether a publish in ctx needs no trace headers, only the mark that keeps the mesh from sampling it. */
export function isUnsampled(ctx: Context): boolean {
  return isPlaceholder(trace.getSpanContext(ctx)) && !propagation.getBaggage(ctx);
}

/** Returns the headers that carry the trace and baggage of ctx, or undefined if ctx has no trace. */
export function inject(ctx: Context): Headers | undefined {
  const parent = parentOf(ctx);
  if (!parent) return undefined;
  const tracestate = parent.traceState?.serialize();
  const entries = propagation.getBaggage(ctx)?.getAllEntries() ?? [];
  const members = entries.slice(0, 64).map(([key, { value, metadata }]) => {
    const properties = metadata ? `;${metadata.toString().replace(/[^!-~]|,/g, "")}` : "";
    return `${percentEncode(key)}=${percentEncode(value)}${properties}`;
  });
  while (members.join(",").length > 8192) members.pop();
  return {
    traceparent: `00-${parent.traceId}-${parent.spanId}-0${parent.traceFlags & TraceFlags.SAMPLED}`,
    ...(tracestate && { tracestate }),
    ...(members.length > 0 && { baggage: members.join(",") }),
  };
}

// The round trip through UTF-8 replaces lone surrogates, for which encodeURIComponent throws.
function percentEncode(text: string): string {
  return encodeURIComponent(Buffer.from(text).toString());
}

/** Returns a context with the trace and baggage in headers, or the root context if they have no valid trace. */
export function extract({ traceparent, tracestate, baggage }: Headers): Context {
  if (!traceparent) return ROOT_CONTEXT;
  const [, traceId = "", spanId = "", flags = ""] =
    /^[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})/.exec(traceparent) ?? [];
  const parent: SpanContext = { traceId, spanId, traceFlags: parseInt(flags, 16) & TraceFlags.SAMPLED, isRemote: true };
  if (!isSpanContextValid(parent)) return ROOT_CONTEXT;
  if (tracestate) parent.traceState = createTraceState(tracestate);
  const ctx = trace.setSpanContext(ROOT_CONTEXT, parent);
  if (!baggage) return ctx;
  const entries = baggage.split(",").flatMap((member): [string, BaggageEntry][] => {
    const [, key, value = "", properties] = /^([^=;]+)=([^;]*)(?:;(.+))?$/.exec(member) ?? [];
    const metadata = properties && { metadata: baggageEntryMetadataFromString(properties) };
    return key ? [[percentDecode(key.trim()), { value: percentDecode(value.trim()), ...metadata }]] : [];
  });
  return propagation.setBaggage(ctx, propagation.createBaggage(Object.fromEntries(entries)));
}
