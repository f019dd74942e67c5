package kv_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

type record struct {
	kvdoc.Header
	Text string `json:"text"`
}

func put(t *testing.T, b *kv.Bucket, key, text string, expected uint64) uint64 {
	t.Helper()
	revision, err := b.Put(t.Context(), key, &record{Text: text}, expected)
	registrytest.NoError(t, err)
	return revision
}

func history(t *testing.T, b *kv.Bucket, key string) (revisions []uint64) {
	t.Helper()
	entries, err := b.History(t.Context(), key)
	registrytest.NoError(t, err)
	for _, e := range entries {
		revisions = append(revisions, e.Revision())
	}
	return revisions
}

func TestPut_RequiresExpectedRevision(t *testing.T) {
	b := registrytest.New(t).Bucket
	var got record
	revision, err := b.Get(t.Context(), "k", &got)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "revision of a missing key", revision, 0)
	first := put(t, b, "k", "one", 0)
	second := put(t, b, "k", "two", first)
	for _, stale := range []uint64{0, first} {
		if _, err := b.Put(t.Context(), "k", &record{Text: "stale"}, stale); !errors.Is(err, kvdoc.ErrConflict) {
			t.Errorf("Put at revision %d: got %v, want ErrConflict", stale, err)
		}
	}
	revision, err = b.Get(t.Context(), "k", &got)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "revision", revision, second)
	registrytest.Equal(t, "text", got.Text, "two")
	registrytest.Equal(t, "retained revisions", history(t, b, "k"), []uint64{second})
}

func TestDelete_RequiresExpectedRevision(t *testing.T) {
	b := registrytest.New(t).Bucket
	first := put(t, b, "k", "one", 0)
	second := put(t, b, "k", "two", first)
	if err := b.Delete(t.Context(), "k", first); !errors.Is(err, kvdoc.ErrConflict) {
		t.Errorf("Delete at a stale revision: got %v, want ErrConflict", err)
	}
	registrytest.Equal(t, "retained revisions", history(t, b, "k"), []uint64{second})
	registrytest.NoError(t, b.Delete(t.Context(), "k", second))
	if err := b.Delete(t.Context(), "k", second); !errors.Is(err, kvdoc.ErrConflict) {
		t.Errorf("Delete of a missing key: got %v, want ErrConflict", err)
	}
}

func TestAppend_KeepsHistoryUntilPurged(t *testing.T) {
	b := registrytest.New(t).Bucket
	var revisions []uint64
	var last uint64
	for range 3 {
		var err error
		last, err = b.Append(t.Context(), "k", []byte(`{}`), last)
		registrytest.NoError(t, err)
		revisions = append(revisions, last)
	}
	registrytest.Equal(t, "history", history(t, b, "k"), revisions)
	registrytest.NoError(t, b.PurgeThrough(t.Context(), "k", revisions[1]))
	registrytest.Equal(t, "history after the purge", history(t, b, "k"), revisions[2:])
}

func TestPurge_RemovesOnlyMatchingKeys(t *testing.T) {
	env := registrytest.New(t)
	for _, key := range []string{"a.x", "a.y.z", "ab.x"} {
		put(t, env.Bucket, key, "", 0)
	}
	registrytest.NoError(t, env.Bucket.Purge(t.Context(), "a.>"))
	registrytest.NoError(t, env.Bucket.Delete(t.Context(), "c", put(t, env.Bucket, "c", "", 0)))
	stream, err := env.JetStream.Stream(t.Context(), "KV_"+kv.BucketName)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "messages, including delete markers", stream.CachedInfo().State.Msgs, 1)
	registrytest.Equal(t, "revisions of ab.x", len(history(t, env.Bucket, "ab.x")), 1)
}

func TestBucket_MapsErrorsToCodes(t *testing.T) {
	env := registrytest.New(t)
	_, err := env.Bucket.Append(t.Context(), "k", make([]byte, env.Conn.MaxPayload()+1), 0)
	registrytest.WantError(t, err, protocol.CodeLimitExceeded, "max_payload")
	env.Conn.Close()
	_, err = env.Bucket.Get(t.Context(), "k", &record{})
	registrytest.WantError(t, err, protocol.CodeUnavailable, "bucket")
	_, err = env.Bucket.Put(t.Context(), "k", &record{}, 0)
	registrytest.WantError(t, err, protocol.CodeUnavailable, "bucket")
}

func TestKeys_ReturnsWhileRecordsArePurged(t *testing.T) {
	b, ctx := registrytest.New(t).Bucket, meshtest.Context(t)
	put(t, b, "other", "x", 0)
	put(t, b, "w.kept", "x", 0)
	for range 50 {
		put(t, b, "w.purged", "x", 0)
		purged := make(chan error, 1)
		go func() { purged <- b.Purge(ctx, "w.purged") }()
		keys, err := b.Keys(ctx, "w.>")
		registrytest.NoError(t, errors.Join(err, <-purged))
		if !slices.Contains(keys, "w.kept") || slices.Contains(keys, "other") {
			t.Fatalf("got keys %q, want w.kept and at most w.purged", keys)
		}
	}
}
