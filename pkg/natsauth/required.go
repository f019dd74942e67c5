package natsauth

import (
	"slices"

	"github.com/nats-io/nats.go"
)

// Required reports whether the server of nc requires credentials. nats.Conn.AuthRequired alone is
// unreliable on a cluster in which only the system account has a password: the servers accept anonymous
// clients, but claim to require credentials whenever they announce a change of the cluster.
func Required(nc *nats.Conn) bool { return nc.AuthRequired() && HasLogin(nc) }

// HasLogin reports whether nc presents credentials or a client certificate. Unlike Required, its result
// does not change during a reconnect.
func HasLogin(nc *nats.Conn) bool {
	o := &nc.Opts
	hasCertificate := o.TLSCertCB != nil || o.TLSConfig != nil && (len(o.TLSConfig.Certificates) > 0 || o.TLSConfig.GetClientCertificate != nil)
	return hasCertificate || o.Nkey+o.User+o.Token != "" || o.UserJWT != nil || o.UserInfo != nil || o.TokenHandler != nil ||
		slices.ContainsFunc(o.Servers, hasCredentials)
}
