package egress

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// list is a parsed allow or deny list.
type list struct {
	prefixes []netip.Prefix
	names    []string // host names and *.suffix patterns
}

// namePattern matches a host name or *.suffix. The last label must start with a letter, so that a
// mistyped IP address is not taken for a name.
var namePattern = regexp.MustCompile(`^(\*\.)?([\w-]+\.)*[a-z][\w-]*$`)

func parseList(setting string, entries []string) (list, error) {
	var l list
	for _, entry := range entries {
		if prefix, ok := parsePrefix(entry); ok {
			l.prefixes = append(l.prefixes, prefix)
		} else if name := canonicalName(entry); namePattern.MatchString(name) {
			l.names = append(l.names, name)
		} else {
			return list{}, protocol.Errorf(protocol.CodeInvalidArgs,
				"invalid entry %.80q in %s: must be a CIDR range (10.1.0.0/16), an IP address, an ASCII host name or *.suffix, without a scheme, port or zone", entry, setting)
		}
	}
	return l, nil
}

// parsePrefix parses a CIDR range or a single address. It converts IPv4-mapped IPv6 to IPv4.
func parsePrefix(entry string) (netip.Prefix, bool) {
	const mappedBits = 96
	prefix, err := netip.ParsePrefix(entry)
	if err != nil {
		addr, err := netip.ParseAddr(entry)
		if err != nil || addr.Zone() != "" {
			return netip.Prefix{}, false
		}
		prefix = netip.PrefixFrom(addr, addr.BitLen())
	}
	if prefix.Addr().Is4In6() {
		prefix = netip.PrefixFrom(prefix.Addr().Unmap(), prefix.Bits()-mappedBits)
	}
	return prefix, prefix.IsValid()
}

// matchesName reports whether the list has a canonical host name or one of its suffixes. An IP
// address matches no name, although its zone can end like one.
func (l list) matchesName(name string) bool {
	return !strings.Contains(name, ":") && slices.ContainsFunc(l.names, func(entry string) bool {
		return entry == name || entry[0] == '*' && strings.HasSuffix(name, entry[1:])
	})
}

// hasExactName reports whether the list has a canonical host name itself, not only its suffix.
func (l list) hasExactName(name string) bool {
	return !strings.HasPrefix(name, "*") && slices.Contains(l.names, name)
}

func (l list) contains(addr netip.Addr) bool {
	return slices.ContainsFunc(l.prefixes, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// lifts reports whether the list explicitly permits addr in each of the denied ranges that contain
// it. An entry that is wider than the range, such as 0.0.0.0/0, is not explicit.
func (l list) lifts(ranges []netip.Prefix, addr netip.Addr) bool {
	for _, r := range ranges {
		isExplicit := func(p netip.Prefix) bool { return p.Contains(addr) && p.Bits() >= r.Bits() }
		if r.Contains(addr) && !slices.ContainsFunc(l.prefixes, isExplicit) {
			return false
		}
	}
	return true
}
