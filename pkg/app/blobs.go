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
	// outageSnooze is how long a message waits after a failed read from the blob store.
	outageSnooze = 5 * time.Second
	// maxUploads limits the concurrent uploads of one handler or start.
	maxUploads = 8
	// minUploadDelay and maxUploadDelay bound the pause before a worker repeats a failed upload.
	minUploadDelay = 100 * time.Millisecond
	maxUploadDelay = 5 * time.Second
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

// add adds a blob of t, unless object is nil. sender is nil unless the blob belongs to a follow-up. After flush, add
// does nothing and returns false.
func (u *uploads) add(t *target, object *blobref.Object, sender *followUp) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.isFlushed || object == nil {
		return !u.isFlushed
	}
	if u.objects == nil {
		u.objects = map[uploadKey]*upload{}
	}
	key := uploadKey{t.app, object.Name}
	if u.objects[key] == nil {
		u.objects[key] = &upload{object: object}
	}
	u.objects[key].senders = append(u.objects[key].senders, sender)
	return true
}

// flush stores the blobs with put, except those of dropped follow-ups, and stops at the first error.
func (u *uploads) flush(ctx context.Context, put func(context.Context, *blobref.Object) error) error {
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
			if err := put(ctx, pending.object); err != nil {
				fail(err)
			}
			<-slots
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// resolve returns the value to which a payload refers. Its error settles the handler's message. An outage consumes no
// attempt, because the handler cannot finish without the value.
func (at *attempt) resolve(ctx context.Context, payload []byte) ([]byte, error) {
	data, err := blobref.Resolve(ctx, at.app.Blobs, payload)
	switch {
	case errors.Is(err, blobref.ErrMissing): // another worker may have the right store
		return nil, client.Incompatible(err)
	case errors.Is(err, blobref.ErrCorrupt):
		return nil, client.Reject(err)
	case errors.Is(err, blobref.ErrUnavailable):
		at.app.throttledLog.Load().WarnContext(ctx, "the blob store is unavailable; snoozing the message", append(at.delivery.LogFields(ctx), "error", err)...)
		return nil, fmt.Errorf("%w: %w", client.Snooze(outageSnooze), err)
	default:
		return data, err
	}
}

// storeBlobs stores the blobs of a handler that has succeeded. It retries during an outage, so that the handler does not
// run again. It stops shortly before the timeout, so that the attempt fails with the store's error.
func (at *attempt) storeBlobs(ctx context.Context) error {
	return at.uploads.flush(ctx, func(ctx context.Context, object *blobref.Object) error {
		for delay := minUploadDelay; ; delay = min(2*delay, maxUploadDelay) {
			err := object.Put(ctx)
			deadline, hasDeadline := ctx.Deadline()
			if !errors.Is(err, blobref.ErrUnavailable) || hasDeadline && time.Until(deadline) < delay+minUploadDelay {
				return err
			}
			at.app.throttledLog.Load().WarnContext(ctx, "the blob store is unavailable; retrying uploads", append(at.delivery.LogFields(ctx), "error", err)...)
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return err
			}
		}
	})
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
	if result, err = exactjson.UnmarshalKnown[R](data); err != nil {
		return result, invalidf("%s has succeeded, but its result cannot be decoded: %v", subject, err)
	}
	return result, nil
}
