package egress

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fakeNetwork resolves every name to its addresses, and records and refuses every connection.
type fakeNetwork struct {
	addresses string // separated by spaces
	dialed    []string
}

var errRefused = errors.New("connection refused")

func (n *fakeNetwork) policy(t *testing.T, o Options) *Policy {
	t.Helper()
	o.Lookup = func(context.Context, string, string) (addrs []netip.Addr, _ error) {
		for text := range strings.FieldsSeq(n.addresses) {
			addrs = append(addrs, netip.MustParseAddr(text))
		}
		return addrs, nil
	}
	o.Dial = func(_ context.Context, _, address string) (net.Conn, error) {
		n.dialed = append(n.dialed, address)
		return nil, errRefused
	}
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPolicy_PermitsAndDenies(t *testing.T) {
	const (
		public    = "203.0.113.7 2001:db8::1 64:ff9b::203.0.113.7 hooks.example.com=203.0.113.7 "
		private   = "127.0.0.2 ::1 ::1%lo ::ffff:127.0.0.1 10.0.0.1 172.31.0.1 192.168.0.1 100.64.0.1 fd12::1 64:ff9b::10.0.0.1 2002:7f00:1::1 localhost=127.0.0.1 "
		sensitive = "169.254.169.254 ::ffff:169.254.169.254 ::169.254.169.254 ::ffff:0:169.254.169.254 64:ff9b::169.254.169.254 64:ff9b:1::a9fe:a9fe " +
			"2002:a9fe:a9fe::1 fe80::1%eth0 fd00:ec2::254 fd00:ec2::254%eth0 100.100.100.200 168.63.129.16 0.0.0.0 :: ::ffff:0.0.0.0 hooks.example.com=169.254.169.254 "
	)
	// A target is an address or name=address.
	for name, c := range map[string]struct {
		allow, deny         string
		denyPrivate         bool
		permitted, rejected string
	}{
		"local default":  {permitted: public + private, rejected: sensitive},
		"public default": {denyPrivate: true, permitted: public, rejected: private + sensitive},
		"wide ranges lift no default": {
			allow: "0.0.0.0/0 ::/0 10.9.0.0/16", denyPrivate: true, permitted: public + "10.9.0.1", rejected: private + sensitive,
		},
		"private ranges do not include metadata": {allow: "fc00::/7 100.64.0.0/10", permitted: "fd12::1 100.64.0.1", rejected: sensitive + public},
		"explicit metadata":                      {allow: "169.254.169.254", permitted: "169.254.169.254", rejected: "169.254.169.253"},
		"exact name": {
			allow: "Hooks.example.com.", denyPrivate: true, permitted: "hooks.EXAMPLE.com=10.0.0.1",
			rejected: sensitive + "a.hooks.example.com=203.0.113.7 203.0.113.7",
		},
		"suffix": {
			allow: "*.example.com", denyPrivate: true, permitted: "a.b.example.com.=203.0.113.7",
			rejected: "a.example.com=10.0.0.1 *.example.com=10.0.0.1 example.com=203.0.113.7 badexample.com=203.0.113.7 2001:db8::1%a.example.com",
		},
		"deny wins": {
			allow: "203.0.113.0/24 *.example.com", deny: "::ffff:203.0.113.7 *.bad.example.com", permitted: "203.0.113.8",
			rejected: "203.0.113.7 64:ff9b::203.0.113.7 a.example.com=203.0.113.7 A.Bad.example.com.=203.0.113.8",
		},
	} {
		for want, targets := range map[bool]string{true: c.permitted, false: c.rejected} {
			for target := range strings.FieldsSeq(targets) {
				host, address, _ := strings.Cut(target, "=")
				n := &fakeNetwork{addresses: address}
				p := n.policy(t, Options{Allow: strings.Fields(c.allow), Deny: strings.Fields(c.deny), DenyPrivate: c.denyPrivate})
				_, err := p.DialContext(t.Context(), "tcp", net.JoinHostPort(host, "80"))
				isDenied := protocol.CodeOf(err) == protocol.CodeForbidden && strings.Contains(err.Error(), "--webhook-")
				if early := p.Check(t.Context(), host); (len(n.dialed) == 1) != want || isDenied == want || (early == nil) != want {
					t.Errorf("%s: %s: got dials %v, %v, and from Check %v, want permitted = %t", name, target, n.dialed, err, early, want)
				}
			}
		}
	}
}

func TestPolicy_DialsOnlyCheckedAddressesAfterRebinding(t *testing.T) {
	n := &fakeNetwork{}
	p := n.policy(t, Options{DenyPrivate: true})
	if err := p.Check(t.Context(), "hooks.example.com"); err != nil {
		t.Errorf("name without addresses: got %v, want nil", err)
	}
	n.addresses = "169.254.169.254 203.0.113.7 127.0.0.1 2001:db8::1"
	_, err := p.DialContext(t.Context(), "tcp", "hooks.example.com:443")
	if want := []string{"203.0.113.7:443", "[2001:db8::1]:443"}; !errors.Is(err, errRefused) || !slices.Equal(n.dialed, want) {
		t.Errorf("got dials %v and %v, want %v and %v", n.dialed, err, want, errRefused)
	}
}

func TestNew_RefusesInvalidEntries(t *testing.T) {
	for _, entry := range []string{"", "*", "*.", "a.*.com", ".a.com", "10.0.0", "10.0.0.256", "10.0.0.0/33", "::ffff:0:0/90", "fe80::1%eth0", "a.com:80", "http://a.com", "a b", "é.com"} {
		for setting, o := range map[string]Options{"webhook_allow": {Allow: []string{entry}}, "webhook_deny": {Deny: []string{entry}}} {
			if _, err := New(o); protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(fmt.Sprint(err), setting) {
				t.Errorf("%q: got %v, want INVALID_ARGS that names %s", entry, err, setting)
			}
		}
	}
}
