package natsserver

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MinClusterSize is the smallest number of nodes that tolerates the failure of one.
const MinClusterSize = 3

const (
	// A node closes its route (connection) to a peer, and drops the peer's subscriptions, when
	// routeMaxPings consecutive pings are unanswered: 3 to 4 s after the peer hangs. One reply resets
	// the count, so a peer that is only slow keeps its route. In a one-way partition, the election of
	// new leaders starts only after that.
	routePingInterval = time.Second
	routeMaxPings     = 3
	// routeTimeout limits the TLS handshake of a route, and a write that makes no progress.
	routeTimeout = 5 * time.Second
	// routeErrorReports is the number of failed attempts, one per second, between two log entries
	// about an unreachable peer.
	routeErrorReports = 60
)

// Cluster configures a server as a node of a cluster. All addresses are <host>:<port>.
type Cluster struct {
	// Listen is the address on which the node accepts other nodes. A host other than loopback
	// requires TLS or Options.Insecure.
	Listen string
	// Peers are the addresses of the other nodes, and optionally of this one. Host names are resolved
	// at each connection attempt.
	Peers []string
	// Advertise is the address that other nodes dial. The default is derived from Listen.
	Advertise string
	// ClientAdvertise is the address that is announced to clients for failover. The default is the
	// client listen address, or none if clients might be unable to use that address.
	ClientAdvertise string
	// TLS, if not nil, authenticates and encrypts the connections between nodes in both directions.
	// Options.Users requires it, unless Options.Insecure is set.
	TLS *tls.Config
}

var nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,62}$`)

// validate returns INVALID_ARGS if the name or the cluster settings are invalid or incomplete, and
// FORBIDDEN if the cluster listener is insecure.
func (o Options) validate() error {
	c := o.Cluster
	if c == nil {
		return CheckNode(o.Name, &Cluster{})
	}
	if o.Name == "" || c.Listen == "" || len(c.Peers) == 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "incomplete cluster settings: a cluster node needs --name, --cluster-listen and --peers; "+
			"for a single node, omit --cluster-listen, --peers, --cluster-advertise and --advertise")
	}
	if err := CheckNode(o.Name, c); err != nil {
		return err
	}
	host, _ := splitAddress(c.Listen)
	switch {
	case c.TLS != nil, o.Users == nil && bind.IsLoopback(host):
		return nil
	case o.Insecure:
		o.Logger.Warn("insecure cluster listener: without mutual TLS, anyone who can connect may join the cluster and access all data", "address", c.Listen)
		return nil
	default:
		return protocol.Errorf(protocol.CodeForbidden, "the cluster listener on %s needs mutual TLS, because anyone who can connect to it gets full access: "+
			"set cluster_tls in the configuration file (`waybill init` writes it), or accept the risk with --insecure", c.Listen)
	}
}

// CheckNode returns INVALID_ARGS if the name of a node or an address in c is invalid. It ignores empty settings.
func CheckNode(name string, c *Cluster) error {
	if name != "" && !nodeName.MatchString(name) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid node name %.80q: must be 1 to 63 letters, digits, hyphens or underscores, starting with a letter or digit", name)
	}
	if _, port := splitAddress(c.Listen); c.Listen != "" && port == 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid cluster listen address %q: must be <host>:<port> with a fixed port, such as 0.0.0.0:6222", c.Listen)
	}
	return cmp.Or(checkDialable("cluster advertise", c.Advertise), checkDialable("advertise", c.ClientAdvertise), c.checkPeers())
}

func (c *Cluster) checkPeers() error {
	others := 0
	for i, peer := range c.Peers {
		if err := checkDialable("peer", cmp.Or(peer, " ")); err != nil {
			return err
		}
		if slices.Contains(c.Peers[:i], peer) {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid peers: %s is listed twice; list each node once", peer)
		}
		if !c.isOwnAddress(peer) {
			others++
		}
	}
	if len(c.Peers) > 0 && others+1 < MinClusterSize {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid peers %q: a cluster of fewer than three nodes cannot tolerate a failure; list three or five nodes, or run a single node without cluster settings",
			strings.Join(c.Peers, ","))
	}
	return nil
}

// isOwnAddress reports whether peer is known to be this node, without resolving host names.
func (c *Cluster) isOwnAddress(peer string) bool {
	ownHost, ownPort := splitAddress(c.Listen)
	host, port := splitAddress(peer)
	if peer == c.Advertise || host == ownHost && port == ownPort {
		return true
	}
	machine, _ := os.Hostname() // empty on failure, which matches no peer
	return port == ownPort && net.ParseIP(ownHost).IsUnspecified() && (bind.IsLoopback(host) || host == machine)
}

// splitAddress splits <host>:<port>; an empty host means 127.0.0.1. The port is 0 if the address is
// invalid.
func splitAddress(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || strings.ContainsAny(host, "/@ ") {
		return "", 0
	}
	return cmp.Or(host, "127.0.0.1"), int(n)
}

// checkDialable returns INVALID_ARGS if address is set but another machine could not dial it.
func checkDialable(setting, address string) error {
	host, port := splitAddress(address)
	if address != "" && (port == 0 || address[0] == ':' || net.ParseIP(host).IsUnspecified()) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s address %q: must be the <host>:<port> of one node, without a scheme, a wildcard host or port 0", setting, address)
	}
	return nil
}

// configureCluster makes a server with the options so a cluster node. clientPort is the port on
// which it accepts clients, or 0 if the server has yet to pick a free one.
func (o Options) configureCluster(so *server.Options, clientPort int) {
	c := o.Cluster
	so.Cluster = server.ClusterOpts{
		Name: cluster.Name, Advertise: c.Advertise, TLSConfig: c.TLS, TLSTimeout: routeTimeout.Seconds(),
		PingInterval: routePingInterval, MaxPingsOut: routeMaxPings, WriteDeadline: routeTimeout,
		PoolSize:    1, // a mesh has one account, and the system account has a route of its own
		Compression: server.CompressionOpts{Mode: server.CompressionOff},
	}
	if o.Users != nil {
		// NATS rejects a route from another cluster name, so a node that admits anonymous clients
		// cannot join even if it has a node certificate.
		so.Cluster.Name = "waybill-secured"
	}
	so.Cluster.Host, so.Cluster.Port = splitAddress(c.Listen)
	so.LameDuckGracePeriod, so.LameDuckDuration = lameDuckGrace, lameDuckDuration
	so.ConnectErrorReports, so.ReconnectErrorReports = routeErrorReports, routeErrorReports
	for _, peer := range c.Peers {
		so.Routes = append(so.Routes, &url.URL{Scheme: "nats-route", Host: peer})
	}
	switch {
	case c.ClientAdvertise != "":
		so.ClientAdvertise = c.ClientAdvertise
	case !o.isHostUsable():
		so.Cluster.NoAdvertise = true
	case o.TLS != nil: // by default, the server would announce its plaintext port behind the tlsListener
		so.ClientAdvertise = net.JoinHostPort(o.Host, strconv.Itoa(clientPort))
	}
}

// isHostUsable reports whether the clients of other nodes can connect to o.Host.
func (o Options) isHostUsable() bool {
	clusterHost, _ := splitAddress(o.Cluster.Listen)
	return !net.ParseIP(o.Host).IsUnspecified() &&
		(!bind.IsLoopback(o.Host) || bind.IsLoopback(clusterHost)) &&
		(o.TLS == nil || o.TLS.Leaf().VerifyHostname(o.Host) == nil)
}

// addSystemUser gives a server without authentication a user in the system account, and returns
// that user's login. All other clients remain anonymous.
func addSystemUser(so *server.Options) nats.Option {
	const anonymous, systemUser = "anonymous", "system"
	account, password := server.NewAccount(server.DEFAULT_SYSTEM_ACCOUNT), rand.Text()
	so.Accounts, so.SystemAccount, so.NoAuthUser = []*server.Account{account}, account.Name, anonymous
	so.Users = []*server.User{{Username: anonymous}, {Username: systemUser, Password: password, Account: account}}
	return nats.UserInfo(systemUser, password)
}

// IsClustered reports whether the server is a cluster node.
func (s *Server) IsClustered() bool { return s.system != nil }
