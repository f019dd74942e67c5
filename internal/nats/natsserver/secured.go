package natsserver

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/auditlog"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// securedFile is an empty file in the directory of a store that has been served with authentication.
const securedFile = "auth-required"

// keepSecured returns FORBIDDEN if o would serve a secured store without logins, which would let any
// local client read its secrets and add an admin.
func (o Options) keepSecured() error {
	marker := filepath.Join(o.StoreDir, securedFile)
	_, err := os.Stat(marker)
	switch {
	case errors.Is(err, os.ErrNotExist), o.Users != nil, o.InProcessOnly:
		return nil
	case err != nil:
		return err
	case o.Insecure:
		o.Logger.Warn("insecure start: serving the data of a secured mesh without authentication", "store", o.StoreDir)
		return nil
	default:
		return protocol.Errorf(protocol.CodeForbidden, "the data in %s belongs to a mesh that requires authentication, but auth is not configured: "+
			"pass --config with the mesh's waybill.yaml, or accept the risk with --insecure (to stop requiring authentication, delete %s)", o.StoreDir, marker)
	}
}

// secureStore marks the store in dir as secured, unless it already is. It first removes all users,
// because any client could have added them while the store was served without authentication.
func (s *Server) secureStore(ctx context.Context, js jetstream.JetStream, store *users.Store, dir string) error {
	marker := filepath.Join(dir, securedFile)
	if _, err := os.Stat(marker); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	untrusted, _ := store.List(ctx) // only for the log; a malformed record must not prevent the removal
	if err := users.RemoveAll(ctx, js); err != nil {
		return err
	}
	for i := range untrusted {
		s.log.log.Warn("removed a user that was stored while the mesh had no authentication; add it again if it is needed", "user", untrusted[i].Name)
	}
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return err
	}
	// If a power failure lost the marker, the next start would remove the users again.
	return filestore.SyncPaths(dir)
}

// admitUsers opens and seeds the user store. The logins of users wait until it has done so.
func (s *Server) admitUsers(ctx context.Context, o Options) error {
	js, err := jetstream.New(s.conn)
	if err != nil {
		return err
	}
	if _, err := layout.Open(ctx, js, layout.Options{Replicas: o.Replicas, AcceptLoss: o.AcceptLoss, DuringRestore: true, Logger: o.Logger}); err != nil {
		return err
	}
	store, err := users.Open(ctx, js, o.Logger)
	if err != nil {
		return err
	}
	store.IsIsolated = s.IsIsolated
	// A secured cluster has never run without authentication (see identity), and the users that a new
	// node finds are those of the other nodes.
	if o.Cluster == nil {
		if err := s.secureStore(ctx, js, store, o.StoreDir); err != nil {
			return err
		}
	}
	changes, err := store.Seed(ctx, o.Users, s.log.log)
	for _, change := range changes {
		if !change.IsInitial {
			auditlog.Record(ctx, s.conn, s.log.log, seedOperation(change))
		}
	}
	if err != nil {
		return err
	}
	s.login.Start(store)
	return nil
}

// seedOperation describes a change by the users file for the audit log.
func seedOperation(change users.Change) *auditlog.Operation {
	u := change.Entry
	subject, request := wire.OpUserAdd.Subject, any(wire.UserAddRequest{Name: u.Name, Role: u.Role, Restrictions: u.Restrictions})
	if change.IsRotation {
		subject, request = wire.OpUserRotate.Subject, wire.UserRotateRequest{Name: u.Name}
	}
	rule, _ := access.RuleFor(subject)
	return &auditlog.Operation{Action: rule.Action, SelfReported: "users file", Request: request}
}
