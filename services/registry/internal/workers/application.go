package workers

import (
	"context"
	"reflect"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Applications applies the declarations in the worker records.
type Applications interface {
	// Parse validates the application of a registration.
	Parse(a *clientwire.Application, worker string, user *wire.User) (*wire.Declarer, error)
	// Admit creates the missing queues of a worker, or returns an error and changes nothing.
	Admit(ctx context.Context, w *wire.Declarer, user *wire.User) error
	// Apply returns once the routers apply what the stored worker records declare for an application.
	Apply(ctx context.Context, application string) error
	// CheckOverride returns CONFLICT if stored messages prevent a change of the options that override a stage's declaration.
	CheckOverride(ctx context.Context, queue string, before, after protocol.QueueOptions) error
	// Warnings describes the options of a worker that are not in effect.
	Warnings(ctx context.Context, w *wire.Declarer) []string
	// Notify reports that a worker of an application has changed. It must not block.
	Notify()
}

// declare puts the declaration of next into effect before that record is stored, so that the worker's first deliveries
// use it. It stores an interim record without the new subscriptions and functions, because other registries would revert
// a declaration that no record has. If the registration then fails, that record expires like any other.
func (d *Directory) declare(ctx context.Context, user *wire.User, before, next *workerDoc) error {
	interim := *next
	interim.Revision, interim.Subscriptions, interim.Functions = 0, nil, nil
	if before != nil && !before.Removed {
		if before.Application != nil {
			next.Application.StartedAt = before.Application.StartedAt
		}
		if !before.Declaring && reflect.DeepEqual(before.Application, next.Application) {
			return nil
		}
		interim = *before
	}
	if err := d.applications.Admit(ctx, next.Application, user); err != nil {
		return err
	}
	interim.Application, interim.Declaring = next.Application, true
	if err := d.store.put(ctx, &interim); err != nil {
		return err
	}
	next.KVRevision = interim.KVRevision
	d.updatePresence(&interim)
	d.cache.apply(&interim)
	return d.applications.Apply(ctx, next.Application.Application)
}

// Declarers returns the declarations of the registered workers, ordered by worker id. The result includes every change
// that any registry has confirmed.
func (d *Directory) Declarers(ctx context.Context) ([]*wire.Declarer, error) {
	_, err := d.synced(ctx)
	return d.CachedDeclarers(), err
}

// CachedDeclarers is like Declarers, but may lag behind other registries.
func (d *Directory) CachedDeclarers() (all []*wire.Declarer) {
	for _, doc := range d.cache.all() {
		if doc.Application != nil {
			all = append(all, doc.Application)
		}
	}
	return all
}
