// Package layout records how a mesh (one Waybill deployment) stores its data in JetStream: the
// format level, the number of replicas and each service's number of shards. It creates every stream
// and KV bucket of the mesh from that record, and refuses stores that contradict it.
package layout

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Upper limits of the settings that a mesh is created with.
const (
	MaxReplicas = 5 // JetStream's limit
	MaxShards   = 256
)

// Default numbers of router shards with `waybill up`. Each shard commits separately, so a process is fastest with few.
const (
	NodeShards    = 1
	ClusterShards = 6 // divides evenly among three nodes, and among two after a failure
)

const (
	clusterReplicas = 3  // default on a NATS cluster
	routerShards    = 16 // default of a router that runs as a separate service
	otherShards     = 4  // default of the retry and dlq services

	recordKey     = "mesh"
	routerService = "router"
)

// Record is the stored layout of a mesh.
type Record struct {
	kvdoc.Header
	// ID is a random identifier of the mesh.
	ID string `json:"id"`
	// StorageID identifies the NATS deployment that stores the mesh. Unlike ID, it differs between a
	// mesh and a copy that was restored from its backup.
	StorageID string `json:"storage_id"`
	// Level is the format level at which the instances write. Only `waybill mesh upgrade finalize` raises it.
	Level format.Level `json:"level"`
	// Finalizing is the level that `waybill mesh upgrade finalize` is about to set, or 0. An instance that does
	// not support that level resets it to 0.
	Finalizing format.Level `json:"finalizing,omitempty"`
	// Replicas is the number of NATS servers that hold a copy of each store.
	Replicas int `json:"replicas"`
	// Cluster names the NATS cluster on which the mesh was created. It is empty for a single server.
	Cluster string `json:"cluster,omitempty"`
	// Services has an entry for each of router, retry and dlq that has ever started.
	Services map[string]Service `json:"services"`
	// Created names the streams that are known to have existed. If one is missing, data was lost.
	Created []string `json:"created"`
	// Restoring is true from the start of a restore until it has succeeded. No service starts meanwhile.
	Restoring bool `json:"restoring,omitempty"`
	// Paused is true from a restore until `waybill mesh resume`; see package pause. Change it with SetPaused.
	Paused bool `json:"paused,omitempty"`
	// Revision is the KV revision that was read or written last, or 0 if the record is not stored.
	Revision uint64 `json:"-"`
}

// pauseLevel is the level of the first version that knows Record.Paused.
const pauseLevel format.Level = 7

// SetPaused sets Paused. While it is true, the versions that would ignore it refuse the record, whatever the mesh's level.
func (r *Record) SetPaused(isPaused bool) {
	if r.Paused = isPaused; isPaused {
		r.MinWriter = max(r.MinWriter, pauseLevel)
	} else {
		r.MinWriter = min(r.MinWriter, r.Level)
	}
}

// Service describes the storage of a service that partitions its messages into shards.
type Service struct {
	Shards int `json:"shards"`
	// Memory reports whether the service's streams are held in memory instead of on disk.
	Memory bool `json:"memory,omitempty"`
	// History reports whether the router has created HistoryStream.
	History bool `json:"history,omitempty"`
}

// ShardedServices returns the names of the services that store messages in shards.
func ShardedServices() []string { return []string{routerService, "retry", "dlq"} }

// CheckReplicas returns INVALID_ARGS unless n is from 0, which selects the default, to MaxReplicas.
func CheckReplicas(n int) error {
	if n < 0 || n > MaxReplicas {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid replica count %d: must be from 1 to %d, or 0 for the stored or default value", n, MaxReplicas)
	}
	return nil
}

// CheckShards returns INVALID_ARGS unless n is from 0, which selects the default, to MaxShards.
func CheckShards(n int) error {
	if n < 0 || n > MaxShards {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid shard count %d: must be from 1 to %d, or 0 for the stored or default value", n, MaxShards)
	}
	return nil
}

// New returns the record of a new mesh on the NATS deployment of nc, without storing it. If replicas
// is 0, the mesh has 3 replicas on a cluster and 1 otherwise. New returns INVALID_ARGS if replicas is
// out of range, or is above 1 on a single server.
func New(nc *nats.Conn, replicas int) (*Record, error) {
	if err := CheckReplicas(replicas); err != nil {
		return nil, err
	}
	cluster, err := clusterName(nc)
	if err != nil {
		return nil, err
	}
	r := &Record{ID: nuid.Next(), StorageID: nuid.Next(), Level: format.Newest, Replicas: 1, Cluster: cluster, Services: map[string]Service{}}
	switch {
	case cluster != "":
		r.Replicas = cmp.Or(replicas, clusterReplicas)
	case replicas > 1:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%d replicas require a NATS cluster, but this is a single server: omit --replicas, or connect to a cluster", replicas)
	}
	return r, nil
}

// clusterName returns the name of the NATS cluster, or "" for a single server. It fails during a
// reconnect, when the client would report every deployment as a single server.
func clusterName(nc *nats.Conn) (string, error) {
	reconnects := nc.Stats().Reconnects
	name := nc.ConnectedClusterName()
	if !nc.IsConnected() || nc.Stats().Reconnects != reconnects {
		return "", nats.ErrConnectionReconnecting
	}
	return name, nil
}

// Read returns the stored record. It returns NOT_FOUND if no mesh has been created. It waits for
// an election until ctx ends, or for 5 s if ctx has no deadline.
func Read(ctx context.Context, nc *nats.Conn) (*Record, error) {
	entry, err := jswait.GetFromLeader(ctx, nc, MeshBucket, recordKey)
	if errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, protocol.Errorf(protocol.CodeNotFound, "no mesh has been started on this NATS server: the bucket %s has no mesh record", MeshBucket)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to read the mesh record: %w", err)
	}
	r := &Record{Services: map[string]Service{}}
	if err := kvdoc.Unmarshal(entry.Value(), r); err != nil {
		return nil, err
	}
	r.Revision = entry.Revision()
	return r, nil
}

// errChanged reports that another instance changed the record after it was read.
var errChanged = protocol.Errorf(protocol.CodeConflict, "the mesh record was changed concurrently")

// Write stores r in MeshBucket, which must exist. It returns CONFLICT unless the stored record still
// has r.Revision, which is 0 for a record from New.
func Write(ctx context.Context, js jetstream.JetStream, r *Record) error {
	data, err := kvdoc.Marshal(r)
	if err != nil {
		return err
	}
	ack, err := js.Publish(ctx, "$KV."+MeshBucket+"."+recordKey, data, jetstream.WithExpectLastSequencePerSubject(r.Revision))
	if jswait.HasCode(err, errCodeWrongSequence, errCodeWriteInProgress) {
		return errChanged
	}
	if err != nil {
		return fmt.Errorf("failed to write the mesh record: %w", err)
	}
	r.Revision = ack.Sequence
	return nil
}

// ShardCount returns the number of a service's shards. It returns NOT_FOUND until the service has
// created its streams at its first start.
func ShardCount(ctx context.Context, nc *nats.Conn, service string) (int, error) {
	r, err := Read(ctx, nc)
	if err != nil {
		return 0, err
	}
	if !r.HasStarted(service) {
		return 0, protocol.Errorf(protocol.CodeNotFound, "the %s service has never been started on this NATS server", service)
	}
	return r.Services[service].Shards, nil
}

// checkDeployment returns CONFLICT if the mesh cannot run on the NATS deployment of nc with the
// requested number of replicas, where 0 accepts any.
func (r *Record) checkDeployment(nc *nats.Conn, replicas int) error {
	const remedy = "run `waybill backup` on the mesh as it was, then `waybill restore` into an empty cluster"
	if replicas != 0 && replicas != r.Replicas {
		return protocol.Errorf(protocol.CodeConflict, "the replica count is %d, but this mesh was created with %d: omit --replicas; to change the count, %s", replicas, r.Replicas, remedy)
	}
	cluster, err := clusterName(nc)
	if r.Replicas == 1 && cluster != "" && cluster != r.Cluster {
		return protocol.Errorf(protocol.CodeConflict, "this mesh has 1 replica and was not created on the NATS cluster %q, so the cluster would not protect its data: %s", cluster, remedy)
	}
	return err
}
