// Package accounts serves the requests that list, add, change and remove users.
package accounts

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// requestTimeout limits the storage operations of one request.
const requestTimeout = 8 * time.Second

// Manager handles requests about users. It is safe for concurrent use.
type Manager struct {
	Store *users.Store
	// RemoveRevoked deregisters the workers that a former user of the given name registered.
	RemoveRevoked func(ctx context.Context, user string) error
	// ObserversOf returns the queues of the observers whose ids belong to a user.
	ObserversOf func(ctx context.Context, user string) ([]string, error)
}

// Serve adds the user endpoints to service.
func (m *Manager) Serve(service *mesh.Service) error {
	return errors.Join(
		mesh.Handle(service, wire.OpUsers, m.list),
		mesh.Handle(service, wire.OpUserAdd, userHandler(m.add)),
		mesh.Handle(service, wire.OpUserRotate, userHandler(m.Store.Rotate)),
		mesh.Handle(service, wire.OpUserLimits, userHandler(m.Store.SetLimits)),
		mesh.Handle(service, wire.OpUserRemove, m.remove),
	)
}

func (m *Manager) list(ctx context.Context, _ protocol.Empty) (wire.UserList, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, err := m.Store.List(ctx)
	for i := range all {
		all[i] = publicForm(&all[i])
	}
	return wire.UserList{Users: all}, err
}

// userHandler returns a handler that calls change with a timeout and replies with the user's public form.
func userHandler[Q any](change func(context.Context, Q) (*wire.User, error)) func(context.Context, Q) (wire.User, error) {
	return func(ctx context.Context, q Q) (wire.User, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		u, err := change(ctx, q)
		if err != nil {
			return wire.User{}, err
		}
		return publicForm(u), nil
	}
}

func (m *Manager) add(ctx context.Context, q wire.UserAddRequest) (*wire.User, error) {
	if err := m.RemoveRevoked(ctx, q.Name); err != nil { // the new user must not receive their deliveries
		return nil, err
	}
	if !q.KeepObservers {
		if err := m.checkNoObservers(ctx, q.Name); err != nil {
			return nil, err
		}
	}
	return m.Store.Add(ctx, q)
}

// checkNoObservers returns CONFLICT if a new user would inherit the observer queues of a removed one. Other names are not
// checked, so that adding them needs no router.
func (m *Manager) checkNoObservers(ctx context.Context, name string) error {
	if wasRemoved, err := m.Store.WasRemoved(ctx, name); !wasRemoved {
		return err
	}
	queues, err := m.ObserversOf(ctx, name)
	switch {
	case err != nil:
		return protocol.Errorf(protocol.CodeUnavailable,
			"user %s was not added, because the observer queues of the removed user of that name cannot be listed (%v): repeat the request, or pass --keep-observers", name, err)
	case len(queues) > 0:
		const maxNamed = 10
		return protocol.Errorf(protocol.CodeConflict, "user %s was not added, because it would inherit observer queues (%d) of the removed user of that name: "+
			"remove them with `waybill observer rm %s`, or pass --keep-observers", name, len(queues), strings.Join(queues[:min(len(queues), maxNamed)], " "))
	default:
		return nil
	}
}

func (m *Manager) remove(ctx context.Context, q wire.UserRemoveRequest) (protocol.Empty, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := m.Store.Remove(ctx, q.Name); err != nil {
		return protocol.Empty{}, err
	}
	if err := m.RemoveRevoked(ctx, q.Name); err != nil {
		return protocol.Empty{}, protocol.Errorf(protocol.CodeUnavailable,
			"user %s was removed, but some of its workers are still registered and will be removed automatically: %v", q.Name, err)
	}
	return protocol.Empty{}, nil
}

// publicForm returns u as replies show it: with all its limits and without its token hashes.
func publicForm(u *wire.User) wire.User {
	public := *u
	public.Limits = access.LimitsOf(u)
	public.Credentials = slices.Clone(u.Credentials)
	for i := range public.Credentials {
		public.Credentials[i].TokenHash = ""
	}
	return public
}
