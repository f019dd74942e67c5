// Package wire defines the messages that services and administrative tools exchange, and the table of their
// operations. Every message has a fixture in pkg/protocol/testdata/wire, which later versions must still decode.
package wire
