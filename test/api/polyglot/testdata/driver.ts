// The TypeScript driver translates the commands of README.md to calls of sdk/typescript.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { context, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import * as waybill from "@waybill-mq/client";

// The driver passes on whatever the test sends, so that every error comes from the SDK.
type Fields = any;

let client: waybill.Client;
const stoppable = new Map<string, { stop(): Promise<void> }>();
const releases = new Map<string, AbortController>();

function emit(event: Fields): void {
  process.stdout.write(`${JSON.stringify(event)}\n`);
}

function camelCase(fields: Fields = {}): Fields {
  const rename = (key: string) => key.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(fields).map(([key, value]) => [rename(key), value]));
}

function releaseOf(name: string): AbortController {
  if (!releases.has(name)) releases.set(name, new AbortController());
  return releases.get(name) as AbortController;
}

async function aborted(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

async function obey(
  ref: string,
  instruction: Fields,
  signal: AbortSignal,
  delivery?: waybill.Delivery,
): Promise<Fields> {
  const name = instruction.outcome ? `${instruction.id}/${instruction.outcome}/${instruction.sequence}` : instruction.name;
  const attempt = delivery?.attempt ?? 0;
  const fields = {
    ref,
    name,
    attempt,
    trace_id: trace.getSpanContext(waybill.activeContext())?.traceId,
    id: delivery?.id,
    execution: delivery?.execution,
    max_retries: delivery?.maxRetries,
    group: delivery?.group,
    priority: delivery?.priority,
    receipt: delivery?.jobReceipt,
    header: delivery?.headers["x-test"],
  };
  emit({ event: "start", ...fields });
  let result: Fields;
  try {
    for (const m of instruction.emit ?? []) {
      for (let i = 0; i < (m.copies ?? 1); i++) delivery?.emit(m.route, m.data.repeat(m.repeat ?? 1), messageOptions(m));
    }
  } catch (error) {
    result = errorReply(error);
  }
  if (instruction.do?.startsWith("compute")) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, instruction.delay_ms);
  }
  switch (instruction.do) {
    case "sleep":
      await new Promise((resolve) => setTimeout(resolve, instruction.delay_ms));
      break;
    case "fail":
      if (attempt <= (instruction.times ?? 0)) throw new Error("no luck");
      break;
    case "reject":
      throw new waybill.RejectError("never");
    case "retry_after":
      if (attempt === 1) throw new waybill.RetryAfterError("no luck", instruction.delay_ms);
      break;
    case "snooze":
      if (!releaseOf(name).signal.aborted) throw new waybill.SnoozeError(instruction.delay_ms);
      break;
    case "compute_hold":
    case "hold":
      await Promise.race([aborted(releaseOf(name).signal), aborted(signal)]);
      if (releaseOf(name).signal.aborted) break;
      emit({ event: "cancelled", ...fields });
      throw signal.reason;
    case "late":
      if (attempt === 1) await aborted(releaseOf(name).signal);
      break;
    case "command":
      result = await run(instruction.command);
  }
  emit({ event: "end", ...fields, result });
  return instruction;
}

async function installTracing(): Promise<void> {
  const { TracerProvider } = await import("@opentelemetry/sdk-trace");
  const provider = new TracerProvider({
    spanProcessors: [
      {
        onStart() {},
        onEnd: (span) =>
          emit({
            event: "span",
            name: span.name,
            kind: SpanKind[span.kind].toLowerCase(),
            trace_id: span.spanContext().traceId,
            span_id: span.spanContext().spanId,
            parent_id: span.parentSpanContext?.spanId,
            links: span.links.map((link) => link.context.spanId),
            failed: span.status.code === SpanStatusCode.ERROR,
            attributes: span.attributes,
          }),
        async forceFlush() {},
        async shutdown() {},
      },
    ],
  });
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  trace.setGlobalTracerProvider(provider);
}

function destination(to: Fields): waybill.Destination {
  if ("topic" in to) return waybill.topic(to.topic);
  return "queue" in to ? waybill.job(to.queue, to.namespace, to.function) : waybill.queue(to.execution, to.route);
}

function messageOptions(m: Fields): waybill.MessageOptions {
  const deliverAt = m.deliver_at_ms === undefined ? undefined : new Date(m.deliver_at_ms);
  const { headers, group, priority } = m;
  const expiry = { ttlMs: m.ttl_ms, expiresAt: m.expires_at_ms === undefined ? undefined : new Date(m.expires_at_ms) };
  const unique = { uniqueKey: m.unique_key, replace: m.replace };
  return { ...unique, ...expiry, headers, group, priority, dedupId: m.dedup_id, delayMs: m.delay_ms, deliverAt, jobReceipt: m.receipt };
}

function messageOf(m: Fields): waybill.Message {
  return { to: destination(m.to), data: m.data, ...messageOptions(m) };
}

function statusReply({ state, routes }: waybill.ExecutionStatus): Fields {
  const counts = Object.entries(routes).map(([name, r]) => [name, [r.published, r.acknowledged, r.dead]]);
  return { state, routes: Object.fromEntries(counts) };
}

function receiptReply({ messageId, duplicate, listeners, keyHeld, replaced }: waybill.Receipt): Fields {
  return { message_id: messageId, duplicate, listeners, key_held: keyHeld, replaced };
}

function errorReply(error: unknown): Fields {
  return { code: error instanceof waybill.WaybillError ? error.code : "", error: String(error) };
}

async function publishMany(messages: Fields[]): Promise<Fields[]> {
  // An invalid name throws before the batch exists, so its error is put in the message's place.
  const results: Fields[] = [];
  const valid = messages.flatMap((m, index) => {
    try {
      return [{ index, message: messageOf(m) }];
    } catch (error) {
      results[index] = errorReply(error);
      return [];
    }
  });
  const replies = await client.publishMany(valid.map(({ message }) => message)).then(
    (receipts) => receipts.map(receiptReply),
    (error: waybill.BatchError) =>
      error.results.map((result) =>
        result.status === "fulfilled" ? receiptReply(result.value) : errorReply(result.reason),
      ),
  );
  valid.forEach(({ index }, i) => (results[index] = replies[i]));
  return results;
}

function subscribe(c: Fields): Promise<waybill.Worker> {
  const handler: waybill.Handler = (delivery) => obey(c.ref, delivery.json(), delivery.signal, delivery);
  const options = camelCase(c.options);
  if (options.retentionMs === -1) options.retentionMs = Infinity;
  switch (c.kind) {
    case "work":
      return client.work(c.execution, c.route, handler, options);
    case "work_all":
      return client.workAll(c.route, handler, options);
    case "observe":
      return client.observe(c.topic, handler, options);
    case "listen":
      return client.listen(c.topic, handler, options);
    case "observe_function":
      return client.observeFunction(c.topic, c.function, { ...options, namespace: c.namespace });
    default:
      return client.scoped(c.execution).subscribe(c.name, c.subscriber, handler, options);
  }
}

async function execute(c: Fields): Promise<Fields> {
  switch (c.op) {
    case "connect": {
      if (c.tracing) await installTracing();
      const auth = { nkeyFile: c.nkey, caFile: c.ca };
      client = await waybill.connect(c.url, {
        name: c.name,
        namespace: c.namespace,
        drainTimeoutMs: c.drain_timeout_ms,
        livenessTimeoutMs: c.liveness_timeout_ms,
        auth,
      });
      return {};
    }
    case "publish":
      if ("name" in c.to)
        return receiptReply(await client.scoped(c.to.execution).publish(c.to.name, c.data, messageOptions(c)));
      return receiptReply(await client.publish(destination(c.to), c.data, messageOptions(c)));
    case "publish_many":
      return { results: await publishMany(c.messages) };
    case "subscribe":
      stoppable.set(c.ref, await subscribe(c));
      return {};
    case "handle": {
      const handler: waybill.FunctionHandler = (input, { signal, job }) => obey(c.ref, input, signal, job);
      stoppable.set(c.ref, await client.handle(c.namespace, c.function, handler, { concurrency: c.concurrency }));
      return {};
    }
    case "stop":
      await stoppable.get(c.ref)?.stop();
      return {};
    case "define":
      return { changed: await client.define(c.queue, camelCase(c.options)) };
    case "wait":
      return statusReply(await client.waitExecution(c.execution, { timeoutMs: c.timeout_ms }));
    case "status":
      return statusReply(await client.executionStatus(c.execution));
    case "close": {
      const [final, onEnd] = [c.final, c.on_end].map((m) => m && messageOf(m));
      return statusReply(await client.closeExecution(c.execution, { final, onEnd }));
    }
    case "cancel":
      return statusReply(await client.cancelExecution(c.execution));
    case "call": {
      const output = await client.call(c.namespace, c.function, JSON.parse(c.input || "null"), {
        timeoutMs: c.timeout_ms,
      });
      return { output: JSON.stringify(output) };
    }
    case "release":
      releaseOf(c.name).abort();
      return {};
    default:
      throw new Error(`unknown op ${c.op}`);
  }
}

function run(command: Fields): Promise<Fields> {
  if (!command.traceparent) return execute(command).catch(errorReply);
  const [, traceId, spanId, flags] = command.traceparent.split("-");
  const parent = trace.setSpanContext(context.active(), { traceId, spanId, traceFlags: Number(flags), isRemote: true });
  return waybill.withContext(parent, () => execute(command)).catch(errorReply);
}

const lines = createInterface({ input: process.stdin });
lines.on("line", (line) => {
  const command = JSON.parse(line);
  void run(command).then((reply) => emit({ event: "reply", seq: command.seq, ...reply }));
});
await Promise.race([once(lines, "close"), once(process, "SIGTERM")]);
process.stdin.destroy();
// The driver does not call process.exit, so a timer or socket that the SDK leaks makes the test fail.
await (client! as waybill.Client | undefined)?.close().catch((error: unknown) => console.error(error));
