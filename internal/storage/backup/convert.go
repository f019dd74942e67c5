package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const routerService = "router"

// Convert replaces the content of f with a temporary copy that has the given number of router shards. It does nothing
// if shards is 0 or the count of f. The backup on disk is not changed.
//
// Convert returns CONFLICT, naming the queues, if the mesh had messages on remote brokers or an unfinished migration or task.
func (f *File) Convert(ctx context.Context, shards int, progress Progress) error {
	old := f.Manifest.Mesh.Services[routerService].Shards
	if err := layout.CheckShards(shards); err != nil || cmp.Or(shards, old) == old {
		return err
	}
	scratch, err := createTemp()
	if err != nil {
		return err
	}
	defer scratch.Close() //nolint:errcheck // its content is no longer needed
	parts, err := createTemp()
	if err != nil {
		return err
	}
	defer parts.Close() //nolint:errcheck // likewise
	out, err := createTemp()
	if err != nil {
		return err
	}
	c := newConverter(&f.Manifest, shards, scratch.content)
	c.history.Scratch = parts.content
	if err = c.run(ctx, f, out.content, progress); err == nil {
		err = out.verify(ctx, func(int64, int64) {})
	}
	if err == nil {
		*f, *out = *out, *f
	}
	return errors.Join(err, out.Close())
}

// createTemp creates a file that lasts until it is closed. Except on Windows, not even a killed process leaves it behind.
func createTemp() (*File, error) {
	content, err := os.CreateTemp("", "waybill-restore-*")
	if err != nil {
		return nil, fmt.Errorf("failed to create a temporary file (set TMPDIR to a writable directory): %w", err)
	}
	return &File{name: content.Name(), content: content, mustRemove: os.Remove(content.Name()) != nil}, nil
}

// converter holds the state of one call of File.Convert.
type converter struct {
	old     *Manifest
	record  layout.Record
	ledgers *ledger.Resharder
	history history.Resharder
	file    *fileWriter
	streams map[string]Stream // what file holds so far

	routeOptions map[string]time.Time
	expirySlots  map[string]int
	obstacles    []string
}

func newConverter(old *Manifest, shards int, scratch *os.File) *converter {
	c := &converter{old: old, record: *old.Mesh, streams: map[string]Stream{}, routeOptions: map[string]time.Time{}, expirySlots: map[string]int{}}
	c.record.Services = map[string]layout.Service{}
	maps.Copy(c.record.Services, old.Mesh.Services)
	c.record.Services[routerService] = layout.Service{Shards: shards, History: old.Mesh.Services[routerService].History}
	counts := map[string]int{}
	for name, s := range c.record.Services {
		counts[name] = s.Shards
	}
	c.ledgers = ledger.NewResharder(scratch, counts, old.MaxPayload)
	c.history = history.Resharder{
		PutMetadata: c.ledgers.PutOwnedMetadata,
		Write:       func(m jslog.Message) error { return c.write(layout.HistoryStream, m) },
		Target: func(g history.Group, key string) string {
			return c.ledgers.Target(routerService, cmp.Or(g.Queue, scope.ScopedName(key, "")))
		},
	}
	return c
}

func (c *converter) run(ctx context.Context, f *File, out io.Writer, progress Progress) (err error) {
	if c.file, err = newFileWriter(out); err != nil {
		return err
	}
	if err := f.eachBatch(ctx, progress, c.addBatch); err != nil {
		return err
	}
	for _, service := range layout.ShardedServices() {
		for i := range c.old.Mesh.Services[service].Shards {
			if err := c.moveLedger(ctx, service, i); err != nil {
				return err
			}
		}
	}
	if err := c.refusal(); err != nil {
		return err
	}
	if err := cmp.Or(c.history.Finish(ctx), c.ledgers.Finish()); err != nil {
		return err
	}
	return c.finish(ctx)
}

// addBatch passes frames and history to their Resharders, and copies all other messages.
func (c *converter) addBatch(stream string, batch []jslog.Message) (err error) {
	var kept []jslog.Message
	last := c.old.stream(stream).Last
	for _, m := range batch {
		switch {
		case m.Seq > last:
		case stream == layout.HistoryStream:
			err = cmp.Or(err, c.history.AddPart(&m))
		case strings.HasPrefix(m.Subject, shardmap.SubjectPrefix):
			err = cmp.Or(err, c.ledgers.Add(&m))
		default:
			kept = append(kept, m)
		}
	}
	return cmp.Or(err, c.write(stream, kept...))
}

func (c *converter) write(stream string, batch ...jslog.Message) error {
	for i := range batch {
		c.streams[stream] = Stream{Last: batch[i].Seq, Bytes: c.streams[stream].Bytes + storedSize(&batch[i])}
	}
	return c.file.addBatch(stream, batch)
}

func (c *converter) moveLedger(ctx context.Context, service string, index int) error {
	name := shardmap.Name(service, index)
	rest, err := c.ledgers.Move(ctx, name, func(queue string) bool { // an on_end job
		_, isNamed := scope.NamedQueue(queue)
		return isNamed && service == routerService && shardmap.Index(queue, c.old.Mesh.Services[service].Shards) != index
	})
	if err != nil {
		return err
	}
	queues := make(map[string]ledger.QueueAudit, len(rest.Queues))
	for _, q := range rest.Queues {
		queues[q.Name] = q
	}
	for key, value := range rest.Metadata {
		if err := c.moveMetadata(service, key, value, queues); err != nil {
			return protocol.Errorf(protocol.CodeUnsupported, "cannot convert the metadata entry %.200q of shard %s (%v), and nothing was changed: "+
				"restore the backup with Waybill %s, without --shards", key, name, err, c.old.Version)
		}
	}
	for _, q := range rest.Queues {
		c.ledgers.Count(service, q.Name, q.Counters)
	}
	return nil
}

func (c *converter) refuse(text string, args ...any) {
	c.obstacles = append(c.obstacles, fmt.Sprintf(text, args...))
}

func (c *converter) refusal() error {
	const maxLines = 100
	lines := slices.Compact(slices.Sorted(slices.Values(c.obstacles)))
	if len(lines) == 0 {
		return nil
	}
	if more := len(lines) - maxLines; more > 0 {
		lines = append(lines[:maxLines], fmt.Sprintf("and %d more", more))
	}
	return protocol.Errorf(protocol.CodeConflict, "the backup cannot be converted, and nothing was changed: resolve the following in the original mesh, then take another backup\n  %s", strings.Join(lines, "\n  "))
}

// finish writes the new ledgers and the manifest.
func (c *converter) finish(ctx context.Context) error {
	m := *c.old
	m.Mesh, m.Streams = &c.record, nil
	for _, store := range c.record.Stores() {
		write := func(frame jslog.Message) error { return cmp.Or(context.Cause(ctx), c.write(store.Name, frame)) }
		for _, shard := range store.Shards {
			if err := c.ledgers.Frames(shard, c.streams[store.Name].Last+1, write); err != nil {
				return err
			}
		}
		if s := c.streams[store.Name]; isCopied(&store) {
			s.Name, s.MaxAge = store.Name, c.old.stream(store.Name).MaxAge
			m.Streams = append(m.Streams, s)
		}
	}
	return c.file.finish(&m)
}

// stream returns the named stream, or the zero value if the backup does not have it.
func (m *Manifest) stream(name string) Stream {
	if i := slices.IndexFunc(m.Streams, func(s Stream) bool { return s.Name == name }); i >= 0 {
		return m.Streams[i]
	}
	return Stream{}
}
