// Package bind restricts the addresses that a process may listen on.
package bind

import (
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

// Check returns FORBIDDEN unless host is a loopback address. Callers are not authenticated, so
// anyone who could reach another address could read and publish messages.
func Check(what, host string) error {
	if IsLoopback(host) {
		return nil
	}
	return protocol.Errorf(protocol.CodeForbidden,
		"%s cannot listen on %q: callers are not authenticated, so only loopback addresses are allowed; listen on 127.0.0.1 behind an authenticating proxy", what, host)
}
