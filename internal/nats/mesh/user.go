package mesh

import (
	"context"
	"log/slog"
	"reflect"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

type userKey struct{}

// WithUser returns a context in which Request and Gather act on behalf of an authenticated user.
// The caller must have checked that the user may perform those requests.
func WithUser(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, userKey{}, name)
}

// UserOf returns the name of the authenticated user on whose behalf a request is handled, or "" if
// the request names no user.
func UserOf(ctx context.Context) string {
	name, _ := ctx.Value(userKey{}).(string)
	return name
}

// Subject returns the form of subject that the connection must publish to. A connection belongs to
// a user if it has that user's inbox prefix.
func Subject(nc *nats.Conn, subject string) string {
	return clientwire.UserSubject(clientwire.UserOfInbox(nc.Opts.InboxPrefix), subject)
}

// withSender returns ctx with the user that sent m, if any. The reply subject takes precedence:
// fromUser has verified it, whereas only services are trusted with the header.
func withSender(ctx context.Context, m *nats.Msg) context.Context {
	if user := clientwire.UserOfInbox(m.Reply); user != "" {
		return WithUser(ctx, user)
	}
	if user := m.Header.Get(wire.HeaderUser); user != "" {
		return WithUser(ctx, user)
	}
	return ctx
}

// fromUser returns the handler for an endpoint's clientwire.UserSubject form. It passes each message
// to next with the plain subject, and with a reply subject that is known to be in the sender's
// inbox. From there on, clientwire.UserOfInbox(m.Reply) identifies the sender, even if the message is
// forwarded to another instance.
//
// NATS does not check reply subjects, so a message with any other reply subject is dropped.
func fromUser(log *slog.Logger, next nats.MsgHandler) nats.MsgHandler {
	log = logthrottle.New(log)
	return func(m *nats.Msg) {
		user, rest, _ := strings.Cut(m.Subject[len(clientwire.SubjectUser):], ".")
		if m.Reply == "" {
			m.Reply = clientwire.InboxPrefix + user + ".none"
		}
		if clientwire.UserOfInbox(m.Reply) == user {
			m.Subject = clientwire.Prefix + rest
			next(m)
		} else {
			log.Warn("dropped a request whose reply subject is outside the user's inbox; the client must set its inbox prefix",
				"subject", m.Subject, "reply", m.Reply, "inbox_prefix", clientwire.InboxPrefix+user)
		}
	}
}

// serialized returns a handler that calls h for one message at a time, even if it serves several
// subscriptions.
func serialized(h nats.MsgHandler) nats.MsgHandler {
	var mu sync.Mutex
	return func(m *nats.Msg) {
		mu.Lock()
		defer mu.Unlock()
		h(m)
	}
}

// bindActor replaces the self-reported Actor field of the request that q points to, if it has one,
// with the name of the authenticated user.
func bindActor(ctx context.Context, q any) {
	user := UserOf(ctx)
	if user == "" {
		return
	}
	if actor, ok := actorField(q); ok {
		actor.SetString(user)
	}
}

// actorField returns the Actor field of the request that q points to, and reports whether it has one.
func actorField(q any) (reflect.Value, bool) {
	request := reflect.ValueOf(q).Elem()
	if request.Kind() != reflect.Struct {
		return reflect.Value{}, false
	}
	actor := request.FieldByName("Actor")
	return actor, actor.Kind() == reflect.String
}
