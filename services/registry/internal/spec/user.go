package spec

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// webhookGroupPrefix starts the name of the consumer group that a webhook uses by default.
const webhookGroupPrefix = wire.WebhookPrefix

// userOf returns the user of a registration whose worker id is qualified.
func userOf(h *clientwire.RegisterRequest) string {
	user, _ := clientwire.SplitWorker(h.WorkerID)
	return user
}

// qualifyObserver returns <user>:<id>, so that a user cannot take over the queue of another user's
// observer. It returns id itself if id is empty, if it already has that prefix, as in a listing of
// queues, or if the user is protocol.LocalUser.
func qualifyObserver(user, id string) (string, error) {
	if user == protocol.LocalUser || id == "" || strings.HasPrefix(id, user+":") {
		return id, nil
	}
	if limit := scope.MaxName - len(user+":"); len(id) > limit {
		return "", protocol.Errorf(protocol.CodeInvalidName, "observer id %.64q is %d bytes long: the limit is %d, because the id is prefixed with %q", id, len(id), limit, user+":")
	}
	return user + ":" + id, scope.CheckObserver(id)
}

// Restrict copies the user's restrictions to a record from BuildWorker. It returns FORBIDDEN if the
// worker uses a route, execution, topic, consumer group or function namespace that they do not permit.
func Restrict(w *wire.Worker, u *wire.User) (err error) {
	w.Restrictions = u.Restrictions
	check := func(kind access.Kind, name string) {
		if err == nil && name != "" {
			err = access.CheckName(u, kind, name)
		}
	}
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		if sub.Execution == scope.AllExecutions {
			err = cmp.Or(err, restrictAllExecutions(sub, u))
			continue
		}
		if sub.Route != "" {
			check(access.RestrictionOf(sub.Queue))
		} else {
			check(access.Execution, sub.Execution)
		}
		check(access.Topic, sub.Topic)
		err = cmp.Or(err, access.CheckGroup(u, sub.Group))
		if sub.Target != nil {
			check(access.Namespace, sub.Target.Namespace)
		}
	}
	for _, f := range w.Functions {
		if err == nil {
			err = access.CheckServing(u, f.Namespace)
		}
	}
	return err
}
