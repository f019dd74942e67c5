package egress

import "net/netip"

// sensitiveRanges are denied on every gateway unless they are explicitly allowed.
var sensitiveRanges = mustParse(
	"169.254.0.0/16", "fe80::/10", // link-local, including the metadata service of most clouds
	"fd00:ec2::/32",       // AWS metadata and pod identity
	"fd20:ce::254/128",    // Google Cloud metadata
	"fd00:c1::/32",        // Oracle Cloud metadata
	"100.100.100.200/32",  // Alibaba Cloud metadata
	"168.63.129.16/32",    // Azure platform endpoint
	"192.0.0.0/24",        // protocol assignments, including legacy Oracle Cloud metadata
	"0.0.0.0/8", "::/128", // unspecified addresses, which connect to the local host
	"64:ff9b:1::/48", "2001::/32", // local NAT64 and Teredo, which can lead to any IPv4 address
)

// privateRanges are denied if Options.DenyPrivate is set, unless they are explicitly allowed.
var privateRanges = mustParse(
	"127.0.0.0/8", "::1/128",
	"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "fec0::/10",
	"100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4", // not public; used by VPNs and container networks
)

// IPv6 ranges whose addresses are translated to an IPv4 address that they contain.
var (
	sixToFour  = netip.MustParsePrefix("2002::/16")
	ipv4Suffix = list{prefixes: mustParse("64:ff9b::/96", "::/96", "::ffff:0:0:0/96")} // NAT64, IPv4-compatible, SIIT
)

// embeddedIPv4 returns the IPv4 address to which a connection to addr is translated, or addr if
// there is none.
func embeddedIPv4(addr netip.Addr) netip.Addr {
	b := addr.As16()
	switch {
	case sixToFour.Contains(addr):
		return netip.AddrFrom4([4]byte(b[2:6]))
	case ipv4Suffix.contains(addr) && !addr.IsLoopback() && !addr.IsUnspecified():
		return netip.AddrFrom4([4]byte(b[12:]))
	}
	return addr
}

func mustParse(ranges ...string) []netip.Prefix {
	prefixes := make([]netip.Prefix, len(ranges))
	for i, r := range ranges {
		prefixes[i] = netip.MustParsePrefix(r)
	}
	return prefixes
}
