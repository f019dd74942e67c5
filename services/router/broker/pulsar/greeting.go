//go:build !no_pulsar

package pulsar

import (
	"strings"
	"sync"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

// greeting is what the broker says when a connection begins: the client only logs it.
type greeting struct {
	mu   sync.Mutex
	said string
}

// refusal is why the broker does not let the mesh in; empty: it has not said so.
func (g *greeting) refusal() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.said
}

// notConnected is how the client tells what a broker has answered instead of "connected".
const notConnected = "Failed to establish connection with broker: "

// hear looks for it in what the client logs.
func (g *greeting) hear(text string, _ log.Fields) {
	said, is := strings.CutPrefix(text, notConnected)
	if !is {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.said = strings.Trim(said, "'")
}

// refusalIn is what an error of the client's says, if it is that the broker does not let
// the mesh do something.
func refusalIn(err error) string {
	for _, word := range []string{"AuthenticationError", "AuthorizationError"} {
		if strings.Contains(err.Error(), word) {
			return strings.ReplaceAll(err.Error(), "\n", ": ")
		}
	}
	return ""
}
