// Package wire defines the messages that services and administrative tools exchange, and the table of their
// operations. Every message has a fixture in internal/testkit/wiretest, which later versions must still decode.
package wire
