package jslog

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/layout"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// storageTimeout limits the JetStream requests for one reply on protocol.OpStorage.Subject.
const storageTimeout = 20 * time.Second

// ServeStorage adds the endpoint protocol.OpStorage.Subject to a service.
func ServeStorage(service *mesh.Service) error {
	return mesh.Handle(service, protocol.OpStorage, func(ctx context.Context, q protocol.StorageRequest) (protocol.Storage, error) {
		ctx, cancel := context.WithTimeout(ctx, storageTimeout)
		defer cancel()
		storage, err := readStorage(ctx, service.Conn(), q)
		if err != nil && protocol.CodeOf(err) == "" {
			err = protocol.Errorf(protocol.CodeUnavailable, "failed to read the message storage: %v (check JetStream, then try again)", err)
		}
		return storage, err
	})
}

func readStorage(ctx context.Context, conn *nats.Conn, q protocol.StorageRequest) (protocol.Storage, error) {
	storage := protocol.Storage{Shards: map[string]int{}, Oldest: map[string]uint64{}}
	js, err := jetstream.New(conn)
	if err != nil {
		return storage, err
	}
	record, err := layout.Read(ctx, js)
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
