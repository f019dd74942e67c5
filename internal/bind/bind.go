// Package bind restricts the addresses that a process may listen on.
package bind

import (
	"log/slog"
	"net"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// IsLoopback reports whether host, a name or an IP address without a port, is a loopback address.
// The only accepted name is "localhost", because any other name could later resolve differently.
func IsLoopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

// Check returns FORBIDDEN if the listener named what may not use host. A host other than loopback
// requires that the listener is secured, with both authentication and TLS, or that the operator has
// accepted the risk with insecure. In the second case Check logs a warning, unless log is nil.
func Check(what, host string, secured, insecure bool, log *slog.Logger) error {
	if secured || IsLoopback(host) {
		return nil
	}
	if !insecure {
		return protocol.Errorf(protocol.CodeForbidden,
			"%s cannot listen on %q without both authentication and TLS: set them up with `waybill init`, listen on 127.0.0.1, or accept the risk with --insecure", what, host)
	}
	if log != nil {
		log.Warn("insecure listener: without both authentication and TLS, anyone on the network may be able to read and publish messages", "listener", what, "host", host)
	}
	return nil
}
