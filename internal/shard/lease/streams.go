package lease

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// streamSet maintains the JetStream streams that hold a service's ledgers. It compacts each stream
// and detects one that has lost its newest commits. Each stream has its own goroutine, so a stream
// without a leader delays neither the other streams nor lease renewals.
type streamSet struct {
	o       Options
	js      jetstream.JetStream
	shards  int
	streams map[string]*stream // by name
}

// stream holds what is known about one stream. Its tail is the sequence of its last message.
type stream struct {
	name     string
	throttle ledger.Throttle
	trigger  *ledger.SweepTrigger

	mu       sync.Mutex
	recorded uint64 // the tail in the lease table at the last renewal
	expected uint64 // the value of recorded before the last poll; an intact stream has reached it
	tail     uint64 // the tail at the last poll
	storage  StreamStorage
}

// openStreams creates or checks the service's streams, and waits until they have leaders.
func openStreams(ctx context.Context, js jetstream.JetStream, o Options) (*streamSet, error) {
	record, err := layout.Open(ctx, js, layout.Options{
		Service: o.Service, Shards: o.Ledgers, DefaultShards: o.DefaultLedgers, Memory: o.Memory, AcceptLoss: o.AcceptLoss, Logger: o.Logger,
	})
	if err != nil {
		return nil, err
	}
	set := &streamSet{o: o, js: js, shards: record.Services[o.Service].Shards, streams: map[string]*stream{}}
	for _, name := range shardmap.Streams(o.Service, set.shards) {
		set.streams[name] = &stream{name: name, trigger: ledger.NewSweepTrigger()}
	}
	return set, nil
}

// of returns the stream that holds a ledger.
func (set *streamSet) of(name string) *stream {
	return set.streams[shardmap.StreamOf(name, set.shards)]
}

// run polls and compacts the streams until ctx ends. openLedgers returns the local ledgers of a
// stream.
func (set *streamSet) run(ctx context.Context, openLedgers func(stream string) []ledger.Compactable) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	slack := set.o.Slack
	if slack == 0 {
		slack = ledger.MeasureSlack(ctx, set.o.Conn, set.o.Logger)
	}
	for _, s := range set.streams {
		compactor := ledger.Compactor{
			Conn: set.o.Conn, Stream: s.name, LocalLedgers: func() []ledger.Compactable { return openLedgers(s.name) },
			Slack: slack, Streams: len(set.streams), Throttle: &s.throttle, Trigger: s.trigger, Logger: set.o.Logger,
			Size: func(ctx context.Context) (frames, bytes int64, err error) {
				state, err := set.poll(ctx, s)
				return int64(state.Msgs), int64(state.Bytes), err
			},
		}
		if set.o.Local != nil {
			compactor.HoldBlocks = set.o.Local.HoldBlocks
		}
		tasks.Go(func() { compactor.Run(ctx) })
	}
}

// expect sets the tails that the next polls must find, by stream name.
func (set *streamSet) expect(tails map[string]uint64) {
	for name, s := range set.streams {
		s.mu.Lock()
		s.recorded = tails[name]
		s.mu.Unlock()
	}
}

// pollAll polls every stream concurrently and returns one of the errors. It must not be called
// while run is running.
func (set *streamSet) pollAll(ctx context.Context) error {
	_, err := mesh.FanOut(slices.Collect(maps.Values(set.streams)), func(s *stream) (jetstream.StreamState, error) {
		return set.poll(ctx, s)
	})
	return err
}

// poll reads the state and the storage settings of s from its leader.
func (set *streamSet) poll(ctx context.Context, s *stream) (jetstream.StreamState, error) {
	s.mu.Lock()
	expected := s.recorded
	s.mu.Unlock()
	info, err := jswait.LeaderInfo(ctx, set.js.Conn(), s.name)
	if err != nil {
		return jetstream.StreamState{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected, s.tail = expected, info.State.LastSeq
	s.storage = StreamStorage{Memory: info.Config.Storage == jetstream.MemoryStorage, Replicas: info.Config.Replicas}
	return info.State, nil
}

// recordTails advances t.Tails to the results of the latest polls, without sending a request. It
// returns a *ledger.CorruptionError if a stream has shrunk, unless the loss is accepted.
func (set *streamSet) recordTails(t *table) (err error) {
	if t.Tails == nil {
		t.Tails = map[string]uint64{}
	}
	for _, name := range shardmap.Streams(set.o.Service, set.shards) {
		var lost error
		t.Tails[name], lost = set.streams[name].advance(t.Tails[name], set.o.AcceptLoss, set.o.Logger)
		err = cmp.Or(err, lost)
	}
	return err
}

// advance returns the tail to store in the lease table in place of recorded.
func (s *stream) advance(recorded uint64, acceptLoss bool, log *slog.Logger) (_ uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.storage.Memory: // a memory stream is reset when NATS restarts
		recorded = 0
	case s.tail >= s.expected || recorded < s.expected: // intact, or the loss has been accepted since the poll
		recorded = max(recorded, s.tail)
	case acceptLoss:
		log.Warn("stream has lost its newest commits; continuing because the loss was accepted", "stream", s.name, "last_seq", s.tail, "expected_seq", s.expected)
		recorded = s.tail
	default:
		err = &ledger.CorruptionError{
			Ledger: s.name,
			Detail: fmt.Sprintf("the stream ends at sequence %d but previously reached %d: commits after %d are lost", s.tail, s.expected, s.tail),
		}
	}
	s.recorded = recorded
	return recorded, err
}

// weakestStorage returns the least durable settings of any stream.
func (set *streamSet) weakestStorage() StreamStorage {
	weakest := StreamStorage{Replicas: layout.MaxReplicas}
	for _, s := range set.streams {
		s.mu.Lock()
		weakest = StreamStorage{Memory: weakest.Memory || s.storage.Memory, Replicas: min(weakest.Replicas, s.storage.Replicas)}
		s.mu.Unlock()
	}
	return weakest
}
