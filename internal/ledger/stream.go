package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// This file maps services to streams and queues to ledgers. The mapping is fixed when a stream is
// created and is recorded in the stream's metadata.

const (
	defaultShards   = 16 // ledgers of the router
	defaultLedgers  = 4  // ledgers of each other service
	defaultReplicas = 1

	metaLedgers = "waybill.shards"
	metaHash    = "waybill.hash"
	hashXXH64   = "xxh64"
)

// ShardIndex returns the index, from 0 to n-1, of the queue's ledger. All subscriber queues of a
// topic (<topic>::…) map to the same ledger, so that a message for all of them is one record. The
// mapping must never change, or queues would lose their messages.
func ShardIndex(queue string, n int) int { return protocol.ShardOf(queue, n) }

// TopicShardIndex returns the ShardIndex that all subscriber queues of a topic share.
func TopicShardIndex(topic string, n int) int { return ShardIndex(topic+"::", n) }

// Name returns the name of a service's i-th ledger, such as router-03. It avoids fmt because it is
// called for every handover.
func Name(service string, i int) string {
	if i < 10 {
		return service + "-0" + strconv.Itoa(i)
	}
	return service + "-" + strconv.Itoa(i)
}

// StreamName returns the name of the stream that holds a service's ledgers, such as WAYBILL_ROUTER.
func StreamName(service string) string { return "WAYBILL_" + strings.ToUpper(service) }

// Count returns the number of a service's ledgers. It returns NOT_FOUND before the service's first
// start.
func Count(ctx context.Context, js jetstream.JetStream, service string) (int, error) {
	stream, err := js.Stream(ctx, StreamName(service))
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return 0, protocol.Errorf(protocol.CodeNotFound, "stream %s does not exist: the %s service has never been started on this NATS server", StreamName(service), service)
	}
	if err != nil {
		return 0, fmt.Errorf("failed to read stream %s: %w", StreamName(service), err)
	}
	return countOf(stream)
}

func countOf(stream jetstream.Stream) (int, error) {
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

// openStream returns the service's stream and creates it if needed.
func openStream(ctx context.Context, js jetstream.JetStream, o LeaseOptions) (jetstream.Stream, error) {
	name := StreamName(o.Service)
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
	n, err := countOf(stream)
	if err != nil {
		return nil, err
	}
	warnConfigMismatch(o, stream.CachedInfo().Config, n)
	return stream, nil
}

func warnConfigMismatch(o LeaseOptions, cfg jetstream.StreamConfig, n int) {
	if o.Ledgers != 0 && o.Ledgers != n {
		o.Logger.Warn("ignoring configured shard count; it was fixed at the first start",
			slog.String("stream", cfg.Name), slog.Int("shards", n), slog.Int("configured", o.Ledgers))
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
// live records. Frames are only removed by purging below the low watermark.
func streamConfig(o LeaseOptions) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        StreamName(o.Service),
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
		Duplicates:  minDuplicates, // frames have no message ID
		Metadata:    map[string]string{metaLedgers: strconv.Itoa(initialLedgerCount(o)), metaHash: hashXXH64},
	}
}

func storageOf(o LeaseOptions) jetstream.StorageType {
	if o.Memory {
		return jetstream.MemoryStorage
	}
	return jetstream.FileStorage
}

// initialLedgerCount returns the number of ledgers to create at a service's first start.
func initialLedgerCount(o LeaseOptions) int {
	if o.Ledgers == 0 && o.Service == "router" {
		return defaultShards
	}
	return cmp.Or(o.Ledgers, defaultLedgers)
}

// minDuplicates is the smallest duplicate window that the server accepts.
const minDuplicates = 100 * time.Millisecond
