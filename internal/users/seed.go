package users

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"

	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// File is the JSON file of a mesh's initial users. It contains no secret.
type File struct {
	Users []protocol.UserAddRequest `json:"users"`
}

// ReadFile reads and validates a file of initial users. Its errors are INVALID_ARGS.
func ReadFile(path string) (*File, error) {
	f := &File{}
	data, err := os.ReadFile(path)
	if err == nil {
		d := json.NewDecoder(bytes.NewReader(data))
		d.DisallowUnknownFields()
		err = d.Decode(f)
	}
	if err == nil {
		err = f.validate()
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid users file %s: %s", path, protocol.AsError(err).Message)
	}
	return f, nil
}

func (f *File) validate() error {
	seen := map[string]bool{}
	for i := range f.Users {
		u := &f.Users[i]
		if err := access.Validate(&protocol.User{Name: u.Name, Role: u.Role, Restrictions: u.Restrictions, Limits: u.Limits}); err != nil {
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

// Seed applies each entry of f whose key the store has never seen. It adds the user, or replaces
// the credentials of the user with that name, which recovers from lost credentials. An entry
// therefore applies only once, and never undoes a later rotation or removal. Seed returns CONFLICT,
// and changes nothing, if such an entry has a token that has been used before.
func (s *Store) Seed(ctx context.Context, f *File, log *slog.Logger) error {
	var fresh []*protocol.UserAddRequest
	for i := range f.Users {
		q := &f.Users[i]
		keyUsed, errKey := s.hasSeen(ctx, q.Credential.Key)
		tokenUsed, errToken := s.hasSeen(ctx, q.Credential.TokenHash)
		switch {
		case errKey != nil || errToken != nil:
			return cmp.Or(errKey, errToken)
		case keyUsed:
		case tokenUsed:
			return protocol.Errorf(protocol.CodeConflict, "user %s in the users file has a new key but a token that has been used before: replace both", q.Name)
		default:
			fresh = append(fresh, q)
		}
	}
	for _, q := range fresh {
		if err := s.seed(ctx, q, log); err != nil {
			return fmt.Errorf("applying user %s of the users file: %w", q.Name, err)
		}
	}
	return nil
}

// hasSeen reports whether a key or token hash has ever belonged to a user.
func (s *Store) hasSeen(ctx context.Context, id string) (bool, error) {
	_, _, err := s.Authenticate(ctx, id)
	if errors.Is(err, ErrUnknown) {
		return false, nil
	}
	if errors.Is(err, ErrRevoked) || errors.Is(err, ErrExpired) {
		return true, nil
	}
	return err == nil, err
}

func (s *Store) seed(ctx context.Context, q *protocol.UserAddRequest, log *slog.Logger) error {
	existing, err := s.Get(ctx, q.Name)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		_, err = s.Add(ctx, *q)
		return err
	}
	if err != nil {
		return err
	}
	log.Warn("replacing a user's credentials with the new ones in the users file", "user", q.Name)
	if existing.Role == q.Role && reflect.DeepEqual(existing.Restrictions, q.Restrictions) {
		_, err = s.Rotate(ctx, protocol.UserRotateRequest{Name: q.Name, Credential: q.Credential})
		if err == nil && len(q.Limits) > 0 {
			_, err = s.SetLimits(ctx, protocol.UserLimitsRequest{Name: q.Name, Limits: q.Limits})
		}
		return err
	}
	if err := s.Remove(ctx, q.Name); err != nil { // a user's role and restrictions cannot be changed
		return err
	}
	_, err = s.Add(ctx, *q)
	return err
}
