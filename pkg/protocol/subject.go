package protocol

// Version is the wire version, the second token of every subject.
const Version = "v1"
