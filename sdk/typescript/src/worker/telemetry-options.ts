// Reads the standard OTEL_ variables that the package @opentelemetry/sdk-trace ignores. Only the much larger
// @opentelemetry/sdk-node reads them, which every handler process would have to load.

import type * as Sdk from "@opentelemetry/sdk-trace";

/** Returns the sampler and the span limits. The default sampler follows the parent, and records every root span. */
export function providerOptions(sdk: typeof Sdk, env: NodeJS.ProcessEnv): Sdk.TracerProviderOptions {
  const [, isParentBased, kind] = /^(parentbased_)?(always_on|always_off|traceidratio)$/.exec(
    env.OTEL_TRACES_SAMPLER ?? "",
  ) ?? ["", true, "always_on"];
  const { ratio = 1 } = numbersOf({ ratio: env.OTEL_TRACES_SAMPLER_ARG });
  const fixed = kind === "always_on" ? new sdk.AlwaysOnSampler() : new sdk.AlwaysOffSampler();
  const root = kind === "traceidratio" ? new sdk.TraceIdRatioBasedSampler(ratio) : fixed;
  return {
    sampler: isParentBased ? new sdk.ParentBasedSampler({ root }) : root,
    spanLimits: numbersOf({
      attributeCountLimit: env.OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT || env.OTEL_ATTRIBUTE_COUNT_LIMIT,
      attributeValueLengthLimit: env.OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT || env.OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT,
      eventCountLimit: env.OTEL_SPAN_EVENT_COUNT_LIMIT,
      linkCountLimit: env.OTEL_SPAN_LINK_COUNT_LIMIT,
      attributePerEventCountLimit: env.OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT,
      attributePerLinkCountLimit: env.OTEL_LINK_ATTRIBUTE_COUNT_LIMIT,
    }),
  };
}

/** Returns the limits and intervals of a BatchSpanProcessor. */
export function batchOptions(env: NodeJS.ProcessEnv) {
  return numbersOf({
    maxQueueSize: env.OTEL_BSP_MAX_QUEUE_SIZE,
    maxExportBatchSize: env.OTEL_BSP_MAX_EXPORT_BATCH_SIZE,
    scheduledDelayMillis: env.OTEL_BSP_SCHEDULE_DELAY,
    exportTimeoutMillis: env.OTEL_BSP_EXPORT_TIMEOUT,
  });
}

/** Parses each value, and omits those that are unset, negative or not numeric, so that their defaults apply. */
function numbersOf<K extends string>(values: Record<K, string | undefined>): Partial<Record<K, number>> {
  const entries = Object.entries<string | undefined>(values).map(([key, text]) => [key, Number(text?.trim() || NaN)]);
  return Object.fromEntries(entries.filter(([, value]) => (value as number) >= 0));
}
