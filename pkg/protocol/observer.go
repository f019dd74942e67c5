package protocol

// FunctionOnMessage is a reserved function ID that a subscription can name to become an observer: a
// topic subscriber with its own durable queue. Calling the function fails with FORBIDDEN.
const FunctionOnMessage = "queue::on-message"

// DefaultNamespace is the namespace of workers and functions that do not specify one.
const DefaultNamespace = "default"
