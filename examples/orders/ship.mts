// The last stage of the pipeline. It ships to the countries in its arguments, and dead-letters all other orders.

import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-proto";
import { resourceFromAttributes } from "@opentelemetry/resources";
import { BatchSpanProcessor, NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { connect, RejectError } from "@waybill-mq/client";

const countries = process.argv.slice(2);

let provider: NodeTracerProvider | undefined;
if (process.env.OTEL_EXPORTER_OTLP_ENDPOINT) {
  provider = new NodeTracerProvider({
    resource: resourceFromAttributes({ "service.name": "shipping" }),
    spanProcessors: [new BatchSpanProcessor(new OTLPTraceExporter())],
  });
  provider.register();
}

const client = await connect(process.env.WAYBILL_NATS);
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => client.close().catch(console.error));

await client.work("shop", "ship", (delivery) => {
  const { id, country } = delivery.json<{ id: number; country: string }>();
  if (!countries.includes(country)) {
    console.log(`cannot ship order ${id}; dead-lettering message ${delivery.id}`);
    throw new RejectError(`no carrier delivers to ${country}`); // a retry would fail too
  }
  console.log(`shipped order ${id} to ${country}`);
});
console.log("waiting for orders");

const error = await client.closed();
await provider?.shutdown(); // exports the remaining spans
if (error) throw error;
