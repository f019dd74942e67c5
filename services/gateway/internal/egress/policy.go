// Package egress decides which network addresses webhooks may call, and enforces that decision
// when a connection is made.
package egress

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	dialTimeout  = 5 * time.Second // for the DNS lookup, and for each address
	checkTimeout = time.Second     // for the DNS lookup of Check
)

// The names of the settings, for error messages.
const (
	allowSetting = "webhook_allow (--webhook-allow)"
	denySetting  = "webhook_deny (--webhook-deny)"
)

// Options configures a Policy.
type Options struct {
	// Allow and Deny list CIDR ranges, IP addresses, host names and patterns of the form *.suffix.
	// Deny takes precedence. If Allow is not empty, only the targets that it lists are permitted.
	Allow, Deny []string
	// DenyPrivate denies loopback and private addresses unless Allow lists the exact host name, the
	// address, or a CIDR range that is no wider than the private range. Link-local and cloud
	// metadata addresses are always denied unless Allow lists the address or such a range.
	DenyPrivate bool
	// Lookup resolves a host name. The default is that of net.DefaultResolver.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)
	// Dial connects to an IP address and port. The default is that of a net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Policy permits or denies webhook targets. It is safe for concurrent use.
type Policy struct {
	o           Options
	allow, deny list
}

// New returns a Policy, or INVALID_ARGS if an entry of o.Allow or o.Deny is invalid.
func New(o Options) (*Policy, error) {
	if o.Lookup == nil {
		o.Lookup = net.DefaultResolver.LookupNetIP
	}
	if o.Dial == nil {
		o.Dial = (&net.Dialer{}).DialContext
	}
	allow, err := parseList(allowSetting, o.Allow)
	if err != nil {
		return nil, err
	}
	deny, err := parseList(denySetting, o.Deny)
	if err != nil {
		return nil, err
	}
	return &Policy{o: o, allow: allow, deny: deny}, nil
}

// Check returns FORBIDDEN if the policy denies host, a name or an IP address. It returns nil for a
// name that does not resolve at present, because DialContext checks every connection.
func (p *Policy) Check(ctx context.Context, host string) error {
	if _, err := p.resolve(ctx, host, checkTimeout); protocol.CodeOf(err) == protocol.CodeForbidden {
		return err
	}
	return nil
}

// DialContext connects to the first permitted address of a host that accepts the connection. It
// returns FORBIDDEN if the policy denies all of them. The host is resolved only once, so DNS cannot
// substitute another address after the check.
func (p *Policy) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	permitted, err := p.resolve(ctx, host, dialTimeout)
	for _, addr := range permitted {
		attempt, cancel := context.WithTimeout(ctx, dialTimeout)
		conn, dialErr := p.o.Dial(attempt, network, net.JoinHostPort(addr.String(), port))
		cancel()
		if dialErr == nil {
			return conn, nil
		}
		err = errors.Join(err, dialErr)
	}
	return nil, err
}

// resolve returns the permitted addresses of host, or an error if there are none.
func (p *Policy) resolve(ctx context.Context, host string, timeout time.Duration) ([]netip.Addr, error) {
	name := canonicalName(host)
	switch {
	case p.deny.matchesName(name):
		return nil, denied(host, "it matches "+denySetting)
	case len(p.allow.names) > 0 && len(p.allow.prefixes) == 0 && !p.allow.matchesName(name):
		return nil, denied(host, "it is not listed in "+allowSetting)
	}
	addrs, err := p.lookup(ctx, host, timeout)
	if err != nil {
		return nil, err
	}
	var permitted []netip.Addr
	err = &net.DNSError{Err: "no addresses", Name: host, IsNotFound: true}
	for _, addr := range addrs {
		addr = addr.Unmap()
		if reason := p.denial(name, addr); reason != "" {
			err = denied(host, "its address "+addr.String()+" "+reason)
		} else {
			permitted = append(permitted, addr)
		}
	}
	if len(permitted) == 0 {
		return nil, err
	}
	return permitted, nil
}

func (p *Policy) lookup(ctx context.Context, host string, timeout time.Duration) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return p.o.Lookup(ctx, "ip", host)
}

// denial returns the reason why an address of the named host is denied, or "" if it is permitted.
func (p *Policy) denial(name string, addr netip.Addr) string {
	addr = addr.WithZone("") // no prefix contains an address that has a zone
	forms := []netip.Addr{addr, embeddedIPv4(addr)}
	if slices.ContainsFunc(forms, p.deny.contains) {
		return "matches " + denySetting
	}
	if len(p.o.Allow) > 0 && !p.allow.matchesName(name) && !slices.ContainsFunc(forms, p.allow.contains) {
		return "is not listed in " + allowSetting
	}
	for _, form := range forms {
		if !p.allow.lifts(sensitiveRanges, form) {
			return "is a link-local, cloud metadata or special-purpose address; to permit it, add the address to " + allowSetting
		}
		if p.o.DenyPrivate && !p.allow.hasExactName(name) && !p.allow.lifts(privateRanges, form) {
			return "is a loopback or private address; to permit it, add the exact host name or the address to " + allowSetting
		}
	}
	return ""
}

func denied(host, reason string) error {
	return protocol.Errorf(protocol.CodeForbidden, "webhook target %q is denied: %s", host, reason)
}

// canonicalName returns a host name in lower case and without a final dot.
func canonicalName(host string) string { return strings.TrimSuffix(strings.ToLower(host), ".") }
