package jswait

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// stuckBucket returns watchers whose Stop would wait for JetStream.
type stuckBucket struct {
	jetstream.KeyValue
	jetstream.KeyWatcher

	ended   <-chan struct{}
	stopped bool
}

func (b *stuckBucket) Watch(ctx context.Context, _ string, _ ...jetstream.WatchOpt) (jetstream.KeyWatcher, error) {
	b.ended = ctx.Done()
	return b, nil
}

func (b *stuckBucket) Stop() error {
	b.stopped = true
	return nil
}

func TestWatch_StopDoesNotWaitForJetStream(t *testing.T) {
	bucket := &stuckBucket{}
	w, err := LeaderKV{KeyValue: bucket}.Watch(t.Context(), "key")
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Stop(); err != nil || bucket.stopped {
		t.Fatalf("got error %v and a call of the blocking Stop: %t, want neither", err, bucket.stopped)
	}
	<-bucket.ended
}
