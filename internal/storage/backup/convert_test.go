package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func scratchFile(t *testing.T) *os.File {
	t.Helper()
	f, err := createTemp()
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f.content
}

// craftBackup returns a backup of 16 router shards with the state that fill stores.
func craftBackup(t *testing.T, fill func(*converter)) *File {
	t.Helper()
	m := &Manifest{Format: formatVersion, Began: time.UnixMilli(5000), MaxPayload: maxPayload, Mesh: &layout.Record{Services: map[string]layout.Service{"dlq": {Shards: 4}}}}
	c := newConverter(m, 16, scratchFile(t))
	var content bytes.Buffer
	w, err := newFileWriter(&content)
	must(t, err)
	c.file, c.record.Level = w, format.Newest
	fill(c)
	must(t, errors.Join(c.ledgers.Finish(), c.finish(t.Context())))
	f, err := openContent(t, t.TempDir(), content.Bytes())
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// unusedSince matches the time at which one shard found a route unused. A conversion gives all shards the same copy of a
// route's options, and a shard that uses the route resets the time.
var unusedSince = regexp.MustCompile(`,"unused_since":\d+`)

// stateOf returns the metadata and the queues' counts, by shard and name.
func stateOf(t *testing.T, f *File) map[string]string {
	t.Helper()
	c, all := newConverter(&f.Manifest, 1, scratchFile(t)), map[string]string{}
	c.file, _ = newFileWriter(io.Discard)
	must(t, f.eachBatch(t.Context(), ignoreProgress, c.addBatch))
	for _, store := range f.Manifest.Mesh.Stores() {
		for _, shard := range store.Shards {
			rest, err := c.ledgers.Move(t.Context(), shard, func(string) bool { return false })
			must(t, err)
			for key, value := range rest.Metadata {
				all[shard+" "+key] = unusedSince.ReplaceAllString(string(value), "")
			}
			for _, q := range rest.Queues {
				all[shard+" "+q.Name] = fmt.Sprint(q.Owned, ledger.CountersByName(&q.Counters))
			}
		}
	}
	return all
}

func wantRoundTrip(t *testing.T, f *File) {
	t.Helper()
	want := stateOf(t, f)
	must(t, f.Convert(t.Context(), 2, ignoreProgress))
	if got := f.Manifest.Mesh.Services[routerService].Shards; got != 2 {
		t.Fatalf("got %d shards, want 2", got)
	}
	must(t, f.Convert(t.Context(), 16, ignoreProgress))
	if got := stateOf(t, f); len(got) == 0 || !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestConvert_MetadataFollowsItsQueue(t *testing.T) {
	t.Parallel()
	wantRoundTrip(t, craftBackup(t, func(c *converter) {
		const queue = "/queue/run/parse"
		shard := c.ledgers.Target(routerService, queue)
		for _, prefix := range []string{
			"options/", "paused/", "missing/", "cancelled/id\n", "queue/broker\n", "retry-state/broker\nid\n",
			"block/0123456789abcdef", "diverted/0123456789abcdef",
		} {
			c.ledgers.PutMetadata(shard, prefix+queue, []byte("{}"))
		}
		c.ledgers.PutMetadata(shard, "paused//queue/run/", []byte("{}"))
		c.ledgers.PutMetadata(shardmap.Name(routerService, shardmap.Index("acme-*/parse", 16)), "route-rate/acme-*/parse", []byte("{}"))
		c.ledgers.PutMetadata(shard, wire.ExecutionKeyPrefix+"run", []byte("{}"))
		c.ledgers.PutMetadata(shard, "expired/0", []byte(`0123456789abcdef{"queue":"`+queue+`"}`))
	}))
}

func TestConvert_RefusesUnmovableState(t *testing.T) {
	t.Parallel()
	const queue = "/queue/run/parse"
	owner := shardmap.Name(routerService, shardmap.Index(queue, 16))
	for _, c := range []struct{ shard, key, value, want string }{
		{owner, "queue/broker\n" + queue, "{}", queue + " had messages"},
		{owner, "divert/0123456789abcdef" + queue, "keys", queue + " was dead-lettering"},
		{owner, "future/key", "{}", `"future/key"`},
		{"dlq-01", "options/" + queue, "{}", "unknown key"},
		{"dlq-00", "task/t", `{"task":{"kind":"redrive","state":"paused","selector":{"queue":"/jobs/a"}}}`, "redrive of /jobs/a was unfinished"},
	} {
		f := craftBackup(t, func(old *converter) {
			old.ledgers.Count(routerService, queue, [ledger.NumCounters]uint64{ledger.Published: 1})
			old.ledgers.PutMetadata(c.shard, c.key, []byte(c.value))
		})
		if err := f.Convert(t.Context(), 2, ignoreProgress); protocol.CodeOf(err) == "" || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want a coded error with %q", err, c.want)
		}
	}
}

func TestConvert_RefusesUndrainedMigration(t *testing.T) {
	t.Parallel()
	for segments, want := range map[string]protocol.Code{`[{},{}]`: protocol.CodeConflict, `[{"drained":true},{}]`: ""} {
		var c converter
		must(t, c.moveMetadata(routerService, "migration//jobs/a", []byte(segments), map[string]ledger.QueueAudit{"/jobs/a": {Owned: 1}}))
		wantCode(t, c.refusal(), want)
	}
}
