// Package tracing creates the OpenTelemetry spans of the mesh and its SDK. Following the messaging
// conventions, each operation on a message is one span in the trace of its publish:
//
//	publish       by the SDK, the gateway, or the router if the publisher has no span
//	├ deliver     one attempt, from dispatch to outcome, by the router
//	│ ├ process   the handler, by the SDK
//	│ ├ delay     from a failure to the next attempt, by the service that holds the message
//	│ └ dead_letter
//	└ deliver     the next attempt, linked to the publish, to the previous attempt
//	              and, after a redrive, to the redrive span in the operator's trace
//
// A function call has a client span and a server span, which follow the RPC conventions.
//
// A message's traceparent is never modified. The publisher makes the sampling decision, and
// unsampled messages get no spans. Once a trace has MaxAttempts attempts of an execution, each further
// attempt is the root of a linked trace, which is sampled separately.
package tracing
