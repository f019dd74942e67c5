package jslog

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// storageTimeout limits the JetStream requests for one reply on wire.OpStorage.Subject.
const storageTimeout = 20 * time.Second

// ServeStorage adds the endpoint wire.OpStorage.Subject to a service.
func ServeStorage(service *mesh.Service) error {
	return mesh.Handle(service, wire.OpStorage, func(ctx context.Context, q wire.StorageRequest) (wire.Storage, error) {
		ctx, cancel := context.WithTimeout(ctx, storageTimeout)
		defer cancel()
		storage, err := readStorage(ctx, service.Conn(), q)
		if err != nil && protocol.CodeOf(err) == "" {
			err = protocol.Errorf(protocol.CodeUnavailable, "failed to read the message storage: %v (check JetStream, then try again)", err)
		}
		return storage, err
	})
}

func readStorage(ctx context.Context, conn *nats.Conn, q wire.StorageRequest) (wire.Storage, error) {
	storage := wire.Storage{Shards: map[string]int{}, Oldest: map[string]uint64{}}
	record, err := layout.Read(ctx, conn)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return storage, nil
	}
	if err != nil {
		return storage, err
	}
	for service, s := range record.Services {
		if !record.HasStarted(service) {
			continue
		}
		shards := s.Shards
		storage.Shards[service] = shards
		for i := 0; q.Oldest && i < shards; i++ {
			name := shardmap.Name(service, i)
			if storage.Oldest[name], err = OldestStored(ctx, conn, shardmap.StreamOf(name, shards), name); err != nil {
				return storage, err
			}
		}
	}
	return storage, nil
}
