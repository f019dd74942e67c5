package httpapi

import (
	"net"
	"net/netip"
	"regexp"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Hosts is the set of hosts that a request's Host header may name. Checking it prevents DNS
// rebinding, in which a web page reaches the gateway through a name that the page's owner controls.
// Loopback hosts are always in the set, and the zero value contains no others.
type Hosts struct {
	names map[string]bool // in canonical form; "*" stands for every host
	anyIP bool            // DNS rebinding needs a name, so IP addresses are safe from it
}

var hostName = regexp.MustCompile(`^[a-z0-9_-]+(\.[a-z0-9_-]+)*$`)

// NewHosts returns the set of the listed names and IP addresses, where "*" stands for every host and
// "*.example" for any one label before ".example", as in a certificate.
// If the list is empty, the set contains every host if auth is set, because a web page has no token,
// and otherwise every IP address if insecure is set. It returns INVALID_ARGS for a malformed entry.
func NewHosts(allowed []string, auth, insecure bool) (Hosts, error) {
	if len(allowed) == 0 {
		return Hosts{names: map[string]bool{"*": auth}, anyIP: insecure}, nil
	}
	h := Hosts{names: map[string]bool{}}
	for _, entry := range allowed {
		host, isIP := canonicalHost(entry)
		if !isIP && host != "*" && !hostName.MatchString(strings.TrimPrefix(host, "*.")) {
			return Hosts{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid allowed host %.200q: use a host name or IP address without scheme and port, or * for every host", entry)
		}
		h.names[host] = true
	}
	return h, nil
}

// check returns FORBIDDEN unless the value of a Host header names a host in the set.
func (h Hosts) check(header string) error {
	if h.names["*"] {
		return nil
	}
	host, _, err := net.SplitHostPort(header)
	if err != nil { // the header has no port
		host = header
	}
	host, isIP := canonicalHost(host)
	_, parent, _ := strings.Cut(host, ".")
	if h.names[host] || !isIP && h.names["*."+parent] || isIP && h.anyIP || bind.IsLoopback(host) {
		return nil
	}
	return protocol.Errorf(protocol.CodeForbidden,
		"the Host header %.200q is not allowed: add the host to allowed_hosts in waybill.yaml, or start waybill-gateway with --allowed-host", header)
}

// canonicalHost returns a name in lower case without a final dot, or an IP address in its standard
// form without brackets.
func canonicalHost(host string) (canonical string, isIP bool) {
	if ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")); err == nil {
		return ip.String(), true
	}
	return strings.ToLower(strings.TrimSuffix(host, ".")), false
}
