package protocol

// BrokerBuiltin is the name of the default broker, which stores messages in the mesh's own
// JetStream logs.
const BrokerBuiltin = "builtin"
