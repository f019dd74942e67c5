// Package users stores the mesh's users and looks them up by name or credential.
//
// A Store has no cache, so a change applies to the next lookup on any instance.
package users

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Bucket is the name of the KV bucket that stores the users.
const Bucket = layout.UsersBucket

const (
	userKey = "user." // followed by the name
	// ownerKey is followed by a public key or a token hash, and its value is the user's name.
	// The entry is never deleted: a credential that has one but is missing from the user's record has
	// been revoked.
	ownerKey = "credential."
)

// Errors of Authenticate.
var (
	ErrUnknown = errors.New("the credentials are not known to this mesh")
	ErrRevoked = errors.New("the credentials have been revoked")
	ErrExpired = errors.New("the credentials have expired")
	// ErrIsolated is no result about the credentials, which the other nodes may have revoked.
	ErrIsolated = errors.New("this node cannot reach a quorum of its cluster")
)

// TokenPrefix starts every token that NewToken returns.
const TokenPrefix = "wbt_"

// NewToken returns a random HTTP bearer token with at least 128 bits of entropy.
func NewToken() string { return TokenPrefix + rand.Text() }

// HashToken returns the value of wire.Credential.TokenHash for a token. Tokens are random, so
// they need no salt or slow hash.
func HashToken(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

type record struct {
	kvdoc.Header
	wire.User

	// Logouts needs no format level, because older builds preserve a top-level field.
	Logouts logouts `json:"logouts,omitzero"`
}

func newRecord(q *wire.UserAddRequest) *record {
	return &record{
		Name: q.Name, Role: q.Role, Restrictions: q.Restrictions, Limits: q.Limits,
		Created: meshtime.Now(), Credentials: []wire.Credential{q.Credential},
	}
}

// Store reads and writes user records. It is safe for concurrent use. Its methods return
// UNAVAILABLE if JetStream fails.
type Store struct {
	// IsIsolated, if not nil, reports whether the store's NATS server is cut off from the majority of its cluster.
	// Set it before the store is used concurrently.
	IsIsolated func() bool

	bucket kvdoc.Bucket
	js     jetstream.JetStream
	nc     *nats.Conn
	// leaderSeen is when the bucket's leader last replied to Open or Watch. It is nil after an isolation.
	leaderSeen atomic.Pointer[time.Time]
}

// Open opens the bucket. It waits for JetStream and fails like layout.Open. log may be nil.
func Open(ctx context.Context, js jetstream.JetStream, log *slog.Logger) (*Store, error) {
	kv, err := layout.OpenBucket(ctx, js, Bucket, log)
	if err != nil {
		return nil, err
	}
	s := &Store{bucket: kvdoc.Bucket{KV: kv, Unavailable: unavailable}, js: js, nc: js.Conn()}
	s.leaderSeen.Store(new(time.Now()))
	return s, nil
}

// Get returns a user, or NOT_FOUND.
func (s *Store) Get(ctx context.Context, name string) (*wire.User, error) {
	r, _, err := s.read(ctx, name)
	if err != nil {
		return nil, err
	}
	return &r.User, nil
}

// Sender returns the user on whose behalf the request in ctx is handled. For a request that names no
// user, it returns the unrestricted protocol.LocalUser without reading the store. It returns
// FORBIDDEN if the user does not exist or its role does not include required.
func (s *Store) Sender(ctx context.Context, required wire.Role) (*wire.User, error) {
	name := mesh.UserOf(ctx)
	if name == "" || name == protocol.LocalUser {
		return &wire.User{Name: protocol.LocalUser, Role: wire.RoleService}, nil
	}
	u, err := s.Get(ctx, name)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return nil, unknownSender(name, required)
	}
	if err != nil {
		return nil, err
	}
	return u, access.CheckRole(u, required)
}

// User is like Get for the sender of a request. It returns FORBIDDEN if the user does not exist.
func (s *Store) User(ctx context.Context, name string) (*wire.User, error) {
	u, err := s.Get(ctx, name)
	if code := protocol.CodeOf(err); code == protocol.CodeNotFound || code == protocol.CodeInvalidName {
		err = unknownSender(name, wire.RoleProducer)
	}
	return u, err
}

func unknownSender(name string, required wire.Role) error {
	return protocol.Errorf(protocol.CodeForbidden,
		"user %s does not exist in this mesh: an admin can create it with `waybill user add %s --role %s` (add --external if an external NATS server authenticates it)", name, name, required)
}

// List returns all users, ordered by name.
func (s *Store) List(ctx context.Context) ([]wire.User, error) {
	all, err := kvdoc.List(ctx, s.bucket, userKey+"*", func(entry jetstream.KeyValueEntry) (wire.User, error) {
		var r record
		err := kvdoc.Unmarshal(entry.Value(), &r)
		return r.User, err
	})
	slices.SortFunc(all, func(a, b wire.User) int { return strings.Compare(a.Name, b.Name) })
	return all, err
}

// Authenticate returns the user and the credential for a public nkey or a token hash. The caller
// must have verified that the client holds the secret. It returns ErrUnknown, ErrRevoked or
// ErrExpired if the credential is not valid, and ErrIsolated on a node that is cut off from its cluster.
func (s *Store) Authenticate(ctx context.Context, id string) (*wire.User, wire.Credential, error) {
	return s.authenticate(ctx, id, Session{})
}

// authenticate is like Authenticate, but returns ErrLoggedOut if the session has ended.
func (s *Store) authenticate(ctx context.Context, id string, session Session) (*wire.User, wire.Credential, error) {
	if !nkeys.IsValidPublicUserKey(id) && !isHash(id) {
		return nil, wire.Credential{}, ErrUnknown
	}
	if s.isIsolated() { // such a node can consider itself the leader for several more seconds
		return nil, wire.Credential{}, ErrIsolated
	}
	if s.mayReadReplica() {
		ctx = jswait.AllowStale(ctx)
	}
	entry, err := s.bucket.KV.Get(ctx, ownerKey+id)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, wire.Credential{}, ErrUnknown
	}
	if err != nil {
		return nil, wire.Credential{}, unavailable(err)
	}
	u, _, err := s.read(ctx, string(entry.Value()))
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		err = ErrRevoked
	}
	if err != nil {
		return nil, wire.Credential{}, err
	}
	i := slices.IndexFunc(u.Credentials, func(c wire.Credential) bool { return c.Key == id || c.TokenHash == id })
	switch {
	case i < 0:
		return nil, wire.Credential{}, ErrRevoked
	case hasExpired(u.Credentials[i], meshtime.Now()):
		return nil, wire.Credential{}, ErrExpired
	case u.Logouts.covers(session):
		return nil, wire.Credential{}, ErrLoggedOut
	}
	return &u.User, u.Credentials[i], nil
}

// Add creates a user. It returns CONFLICT if the name is in use, the credential has been used before, or
// access.CheckNamespaces fails. It returns UNSUPPORTED if the role needs a higher format level, and INVALID_NAME or
// INVALID_ARGS if the request is invalid.
func (s *Store) Add(ctx context.Context, q wire.UserAddRequest) (*wire.User, error) {
	r := newRecord(&q)
	if err := access.Validate(&r.User); err != nil {
		return nil, err
	}
	exists := protocol.Errorf(protocol.CodeConflict, "user %s already exists: rotate its credentials, or remove it first", q.Name)
	if _, _, err := s.read(ctx, q.Name); err == nil {
		return nil, exists
	}
	if err := s.checkAccounts(ctx, q.Name); err != nil {
		return nil, err
	}
	if err := s.checkAdded(ctx, &r.User); err != nil {
		return nil, err
	}
	if err := s.claim(ctx, q.Name, q.Credential); err != nil {
		return nil, err
	}
	_, err := s.bucket.Put(ctx, userKey+q.Name, r, 0)
	if errors.Is(err, kvdoc.ErrConflict) {
		return nil, exists
	}
	return &r.User, err
}

// Rotate gives a user a new credential, and revokes the others or makes them expire after the
// grace period. It returns NOT_FOUND for an unknown user, and CONFLICT if the user was changed
// concurrently or the credential has been used before.
func (s *Store) Rotate(ctx context.Context, q wire.UserRotateRequest) (*wire.User, error) {
	const maxGrace = 365 * 24 * time.Hour
	if q.GraceMs < 0 || q.GraceMs > maxGrace.Milliseconds() {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid grace period of %d ms: must be between 0 and one year", q.GraceMs)
	}
	r, revision, err := s.read(ctx, q.Name)
	if err != nil {
		return nil, err
	}
	if err := s.claim(ctx, q.Name, q.Credential); err != nil {
		return nil, err
	}
	now := meshtime.Now()
	end := now.Add(time.Duration(q.GraceMs) * time.Millisecond)
	var kept []wire.Credential
	for _, c := range r.Credentials {
		if !hasExpired(c, end) {
			c.Expires = end
		}
		if !hasExpired(c, now) {
			kept = append(kept, c)
		}
	}
	kept = append(kept, q.Credential)
	r.Credentials = kept
	return s.update(ctx, r, revision)
}

// SetLimits changes some of a user's limits. It returns NOT_FOUND for an unknown user, INVALID_ARGS
// for an invalid limit, and CONFLICT if the user was changed concurrently.
func (s *Store) SetLimits(ctx context.Context, q wire.UserLimitsRequest) (*wire.User, error) {
	r, revision, err := s.read(ctx, q.Name)
	if err != nil {
		return nil, err
	}
	if r.Limits == nil {
		r.Limits = wire.Limits{}
	}
	maps.Copy(r.Limits, q.Limits)
	if err := access.Validate(&r.User); err != nil {
		return nil, err
	}
	return s.update(ctx, r, revision)
}

// update stores a changed record if the stored one is still at the given revision.
func (s *Store) update(ctx context.Context, r *record, revision uint64) (*wire.User, error) {
	_, err := s.bucket.Put(ctx, userKey+r.Name, r, revision)
	if errors.Is(err, kvdoc.ErrConflict) {
		return nil, protocol.Errorf(protocol.CodeConflict, "user %s was changed concurrently and this change was not applied: try again", r.Name)
	}
	return &r.User, err
}

// Remove deletes a user, which revokes its credentials. It returns NOT_FOUND for an unknown user, and
// CONFLICT for the last admin with valid credentials.
func (s *Store) Remove(ctx context.Context, name string) error {
	for {
		// The deletion is stored only if the bucket has not changed since before the check. Otherwise, two
		// instances could each remove one of the last two admins.
		info, err := jswait.LeaderInfo(ctx, s.nc, "KV_"+Bucket)
		if err != nil {
			return unavailable(err)
		}
		if err := s.checkRemovable(ctx, name); err != nil {
			return err
		}
		_, err = s.js.PublishMsg(ctx, kvdoc.DeleteMarker(Bucket, userKey+name), jetstream.WithExpectLastSequence(info.State.LastSeq))
		if !kvdoc.IsWrongRevision(err) {
			return unavailable(err)
		}
	}
}

// checkRemovable returns the error with which Remove refuses a user, or nil.
func (s *Store) checkRemovable(ctx context.Context, name string) error {
	u, err := s.Get(ctx, name)
	if err != nil || !isActiveAdmin(u) {
		return err
	}
	all, err := s.List(ctx)
	if err != nil {
		return err
	}
	for i := range all {
		if all[i].Name == name || all[i].Role != wire.RoleAdmin {
			continue
		}
		other, err := s.Get(ctx, all[i].Name) // List may have read a lagging replica
		if protocol.CodeOf(err) != protocol.CodeNotFound && (err != nil || isActiveAdmin(other)) {
			return err
		}
	}
	return protocol.Errorf(protocol.CodeConflict, "cannot remove user %s, because it is the last admin with valid credentials: add another admin first", name)
}

// isActiveAdmin reports whether u is an admin with a credential that has not expired.
func isActiveAdmin(u *wire.User) bool {
	return u.Role == wire.RoleAdmin && slices.ContainsFunc(u.Credentials, func(c wire.Credential) bool { return !hasExpired(c, meshtime.Now()) })
}

// WasRemoved reports whether a user of the given name was removed and has not been added again.
func (s *Store) WasRemoved(ctx context.Context, name string) (bool, error) {
	history, err := s.bucket.KV.History(ctx, userKey+name)
	if errors.Is(err, jetstream.ErrKeyNotFound) || errors.Is(err, jetstream.ErrInvalidKey) {
		return false, nil
	}
	return err == nil && history[len(history)-1].Operation() != jetstream.KeyValuePut, unavailable(err)
}

// RemoveAll deletes every user record, including malformed ones, which revokes all credentials. The
// bucket must exist. Watchers are not notified, so call it before any client is admitted.
func RemoveAll(ctx context.Context, js jetstream.JetStream) error {
	stream, err := js.Stream(ctx, "KV_"+Bucket)
	if err == nil {
		err = stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+Bucket+"."+userKey+">"))
	}
	return unavailable(err)
}

// Watch calls changed after each change of a user until ctx ends. It also calls changed at the
// start and about once a minute, in case it missed a change. Calls may be concurrent.
func (s *Store) Watch(ctx context.Context, changed func(), onError func(error)) {
	s.watch(ctx, func(string) {}, changed, onError)
}

// watch is like Watch, but first passes the name of each existing or changed user to found.
func (s *Store) watch(ctx context.Context, found func(name string), changed func(), onError func(error)) {
	w := mesh.Watcher{Conn: s.nc, KV: s.bucket.KV, Keys: userKey + "*", OnSynced: changed, OnError: onError}
	w.OnEntry = func(_ context.Context, entry jetstream.KeyValueEntry, initial bool) {
		if entry.Operation() == jetstream.KeyValuePut {
			found(strings.TrimPrefix(entry.Key(), userKey))
		}
		if !initial {
			changed()
		}
	}
	var polling sync.WaitGroup
	if s.nc.ConnectedClusterName() != "" {
		polling.Go(func() { s.pollRevision(ctx, changed) })
	}
	w.Run(ctx)
	polling.Wait()
}

func (s *Store) read(ctx context.Context, name string) (r *record, revision uint64, err error) {
	if err := access.ValidateName(name); err != nil {
		return nil, 0, err
	}
	r = &record{}
	if revision, err = s.bucket.Get(ctx, userKey+name, r); err == nil && revision == 0 {
		return nil, 0, protocol.Errorf(protocol.CodeNotFound, "user %s does not exist (see `waybill user ls`)", name)
	}
	return r, revision, err
}

func validateCredential(c wire.Credential) error {
	switch {
	case c.Key != "" && !nkeys.IsValidPublicUserKey(c.Key):
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid key: must be a public user nkey, which starts with U")
	case c.TokenHash != "" && !isHash(c.TokenHash):
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid token_hash: must be a SHA-256 hash in lowercase hexadecimal")
	case hasExpired(c, meshtime.Now()):
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid expiry time %s: must be in the future", c.Expires.Format(time.RFC3339))
	}
	return nil
}

// claim validates a new credential and records that it belongs to the user.
func (s *Store) claim(ctx context.Context, name string, c wire.Credential) error {
	if err := validateCredential(c); err != nil {
		return err
	}
	for _, id := range []string{c.Key, c.TokenHash} {
		if id == "" {
			continue
		}
		_, err := s.bucket.KV.Create(ctx, ownerKey+id, []byte(name))
		if errors.Is(err, jetstream.ErrKeyExists) {
			return protocol.Errorf(protocol.CodeConflict, "the key or token has been used before: generate a new one")
		}
		if err != nil {
			return unavailable(err)
		}
	}
	return nil
}

func hasExpired(c wire.Credential, at time.Time) bool {
	return !c.Expires.IsZero() && !at.Before(c.Expires)
}

func isHash(s string) bool {
	return len(s) == 2*sha256.Size && strings.Trim(s, "0123456789abcdef") == ""
}

// unavailable converts a JetStream error to UNAVAILABLE. It returns nil if err is nil.
func unavailable(err error) error {
	if err == nil {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "failed to access the user records: %v (check that JetStream is available)", err)
}
