package workers

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// RemoveRevoked deregisters the workers that a former user of the given name registered. Workers of
// the current user of that name, if there is one, are kept. It reads the bucket, because the cache
// can lag behind another registry.
func (d *Directory) RemoveRevoked(ctx context.Context, user string) error {
	keys, err := d.store.bucket.Keys(ctx, workerKey+">")
	if err != nil {
		return err
	}
	var docs []*workerDoc
	for _, key := range keys {
		if owner, _ := clientwire.SplitWorker(idOf(key)); owner != user {
			continue
		}
		doc, err := d.store.worker(ctx, idOf(key))
		if err != nil {
			return err
		}
		if doc != nil && !doc.Removed {
			docs = append(docs, doc)
		}
	}
	_, err = d.removeRevoked(ctx, docs)
	return err
}

// watchUsers removes the workers of removed users until ctx ends. It completes a removal that another
// registry could not finish, for example because it crashed.
func (d *Directory) watchUsers(ctx context.Context) {
	d.users.Watch(ctx, func() {
		ctx, cancel := context.WithTimeout(ctx, registerTimeout)
		defer cancel()
		if _, err := d.removeRevoked(ctx, d.cache.all()); err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			d.log.Warn("failed to deregister the workers of removed users; retrying within a minute", "error", err)
		}
	}, func(err error) { d.log.Debug("failed to watch user records; retrying", "error", err) })
}

// removeRevoked removes those of the given workers whose user no longer exists, and returns their
// number. The users are read after the records, so a new user's worker is never mistaken for one.
func (d *Directory) removeRevoked(ctx context.Context, docs []*workerDoc) (revoked int, err error) {
	created := map[string]time.Time{} // by user; zero if the user does not exist
	for _, doc := range docs {
		user, _ := clientwire.SplitWorker(doc.ID)
		if user == protocol.LocalUser {
			continue
		}
		if _, known := created[user]; !known {
			if created[user], err = d.userCreated(ctx, user); err != nil {
				return revoked, err
			}
		}
		if created[user].Equal(doc.UserCreated) {
			continue
		}
		revoked++
		if err := d.revoke(ctx, doc); err != nil {
			return revoked, err
		}
	}
	return revoked, nil
}

// userCreated returns when a user was created, or the zero time if it does not exist.
func (d *Directory) userCreated(ctx context.Context, name string) (time.Time, error) {
	u, err := d.users.Get(ctx, name)
	switch {
	case protocol.CodeOf(err) == protocol.CodeNotFound:
		return time.Time{}, nil
	case err != nil:
		return time.Time{}, err
	}
	return u.Created, nil
}

// revoke removes a worker, unless a later user of the same name has registered it again.
func (d *Directory) revoke(ctx context.Context, doc *workerDoc) error {
	for former := doc.UserCreated; doc != nil && doc.UserCreated.Equal(former); {
		end, err := d.removeWorker(ctx, doc, 0)
		if err == nil {
			d.log.Info("deregistered a worker of a removed user", "worker", doc.ID, "name", doc.Name)
			d.confirmRemoval(ctx, doc, end)
		}
		if !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
		stale := doc
		if doc, err = d.store.worker(ctx, doc.ID); err != nil {
			return err
		}
		if doc == nil || doc.Removed { // a concurrent removal may not have reached the cache yet
			d.drop(stale.ID, stale.KVRevision)
			return nil
		}
	}
	return nil
}

// hidesWorker reports whether replies to w must omit the names of another worker and its
// subscriptions. They can contain executions and namespaces that w's restrictions do not permit.
func hidesWorker(w *wire.Worker, other string) bool {
	user, _ := clientwire.SplitWorker(other)
	return !w.Restrictions.IsZero() && user != w.User
}
