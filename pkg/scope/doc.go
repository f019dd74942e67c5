// Package scope isolates executions (runs of a pipeline) from each other by naming.
//
// Concurrent executions use the same queue names, called routes, so each route of an execution is a
// separate queue, /queue/<execution>/<route>. A topic, /topic/<topic>, is shared by all executions.
//
// The package validates and normalizes names, confines a queue client to one execution (Scoped),
// and maps names to those of each broker (Strategy). Validation errors have the code INVALID_NAME
// and state the violated rule.
package scope
