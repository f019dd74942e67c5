// Reads the standard OTEL_ variables that the package @opentelemetry/sdk-trace ignores. Only the much larger
// @opentelemetry/sdk-node reads them, which every handler process would have to load.

import type * as Sdk from "@opentelemetry/sdk-trace";

/**
 * Returns the options of a tracer provider and of a BatchSpanProcessor. As OpenTelemetry specifies, an invalid variable
 * selects its default, and `invalid` describes it. The default sampler follows the parent, and records every root span.
 */
export function tracingOptions(sdk: typeof Sdk, env: NodeJS.ProcessEnv) {
  const invalid: string[] = [];

  /** Parses the variable of each option, and omits the option if the variable is unset or invalid. */
  function numbers<K extends string>(variables: Record<K, string>): Partial<Record<K, number>> {
    const options: Partial<Record<K, number>> = {};
    for (const [option, name] of Object.entries<string>(variables)) {
      const text = env[name]?.trim();
      if (!text) continue;
      if (Number(text) >= 0) options[option as K] = Number(text);
      else invalid.push(`${name} must be a number that is not negative`);
    }
    return options;
  }

  function sampler(): Sdk.Sampler {
    const name = env.OTEL_TRACES_SAMPLER?.trim().toLowerCase() || "parentbased_always_on";
    const root = rootSampler(name.replace(/^parentbased_/, ""));
    if (!root) invalid.push("OTEL_TRACES_SAMPLER must be always_on, always_off, traceidratio or a parentbased_ form");
    if (root && !name.startsWith("parentbased_")) return root;
    return new sdk.ParentBasedSampler({ root: root ?? new sdk.AlwaysOnSampler() });
  }

  function rootSampler(name: string): Sdk.Sampler | undefined {
    if (name === "always_on") return new sdk.AlwaysOnSampler();
    if (name === "always_off") return new sdk.AlwaysOffSampler();
    if (name !== "traceidratio") return undefined;
    return new sdk.TraceIdRatioBasedSampler(numbers({ ratio: "OTEL_TRACES_SAMPLER_ARG" }).ratio ?? 1);
  }

  const spanLimits = {
    ...numbers({
      attributeCountLimit: "OTEL_ATTRIBUTE_COUNT_LIMIT",
      attributeValueLengthLimit: "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    }),
    ...numbers({
      attributeCountLimit: "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
      attributeValueLengthLimit: "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
      eventCountLimit: "OTEL_SPAN_EVENT_COUNT_LIMIT",
      linkCountLimit: "OTEL_SPAN_LINK_COUNT_LIMIT",
      attributePerEventCountLimit: "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT",
      attributePerLinkCountLimit: "OTEL_LINK_ATTRIBUTE_COUNT_LIMIT",
    }),
  };
  const batch = numbers({
    maxQueueSize: "OTEL_BSP_MAX_QUEUE_SIZE",
    maxExportBatchSize: "OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
    scheduledDelayMillis: "OTEL_BSP_SCHEDULE_DELAY",
    exportTimeoutMillis: "OTEL_BSP_EXPORT_TIMEOUT",
  });
  return { provider: { sampler: sampler(), spanLimits }, batch, invalid };
}
