//go:build !no_pulsar

package pulsar

import (
	"strings"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

// handshakeError captures the broker's reason for rejecting a connection, which the client library
// only logs.
type handshakeError struct{ reason atomic.Value }

// text returns the broker's reason, or "" if it has not rejected the connection.
func (g *handshakeError) text() string {
	reason, _ := g.reason.Load().(string)
	return reason
}

// handshakeFailedPrefix starts the client's log message for a rejected connection.
const handshakeFailedPrefix = "Failed to establish connection with broker: "

// observe extracts the reason from a client log message.
func (g *handshakeError) observe(text string, _ log.Fields) {
	if reason, ok := strings.CutPrefix(text, handshakeFailedPrefix); ok {
		g.reason.Store(strings.Trim(reason, "'"))
	}
}

// authErrorText returns the text of an authentication or authorization error, and "" for any other
// error.
func authErrorText(err error) string {
	for _, word := range []string{"AuthenticationError", "AuthorizationError"} {
		if strings.Contains(err.Error(), word) {
			return strings.ReplaceAll(err.Error(), "\n", ": ")
		}
	}
	return ""
}
