package jslog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	defaultShards   = 16 // shards of the router service; each has one ledger (log)
	defaultLedgers  = 4  // shards of each other service
	defaultReplicas = 1

	metaLedgers = "waybill.shards"
	metaHash    = "waybill.hash"
	hashXXH64   = "xxh64"
)

// ShardCount returns the number of a service's ledgers. It returns NOT_FOUND before the service's first
// start.
func ShardCount(ctx context.Context, js jetstream.JetStream, service string) (int, error) {
	stream, err := js.Stream(ctx, shardmap.StreamName(service))
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return 0, protocol.Errorf(protocol.CodeNotFound, "stream %s does not exist: the %s service has never been started on this NATS server", shardmap.StreamName(service), service)
	}
	if err != nil {
		return 0, fmt.Errorf("failed to read stream %s: %w", shardmap.StreamName(service), err)
	}
	return ShardCountOf(stream)
}

// ShardCountOf returns the number of ledgers recorded in a stream's metadata.
func ShardCountOf(stream jetstream.Stream) (int, error) {
	cfg := stream.CachedInfo().Config
	n, err := strconv.Atoi(cfg.Metadata[metaLedgers])
	if err != nil || n < 1 {
		return 0, protocol.Errorf(protocol.CodeConflict, "stream %s was not created by Waybill: its metadata %s is %q, want a number of ledgers", cfg.Name, metaLedgers, cfg.Metadata[metaLedgers])
	}
	if hash := cfg.Metadata[metaHash]; hash != hashXXH64 {
		return 0, protocol.Errorf(protocol.CodeUnsupported, "stream %s uses the unsupported shard hash %q; run the version of Waybill that created it", cfg.Name, hash)
	}
	return n, nil
}

// StreamOptions describes the stream that EnsureStream creates. An existing stream is not changed.
type StreamOptions struct {
	Service  string
	Shards   int // the default is 16 for the router and 4 for other services
	Replicas int // the default is 1
	Memory   bool
	Logger   *slog.Logger // receives a warning for each option that differs from the existing stream
}

// EnsureStream returns the service's stream and creates it if needed.
func EnsureStream(ctx context.Context, js jetstream.JetStream, o StreamOptions) (jetstream.Stream, error) {
	name := shardmap.StreamName(o.Service)
	stream, err := mesh.Ensure(ctx, func(ctx context.Context) (jetstream.Stream, error) {
		stream, err := js.Stream(ctx, name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			stream, err = js.CreateStream(ctx, streamConfig(o))
		}
		if errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) { // another instance created it first
			stream, err = js.Stream(ctx, name)
		}
		return stream, err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open stream %s: %w", name, err)
	}
	n, err := ShardCountOf(stream)
	if err != nil {
		return nil, err
	}
	warnConfigMismatch(o, stream.CachedInfo().Config, n)
	return stream, nil
}

func warnConfigMismatch(o StreamOptions, cfg jetstream.StreamConfig, n int) {
	if o.Shards != 0 && o.Shards != n {
		o.Logger.Warn("ignoring configured shard count; it was fixed at the first start",
			slog.String("stream", cfg.Name), slog.Int("shards", n), slog.Int("configured", o.Shards))
	}
	if o.Replicas != 0 && o.Replicas != cfg.Replicas {
		o.Logger.Warn("stream replica count differs from the configuration; change it with the nats CLI",
			slog.String("stream", cfg.Name), slog.Int("replicas", cfg.Replicas), slog.Int("configured", o.Replicas))
	}
	if storage := storageOf(o); storage != cfg.Storage {
		o.Logger.Warn("ignoring configured storage type; it was fixed when the stream was created",
			slog.String("stream", cfg.Name), slog.String("storage", cfg.Storage.String()), slog.String("configured", storage.String()))
	}
}

// streamConfig returns a configuration without limits, because a limit would reject commits or drop
// live records. Messages are only removed by purging those that no ledger needs any longer.
func streamConfig(o StreamOptions) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        shardmap.StreamName(o.Service),
		Description: "Waybill: the log of the " + o.Service + " service's ledgers",
		Subjects:    []string{"wb.log." + o.Service + ".*"},
		Retention:   jetstream.LimitsPolicy,
		Storage:     storageOf(o),
		Discard:     jetstream.DiscardNew,
		MaxMsgs:     -1, MaxBytes: -1, MaxMsgsPerSubject: -1, MaxMsgSize: -1, MaxConsumers: -1,
		Replicas:    cmp.Or(o.Replicas, defaultReplicas),
		Compression: jetstream.NoCompression,
		AllowDirect: true,
		DenyDelete:  true,
		Duplicates:  minDuplicates, // log writes have no Nats-Msg-Id, so deduplication is unused
		Metadata:    map[string]string{metaLedgers: strconv.Itoa(initialLedgerCount(o)), metaHash: hashXXH64},
	}
}

func storageOf(o StreamOptions) jetstream.StorageType {
	if o.Memory {
		return jetstream.MemoryStorage
	}
	return jetstream.FileStorage
}

// initialLedgerCount returns the number of ledgers to create at a service's first start.
func initialLedgerCount(o StreamOptions) int {
	if o.Shards == 0 && o.Service == "router" {
		return defaultShards
	}
	return cmp.Or(o.Shards, defaultLedgers)
}

// minDuplicates is the smallest duplicate window that the server accepts.
const minDuplicates = 100 * time.Millisecond
