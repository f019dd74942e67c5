package nodewatch

import (
	"errors"
	"net"
	"strings"
)

// Advice returns the remedy for an error of Connect if the server accepted the connection but left the login
// unanswered, and otherwise fallback.
func Advice(err error, fallback string) string {
	op, ok := errors.AsType[*net.OpError](err)
	// The NATS client returns an untyped error if the server sends a ping before it answers the login.
	if ok && op.Op == "read" && op.Timeout() || strings.Contains(err.Error(), "expected 'PONG', got 'PING'") {
		return "it is running but has not answered the login; a node of a secured cluster does so only with a quorum, so check its log"
	}
	return fallback
}
