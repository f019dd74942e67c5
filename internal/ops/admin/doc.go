// Package admin implements the operator requests that need more than one mesh.Call. The CLI, the gateway and the
// built-in functions share them. It resolves the names of queues, topics and executions (pipeline runs), reads all
// pages of a list, and aggregates the replies of all service instances.
//
// Functions return the service's error as a *protocol.Error, UNAVAILABLE if the service is not running, and TIMEOUT if
// the context's deadline passes. An operation that timed out may still have taken effect.
package admin
