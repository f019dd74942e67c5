package users

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// checkAccounts returns CONFLICT if a user with one of the new names would share its quota account with another user. The
// ledgers identify an account by a 32-bit hash of the name.
func (s *Store) checkAccounts(ctx context.Context, names ...string) error {
	if len(names) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, seedReadTimeout) // the caller of Seed sets no deadline
	defer cancel()
	existing, err := s.List(ctx)
	if err != nil {
		return err
	}
	holders := make(map[uint32]string, len(existing))
	for i := range existing {
		holders[message.PublisherHash(existing[i].Name)] = existing[i].Name
	}
	for _, name := range names {
		account := message.PublisherHash(name)
		if holder, isHeld := holders[account]; isHeld && holder != name {
			return protocol.Errorf(protocol.CodeConflict, "cannot add user %s: its name has the same hash as %s, so they would share their quotas; choose another name", name, holder)
		}
		holders[account] = name
	}
	return nil
}

// newNames returns the names of the entries whose users do not exist yet.
func newNames(entries []*seeding) (names []string) {
	for _, p := range entries {
		if p.existing == nil {
			names = append(names, p.entry.Name)
		}
	}
	return names
}
