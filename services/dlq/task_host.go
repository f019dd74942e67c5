package dlq

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// taskKeyPrefix starts the keys of the metadata entries that hold tasks. It is followed by the task's ID.
const taskKeyPrefix = "task/"

// taskHost stores all tasks in the ledger of the first DLQ shard, and runs them while this instance
// owns that shard. Other instances forward their requests to it.
type taskHost struct {
	host    *shardhost.Host[*dlqShard]
	kinds   map[string]task.Kind
	log     *slog.Logger
	manager atomic.Pointer[task.Manager] // the latest one, which may have stopped

	add    rpc[task.Record, wire.Task]
	list   rpc[wire.TasksRequest, wire.TasksPage]
	show   rpc[wire.TaskRequest, wire.Task]
	pause  rpc[wire.TaskRequest, wire.Task]
	resume rpc[wire.TaskResumeRequest, wire.Task]
	cancel rpc[wire.TaskRequest, wire.Task]
}

func newTaskHost(host *shardhost.Host[*dlqShard], kinds map[string]task.Kind, log *slog.Logger) *taskHost {
	h := &taskHost{host: host, kinds: kinds, log: log}
	h.add = managerRPC(h, "task-add", (*task.Manager).Add)
	h.list = managerRPC(h, "task-list", (*task.Manager).List)
	h.show = managerRPC(h, "task-show", (*task.Manager).Get)
	h.pause = managerRPC(h, "task-pause", (*task.Manager).Pause)
	h.resume = managerRPC(h, "task-resume", (*task.Manager).Resume)
	h.cancel = managerRPC(h, "task-cancel", (*task.Manager).Cancel)
	return h
}

// managerRPC returns a request that calls a method of the task manager.
func managerRPC[Q, R any](h *taskHost, verb string, method func(*task.Manager, context.Context, Q) (R, error)) rpc[Q, R] {
	return rpc[Q, R]{Verb: verb, Handle: func(ctx context.Context, _ *shardhost.Shard[*dlqShard], q Q) (none R, _ error) {
		m := h.manager.Load()
		if m == nil {
			return none, protocol.Errorf(protocol.CodeUnavailable, "the tasks are being loaded; try again")
		}
		return method(m, ctx, q)
	}}
}

// forward returns a handler that sends req to the instance that runs the tasks.
func forward[Q, R any](h *taskHost, req rpc[Q, R]) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (none R, _ error) {
		return shardhost.SendRequest(ctx, h.host, h.host.Name(0), req, q)
	}
}

// addEndpoints serves the requests about existing tasks.
func (h *taskHost) addEndpoints() error {
	m := h.host.Mesh
	return errors.Join(
		mesh.Handle(m, wire.OpTasks, forward(h, h.list)),
		mesh.Handle(m, wire.OpTaskShow, forward(h, h.show)),
		mesh.Handle(m, wire.OpTaskPause, forward(h, h.pause)),
		mesh.Handle(m, wire.OpTaskResume, forward(h, h.resume)),
		mesh.Handle(m, wire.OpTaskCancel, forward(h, h.cancel)),
	)
}

// attach starts a task manager if shard holds the tasks. It implements shardhost.HostOptions.Attach.
func (h *taskHost) attach(shard *shardhost.Shard[*dlqShard]) (detach func(context.Context)) {
	if shard.Name() != h.host.Name(0) {
		return nil
	}
	// The query only reads memory. It fails if the shard has closed again, and the next owner then
	// runs the tasks.
	o, err := shardhost.Query(context.Background(), shard, func(d *dlqShard) task.Options {
		records := map[string][]byte{}
		for key, value := range d.ledger.AllMetadata() {
			if id, isTask := strings.CutPrefix(key, taskKeyPrefix); isTask {
				records[id] = value
			}
		}
		secret := d.ledger.Secret() // a restore renews it
		storeID := sha256.Sum256(secret[:])
		return task.Options{Store: taskStore{shard}, StoreID: hex.EncodeToString(storeID[:8]), Records: records, Kinds: h.kinds, Logger: h.log}
	})
	if err != nil {
		return nil
	}
	m := task.Start(o)
	h.manager.Store(m)
	return m.Stop
}

// stop lets the batches in progress finish, which needs the shards to be still open.
func (h *taskHost) stop(ctx context.Context) {
	if m := h.manager.Load(); m != nil {
		m.Stop(ctx)
	}
}

// taskStore implements task.Store with the metadata entries of a shard. The ledger's fencing rejects
// the writes of a previous owner.
type taskStore struct{ shard *shardhost.Shard[*dlqShard] }

func (s taskStore) Put(id string, value []byte) func(context.Context) error {
	result := make(chan error, 1)
	// Send fails only if the shard is closing, which the returned function reports.
	s.shard.Send(func(d *dlqShard) {
		if err := d.ledger.PutMetadata(taskKeyPrefix+id, value, onCommit(func() { result <- nil })); err != nil {
			result <- err
		}
	})
	return func(ctx context.Context) error {
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
		case <-s.shard.Done():
		}
		return protocol.Errorf(protocol.CodeTimeout, "shard %s did not confirm the change of task %s: check its state with `waybill task ls`", s.shard.Name(), id)
	}
}
