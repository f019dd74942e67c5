// Package shardenv declares the interfaces through which several components of a shard use its goroutine, its router
// and its records. Interfaces that refer to a queue.Queue are in package queue. Package shardtest has fakes of both.
package shardenv

import (
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Loop schedules work around the shard's goroutine without waiting for it. *shard.Handle implements it.
type Loop interface {
	// Spawn runs task on a goroutine that the router waits for.
	Spawn(task func())
	// Post runs f on the shard's goroutine. It returns false if the shard has closed.
	Post(f func()) bool
}

// Caller runs functions on the shard's goroutine, from any other goroutine. *shard.Handle implements it.
type Caller interface {
	// Exec runs f and waits for it.
	Exec(ctx context.Context, f func()) error
	// Commit is like Exec, but also waits until the ledger records that f has staged are committed.
	Commit(ctx context.Context, f func() error) error
}

// Lease is the router's lease on the shard. *shard.Handle implements it.
type Lease interface {
	// HoldsLease reports whether no other router can own the shard now.
	HoldsLease() bool
}

// Quota divides the mesh's quotas among the shards. *shard.Env implements it.
type Quota interface {
	// ShardQuota returns the memory and storage that one shard may use.
	ShardQuota() wire.Usage
	// RecentRoom returns what one shard's summaries may use before they move to the history. Its results may use the same.
	RecentRoom() wire.Usage
}

// Targets locates the shards of the retry and DLQ services. *shard.Targets implements it.
type Targets interface {
	// Known reports whether the shards of both services are known.
	Known() bool
	// Of returns the retry and DLQ shards of a router shard, or empty strings if they are unknown.
	Of(shard string) (retry, dlq string)
}

// Conn is the part of nats.Conn that never waits for a reply.
type Conn interface {
	Publish(subject string, data []byte) error
	PublishMsg(m *nats.Msg) error
	IsConnected() bool
	MaxPayload() int64
}

// PublishJSON publishes body as JSON without waiting. reply is the reply subject, or "" for none.
func PublishJSON(c Conn, subject, reply string, body any) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	return c.PublishMsg(&nats.Msg{Subject: subject, Reply: reply, Data: data})
}

// Builtin is the builtin broker. *builtin.Broker implements it.
type Builtin interface {
	// Durability returns the durability of a queue's messages in the ledger.
	Durability(queue string) string
}

// Settings holds the configuration of the whole mesh. *workers.Settings implements it.
type Settings interface {
	Current() wire.Settings
}

// Definitions holds the definitions of the named queues. *workers.Definitions implements it.
type Definitions interface {
	// Get returns the definition of a named queue, or an error if it has none.
	Get(name string) (*protocol.QueueOptions, error)
}

// Users holds the records of the users. *users.Cache implements it.
type Users interface {
	// Get returns the record of a user, or an unrestricted user if the name is empty.
	Get(ctx context.Context, name string) (*wire.User, error)
	// Reservation reports whether an execution id is reserved, and for which application if any. It does not block.
	Reservation(id string) (application string, isReserved bool)
	// HasRestrictedUsers reports whether a restricted user may use an execution. It does not block.
	HasRestrictedUsers(id, application string) bool
}

// Executions holds the shard's executions. *execution.Table implements it.
type Executions interface {
	// IsPurged reports whether the messages of a queue must be discarded because its execution has ended.
	IsPurged(queue string) bool
	// IsClosed reports whether a queue belongs to an execution that has all of its input.
	IsClosed(queue string) bool
	// QueuesOf returns the names of an execution's queues.
	QueuesOf(execution string) []string
	// EdgesOf returns the stored pairs of an execution's routes in which the first has published to the second.
	EdgesOf(execution string) [][2]string
}

// Inspector describes the shard's queues. *inspect.Inspector implements it.
type Inspector interface {
	ListQueues(r wire.QueuesRequest) []wire.QueueInfo
}
