package users

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

// checkAdded returns an error unless the mesh can have the given users, which are new or replace those of the same name,
// together with the existing ones.
func (s *Store) checkAdded(ctx context.Context, added ...*wire.User) error {
	if len(added) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, seedReadTimeout) // the caller of Seed sets no deadline
	defer cancel()
	others, err := s.List(ctx)
	if err != nil {
		return err
	}
	for _, u := range added {
		others = slices.DeleteFunc(others, func(other wire.User) bool { return other.Name == u.Name })
	}
	for _, u := range added {
		if err := s.checkRole(ctx, u.Role); err != nil {
			return err
		}
		for i := range others {
			if err := access.CheckNamespaces(u, &others[i]); err != nil {
				return err
			}
		}
		others = append(others, *u)
	}
	return nil
}

// checkRole returns UNSUPPORTED for the role metrics until the mesh is finalized. A gateway of the previous release would
// let a user with an unknown role read results.
func (s *Store) checkRole(ctx context.Context, role wire.Role) error {
	if role != wire.RoleMetrics {
		return nil
	}
	mesh, err := layout.Read(ctx, s.nc)
	if err != nil {
		return unavailable(err)
	}
	gate := format.NewGate(format.Current())
	gate.Set(mesh.Level)
	return gate.Require(format.MetricsRole)
}

// newAccess returns the users of the entries that do more than replace credentials.
func newAccess(entries []*seeding) (added []*wire.User) {
	for _, p := range entries {
		if !p.isStored() && !p.hasSameAccess() {
			added = append(added, &newRecord(p.entry).User)
		}
	}
	return added
}
