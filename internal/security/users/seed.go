package users

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// File is the JSON file of a mesh's initial users. It contains no secret.
type File struct {
	Users []wire.UserAddRequest `json:"users"`
}

// ReadFile reads and validates a file of initial users. Its errors are INVALID_ARGS.
func ReadFile(path string) (*File, error) {
	f := &File{}
	data, err := typed.ReadFile(path)
	if err == nil {
		d := json.NewDecoder(bytes.NewReader(data))
		d.DisallowUnknownFields()
		err = cmp.Or(d.Decode(f), f.validate())
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid users file %s: %s", path, protocol.AsError(err).Message)
	}
	return f, nil
}

// Encode returns the contents of the file.
func (f *File) Encode() ([]byte, error) {
	data, err := json.MarshalIndent(f, "", "  ")
	return append(data, '\n'), err
}

func (f *File) validate() error {
	seen := map[string]bool{}
	for i := range f.Users {
		u := &f.Users[i]
		if err := access.Validate(&wire.User{Name: u.Name, Role: u.Role, Restrictions: u.Restrictions, Limits: u.Limits}); err != nil {
			return err
		}
		c := u.Credential
		if !nkeys.IsValidPublicUserKey(c.Key) || c.TokenHash != "" && !isHash(c.TokenHash) {
			return fmt.Errorf("user %s: key must be a public user nkey, and token_hash a SHA-256 hash in lowercase hexadecimal", u.Name)
		}
		for _, id := range []string{u.Name, c.Key, c.TokenHash} {
			if id != "" && seen[id] {
				return fmt.Errorf("user %s: an earlier entry has the same name, key or token_hash", u.Name)
			}
			seen[id] = true
		}
	}
	return nil
}

// Change describes an entry of a users file that Seed has applied.
type Change struct {
	Entry *wire.UserAddRequest
	// IsRotation reports whether only the credentials of an existing user were replaced.
	IsRotation bool
	// IsInitial reports whether the mesh had never had a user before the call of Seed.
	IsInitial bool
}

// Seed applies each entry of f whose key the store has never seen. It adds the user, or replaces
// the credentials of the user with that name, which recovers from lost credentials. An entry
// therefore applies only once, and never undoes a later rotation or removal. Seed returns the
// changes that it made, even with an error. It returns CONFLICT, and changes nothing, if such an
// entry has a token that has been used before.
//
// Several nodes may call Seed at once. After UNAVAILABLE, calling it again completes the work.
func (s *Store) Seed(ctx context.Context, f *File, log *slog.Logger) (changes []Change, err error) {
	newest, err := s.latest(ctx, userKey+"*", seedReadTimeout)
	if err != nil {
		return nil, err
	}
	var pending []*seeding
	for i := range f.Users {
		p := &seeding{entry: &f.Users[i]}
		isApplied, err := s.planSeeding(ctx, p)
		if err != nil {
			return nil, err
		}
		if !isApplied {
			pending = append(pending, p)
		} else if p.isStored() && !p.hasSameAccess() {
			log.Warn("the users file changes a user's role or restrictions, which has no effect without a new key and token", "user", p.entry.Name)
		}
	}
	if err := s.checkAccounts(ctx, newNames(pending)...); err != nil {
		return nil, err
	}
	if err := s.checkAdded(ctx, newAccess(pending)...); err != nil {
		return nil, err
	}
	for _, p := range pending {
		if !p.isStored() {
			change, err := s.storeSeeding(ctx, p, log)
			if err != nil {
				return changes, err
			}
			change.IsInitial = newest.Revision == 0
			changes = append(changes, change)
		}
		// The key is claimed last, because its claim marks the entry as applied.
		for _, id := range []string{p.entry.Credential.TokenHash, p.entry.Credential.Key} {
			if id == "" {
				continue
			}
			if _, err := s.bucket.KV.Create(ctx, ownerKey+id, []byte(p.entry.Name)); err != nil && !errors.Is(err, jetstream.ErrKeyExists) {
				return changes, unavailable(err)
			}
		}
	}
	return changes, nil
}

// seeding is an entry of a users file, with the state of its user.
type seeding struct {
	entry    *wire.UserAddRequest
	existing *record // nil if the user does not exist
	revision uint64  // of the record or its deletion
}

// isStored reports whether the user's record already has the entry's key.
func (p *seeding) isStored() bool {
	return p.existing != nil && slices.ContainsFunc(p.existing.Credentials, func(c wire.Credential) bool { return c.Key == p.entry.Credential.Key })
}

// hasSameAccess reports whether the user exists with the entry's role and restrictions.
func (p *seeding) hasSameAccess() bool {
	return p.existing != nil && p.existing.Role == p.entry.Role && reflect.DeepEqual(p.existing.Restrictions, p.entry.Restrictions)
}

// planSeeding reads the state of p's user and reports whether the entry has been applied. The order
// of the reads matters if another node is applying the entry: a token that it has claimed implies
// the record, and an unclaimed key implies that the record had not been rotated or removed since.
func (s *Store) planSeeding(ctx context.Context, p *seeding) (isApplied bool, err error) {
	q := p.entry
	var token leaderEntry
	if q.Credential.TokenHash != "" {
		if token, err = s.latest(ctx, ownerKey+q.Credential.TokenHash, seedReadTimeout); err != nil {
			return false, err
		}
	}
	user, err := s.latest(ctx, userKey+q.Name, seedReadTimeout)
	if p.revision = user.Revision; len(user.Value) > 0 {
		p.existing = &record{}
		err = kvdoc.Unmarshal(user.Value, p.existing)
	}
	if err != nil {
		return false, err
	}
	key, err := s.latest(ctx, ownerKey+q.Credential.Key, seedReadTimeout)
	switch {
	case err != nil || len(key.Value) > 0:
		return true, err
	case p.isStored():
		return false, nil
	case len(token.Value) > 0:
		return false, protocol.Errorf(protocol.CodeConflict, "user %s in the users file has a new key but a token that has been used before: replace both", q.Name)
	}
	if err := validateCredential(q.Credential); err != nil {
		return false, fmt.Errorf("applying user %s of the users file: %w", q.Name, err)
	}
	return false, nil
}

// storeSeeding writes the user's record. It returns UNAVAILABLE if the record has changed since
// planSeeding read it.
func (s *Store) storeSeeding(ctx context.Context, p *seeding, log *slog.Logger) (Change, error) {
	q := p.entry
	change := Change{Entry: q, IsRotation: p.hasSameAccess()}
	r := newRecord(q)
	if change.IsRotation {
		r = p.existing
		r.Credentials = []wire.Credential{q.Credential}
		if r.Limits == nil {
			r.Limits = q.Limits
		} else {
			maps.Copy(r.Limits, q.Limits)
		}
	}
	data, err := kvdoc.Marshal(r)
	if err != nil {
		return change, err
	}
	if _, err := s.bucket.KV.Update(ctx, userKey+q.Name, data, p.revision); err != nil {
		return change, unavailable(err)
	}
	if p.existing != nil {
		log.Warn("replacing a user's credentials with the new ones in the users file", "user", q.Name)
	}
	return change, nil
}
