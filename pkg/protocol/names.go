package protocol

// Version is the wire version, the second token of every subject.
const Version = "v1"

// BrokerBuiltin is the name of the default broker, which stores messages in the mesh's own
// JetStream logs.
const BrokerBuiltin = "builtin"

// LocalUser stands for a client that names no user: any client of a mesh without authentication,
// or a service of a secured mesh.
const LocalUser = "local"

// FunctionOnMessage is a reserved function ID that a subscription can name to become an observer: a
// topic subscriber with its own durable queue. Calling the function fails with FORBIDDEN.
const FunctionOnMessage = "queue::on-message"

// DefaultNamespace is the namespace of workers and functions that do not specify one.
const DefaultNamespace = "default"
