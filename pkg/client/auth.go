package client

import (
	"cmp"
	"context"
	"regexp"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Auth sets how the client logs in to NATS and uses TLS. If auth.NKey is the key file of a Waybill
// user, the client acts as that user, unless the User option is set. natsauth.FromEnv reads auth
// from the environment. By default the client uses no credentials.
func Auth(auth natsauth.Options) Option {
	return connectFunc(func(o *options) error {
		o.auth = auth
		return nil
	})
}

var userName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// User sets the Waybill user that the client acts as. NATS must grant that user's permissions to
// the client's credentials. The default is the user that the key file names (see Auth), so the
// option is needed only with other credentials, as on an external NATS server.
//
// With protocol.LocalUser the client acts as no user, whatever its key file names. On a mesh with
// authentication, that requires the credentials of a service.
func User(name string) Option {
	return connectFunc(func(o *options) error {
		if !userName.MatchString(name) {
			return protocol.Errorf(protocol.CodeInvalidName, "invalid user name %.64q: use 1 to 32 lowercase letters, digits, - or _, starting with a letter or digit", name)
		}
		o.user = name
		return nil
	})
}

// resolveLogin reads the files of o.auth. It sets o.user and adds the login, TLS and inbox options
// to o.nats.
func (o *options) resolveLogin() error {
	login, err := o.auth.NATS()
	if err != nil {
		return err
	}
	if o.user == "" {
		name, err := o.auth.MeshUser()
		if err != nil {
			return err
		}
		if err := User(cmp.Or(name, protocol.LocalUser)).connect(o); err != nil {
			return err
		}
	}
	o.nats = slices.Concat(o.nats, login)
	if o.user != protocol.LocalUser {
		o.nats = append(o.nats, nats.CustomInboxPrefix(clientwire.InboxPrefix+o.user))
	}
	return nil
}

// checkInbox returns FORBIDDEN if the client's credentials do not belong to its user. Every request
// would then time out, because the client could not receive replies.
func (c *Client) checkInbox(ctx context.Context) error {
	denied, err := c.deniesSubscription(ctx, c.nc.NewInbox())
	switch {
	case !denied:
		return err
	case c.user == protocol.LocalUser:
		return protocol.Errorf(protocol.CodeForbidden, "the credentials may not use the mesh at %s without naming a user: set client.User or --mesh-user (WAYBILL_USER)", c.address)
	default:
		return protocol.Errorf(protocol.CodeForbidden, "the credentials may not act as user %s of the mesh at %s: name the user that they were issued for", c.user, c.address)
	}
}

// Done returns a channel that is closed when the client stops working for good: when its
// credentials are revoked or expire, or when Close has finished. Err then returns the reason. A
// program that only handles messages should wait on Done, because it makes no call that could fail.
// It must still call Close.
func (c *Client) Done() <-chan struct{} { return c.lifetime.Done() }

// Err returns nil until Done is closed. It then returns FORBIDDEN if the credentials were revoked
// or have expired, and otherwise UNAVAILABLE.
func (c *Client) Err() error { return context.Cause(c.lifetime) }
