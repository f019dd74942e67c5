package execution

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	// cancelWait is how long the reply to a cancellation waits for the deletion of the messages.
	cancelWait = 5 * time.Second
	// replyTimeout limits a request to another router, in addition to the time for which it may wait.
	replyTimeout = 2*shardenv.QueryTimeout + 2*time.Second
)

// API serves the clients' requests on one router, and passes each to the shard that owns its execution.
type API struct {
	Conn   *nats.Conn
	Leases *lease.Manager
	// Local returns the table of the shard with the given index, or nil if that is not open on this router.
	Local func(index int) *Table
	// Pause is the pause of this router's shards, or nil.
	Pause *pause.State
	Gate  *format.Gate
}

// Serve adds the endpoints to s.
func (a *API) Serve(s *mesh.Service) error {
	return errors.Join(
		mesh.NamedEndpoint(s, "execution-start", clientwire.SubjectExecutionStart, a.start),
		mesh.NamedEndpoint(s, "execution-status", clientwire.SubjectExecutionStatus, a.status),
		mesh.NamedEndpoint(s, "execution-close", clientwire.SubjectExecutionClose, a.close),
		mesh.NamedEndpoint(s, "execution-cancel", clientwire.SubjectExecutionCancel, a.cancel),
		mesh.NamedEndpoint(s, "execution-skip", clientwire.SubjectExecutionSkip, a.skip),
		mesh.NamedEndpoint(s, "execution-signal", clientwire.SubjectExecutionSignal, a.signal),
		mesh.Handle(s, wire.OpExecutions, a.list),
		mesh.Handle(s, wire.OpHeld, a.countHeld),
	)
}

func (a *API) status(ctx context.Context, id string, q clientwire.ExecutionStatusRequest) (protocol.ExecutionStatus, error) {
	if q.Input && q.Result {
		return protocol.ExecutionStatus{}, protocol.Errorf(protocol.CodeInvalidArgs, "input and result may not fit into one reply: request them separately")
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, WaitMs: q.WaitMs, Input: q.Input, Result: q.Result, Minimal: mesh.PrefersMinimal(ctx)})
}

func (a *API) start(ctx context.Context, id string, q clientwire.ExecutionStartRequest) (protocol.ExecutionStatus, error) {
	if err := cmp.Or(checkID(id), checkStart(&q)); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	if q.RerunOf != "" {
		return a.rerun(ctx, id, q.RerunOf)
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Start: &q, Minimal: mesh.PrefersMinimal(ctx)})
}

func (a *API) cancel(ctx context.Context, id string, q clientwire.ExecutionCancelRequest) (protocol.ExecutionStatus, error) {
	if err := shardhost.CheckActor(q.Actor); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Cancel: true, CancelledBy: q.Actor, WaitMs: cancelWait.Milliseconds()})
}

func (a *API) close(ctx context.Context, id string, q clientwire.ExecutionCloseRequest) (protocol.ExecutionStatus, error) {
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Close: &q.Ending, WaitMs: q.WaitMs})
}

func checkID(id string) error { return cmp.Or(scope.CheckExecution(id), scope.CheckReserved(id)) }

// senderOf returns the value of wire.ExecutionRequest.User.
func senderOf(ctx context.Context) string {
	if user := mesh.UserOf(ctx); user != protocol.LocalUser {
		return user
	}
	return ""
}

// send passes q to the shard of its execution, which checks the user's restrictions.
func (a *API) send(ctx context.Context, q wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
	if err := cmp.Or(checkID(q.Execution), wire.CheckWait(q.WaitMs)); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	if isChange(&q) && a.Pause.IsPaused() { // callOwner would repeat the request, as during a failover
		return protocol.ExecutionStatus{}, pause.ErrPaused
	}
	q.User = senderOf(ctx)
	return callOwner(ctx, a, wire.VerbExecution, (*Table).Handle, q)
}

// callOwner passes q to the table of its execution, whose method serve handles the verb. It waits while the shard has no owner.
func callOwner[R any](ctx context.Context, a *API, verb string, serve func(*Table, context.Context, wire.ExecutionRequest) (R, error), q wire.ExecutionRequest) (R, error) {
	index := shardmap.ExecutionIndex(q.Execution, a.Leases.Total())
	shard := shardmap.Name("router", index)
	if t := a.Local(index); t != nil {
		local := func(ctx context.Context, q wire.ExecutionRequest) (R, error) { return serve(t, ctx, q) }
		if reply, err := lease.RequireHeld(a.Leases, shard, local)(ctx, q); !mesh.IsUnavailable(err) {
			return reply, err
		}
	}
	send := func(q wire.ExecutionRequest) func(context.Context) (R, error) {
		return func(ctx context.Context) (R, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Duration(q.WaitMs)*time.Millisecond+replyTimeout)
			defer cancel()
			return mesh.QueryOwner[R](ctx, a.Conn, shard, verb, q)
		}
	}
	return mesh.ParkDuring(ctx, send(q), send(wire.ExecutionRequest{Execution: q.Execution, User: q.User, Input: q.Input, Result: q.Result}))
}
