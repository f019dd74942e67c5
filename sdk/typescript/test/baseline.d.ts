// The skew suite compiles the baseline release's test driver against this directory's dependencies. That driver imports
// a package that OpenTelemetry 3 has removed. Delete this file once the baseline's driver imports sdk-trace.
declare module "@opentelemetry/sdk-trace-base" {
  export { TracerProvider as BasicTracerProvider } from "@opentelemetry/sdk-trace";
}
