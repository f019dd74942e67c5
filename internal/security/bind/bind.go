// Package bind restricts the addresses that a process may listen on.
package bind

import (
	"cmp"
	"crypto/x509"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/certs"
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

// URLHost returns the host for the URL of a listener on host, which serves cert or, if cert is nil,
// does not use TLS. That is host itself, unless it is a wildcard address such as 0.0.0.0 or cert is
// not valid for it. Then it is a host that cert names, or the name of this machine.
func URLHost(host string, cert *x509.Certificate) string {
	isWildcard := net.ParseIP(host).IsUnspecified()
	if !isWildcard && (cert == nil || cert.VerifyHostname(host) == nil) {
		return host
	}
	var names []string
	if cert != nil {
		names = slices.DeleteFunc(certs.Hosts(cert), func(name string) bool { return strings.Contains(name, "*") })
	}
	if i := slices.IndexFunc(names, func(name string) bool { return IsLoopback(name) == IsLoopback(host) }); i >= 0 {
		return names[i]
	}
	if len(names) > 0 {
		return names[0]
	}
	if !isWildcard {
		return host
	}
	name, _ := os.Hostname() // empty on failure
	return cmp.Or(name, "localhost")
}
