package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// outageSnooze is how long a message waits after the blob store has failed.
	outageSnooze = 5 * time.Second
	// maxUploads limits the concurrent uploads of one handler or start.
	maxUploads = 8
)

// uploads collects the blobs that must be stored before an acknowledgment or a start.
type uploads struct {
	mu        sync.Mutex
	objects   map[uploadKey]*upload
	isFlushed bool
}

type uploadKey struct {
	app  *App // a handler can emit to an application with another store
	name string
}

type upload struct {
	object  *blobref.Object
	senders []*followUp
}

// add adds a blob of t, unless object is nil. sender is nil unless the blob belongs to a follow-up.
func (u *uploads) add(t *target, object *blobref.Object, sender *followUp) error {
	if object == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.isFlushed {
		return invalidf("cannot emit to %v: the handler has returned; wait for its goroutines before returning", t)
	}
	if u.objects == nil {
		u.objects = map[uploadKey]*upload{}
	}
	key := uploadKey{t.app, object.Name}
	if u.objects[key] == nil {
		u.objects[key] = &upload{object: object}
	}
	u.objects[key].senders = append(u.objects[key].senders, sender)
	return nil
}

// flush stores the blobs, except those of dropped follow-ups, and stops at the first error.
func (u *uploads) flush(ctx context.Context) error {
	u.mu.Lock()
	u.isFlushed = true
	u.mu.Unlock()
	if len(u.objects) == 0 {
		return nil
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var running sync.WaitGroup
	slots := make(chan struct{}, maxUploads)
	for _, pending := range u.objects {
		if !slices.ContainsFunc(pending.senders, (*followUp).isKept) {
			continue
		}
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			if err := pending.object.Put(ctx); err != nil {
				fail(err)
			}
			<-slots
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// resolveForHandler returns the value to which a payload refers. Its error settles the handler's message.
func (a *App) resolveForHandler(ctx context.Context, payload []byte) ([]byte, error) {
	data, err := blobref.Resolve(ctx, a.Blobs, payload)
	switch {
	case errors.Is(err, blobref.ErrMissing): // another worker may have the right store
		return nil, client.Incompatible(err)
	case errors.Is(err, blobref.ErrCorrupt):
		return nil, client.Reject(err)
	default:
		return data, err
	}
}

// snoozeOnOutage keeps an outage of the blob store from consuming an attempt. It returns other errors unchanged.
func (a *App) snoozeOnOutage(ctx context.Context, d *client.Delivery, err error) error {
	if !errors.Is(err, blobref.ErrUnavailable) {
		return err
	}
	a.outageLog.Load().WarnContext(ctx, "the blob store is unavailable; snoozing the message", append(d.LogFields(ctx), "error", err)...)
	return fmt.Errorf("%w: %w", client.Snooze(outageSnooze), err)
}

// withSizeRemedy names the blob store in a size error, if the application has none.
func (a *App) withSizeRemedy(err error) error {
	if a.Blobs != nil || protocol.CodeOf(err) != protocol.CodePayloadTooLarge || strings.Contains(err.Error(), "blob store") {
		return err
	}
	return fmt.Errorf("%w; to send large values by reference, configure a blob store (App.Blobs)", err)
}

// decodeResult decodes the result of a message or execution, which subject describes.
func decodeResult[R any](ctx context.Context, a *App, subject string, payload []byte) (result R, _ error) {
	if isNoResult[R]() {
		return result, nil
	}
	data, err := blobref.Resolve(ctx, a.Blobs, payload)
	if err != nil {
		return result, fmt.Errorf("%s has succeeded, but its result cannot be read: %w", subject, err)
	}
	if len(data) == 0 {
		data = []byte("null")
	}
	if result, err = exactjson.Unmarshal[R](data); err != nil {
		return result, invalidf("%s has succeeded, but its result cannot be decoded: %v", subject, err)
	}
	return result, nil
}
