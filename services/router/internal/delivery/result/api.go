package result

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// replyTimeout limits a request to another router, in addition to the time for which it may wait.
	replyTimeout = 10 * time.Second

	// A cancellation is repeated until the message has finished.
	cancelInterval = 20 * time.Millisecond
	cancelTimeout  = 3 * time.Second
)

// API serves the clients' requests on one router, and passes each to the shard that owns its message.
type API struct {
	Conn   *nats.Conn
	Leases *lease.Manager
	Users  *users.Cache
	// Local returns the finder of the shard with the given index, or nil if that is not open on this router.
	Local func(index int) *Finder
	// Cancel deletes a message that has not finished, or returns NOT_FOUND.
	Cancel func(ctx context.Context, r wire.CancelRequest) (wire.CancelReply, error)
}

// Serve adds the endpoints to s.
func (a *API) Serve(s *mesh.Service) error {
	return errors.Join(mesh.Handle(s, wire.OpMessageStatus, a.status), mesh.Handle(s, wire.OpMessageCancel, a.cancel))
}

func (a *API) status(ctx context.Context, q clientwire.MessageStatusRequest) (protocol.MessageStatus, error) {
	request, err := a.parse(ctx, q.Handle)
	if err := cmp.Or(err, wire.CheckWait(q.WaitMs)); err != nil {
		return protocol.MessageStatus{}, err
	}
	request.WaitMs, request.Payload = q.WaitMs, q.Payload
	return a.send(ctx, request)
}

func (a *API) cancel(ctx context.Context, q clientwire.MessageCancelRequest) (protocol.MessageStatus, error) {
	request, err := a.parse(ctx, q.Handle)
	if err != nil {
		return protocol.MessageStatus{}, err
	}
	s, err := a.send(ctx, request) // avoids the search for a message that has finished
	for deadline := time.Now().Add(cancelTimeout); err == nil && !s.Finished; {
		_, refusal := a.Cancel(ctx, wire.CancelRequest{MessageID: request.MessageID.String(), Queue: request.Queue, Actor: q.Actor})
		if refusal == nil { // the result is stored once the shard has completed the message's handover
			request.Cancelled, deadline = true, time.Now().Add(cancelTimeout)
		}
		// The search does not cover a dead letter that is being redriven, but the status does.
		switch s, err = a.send(ctx, request); {
		case s.Finished:
		case !request.Cancelled && (err != nil || s.State == protocol.MessageUnknown || protocol.CodeOf(refusal) != protocol.CodeNotFound):
			err = refusal
		case err == nil && (time.Now().After(deadline) || !mesh.Sleep(ctx, cancelInterval)):
			err = protocol.Errorf(protocol.CodeUnavailable, "message %s is still %s: cancel it again", s.MessageID, s.State)
		}
	}
	if err == nil && s.State != protocol.MessageCancelled && s.Finished {
		return protocol.MessageStatus{}, protocol.Errorf(protocol.CodeConflict, "cannot cancel message %s: it has finished with the state %s", s.MessageID, s.State)
	}
	return s, err
}

// parse validates a handle. A user that may use its queue needs no other permission, because message IDs are unguessable,
// and no receipt reveals one from another namespace.
func (a *API) parse(ctx context.Context, handle string) (Request, error) {
	name, id, err := scope.ParseHandle(handle)
	if err != nil {
		return Request{}, err
	}
	kind, restricted := access.RestrictionOf(name)
	return Request{Queue: name, MessageID: id}, a.Users.CheckName(ctx, mesh.UserOf(ctx), kind, restricted)
}

// send passes q to the owner of its queue, and waits while there is none.
func (a *API) send(ctx context.Context, q Request) (protocol.MessageStatus, error) {
	index := shardmap.Index(q.Queue, a.Leases.Total())
	shard := shardmap.Name("router", index)
	if f := a.Local(index); f != nil {
		if status, err := lease.RequireHeld(a.Leases, shard, f.Status)(ctx, q); !mesh.IsUnavailable(err) {
			return status, err
		}
	}
	send := func(q Request) func(context.Context) (protocol.MessageStatus, error) {
		return func(ctx context.Context) (protocol.MessageStatus, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Duration(q.WaitMs)*time.Millisecond+replyTimeout)
			defer cancel()
			return mesh.QueryOwner[protocol.MessageStatus](ctx, a.Conn, shard, VerbStatus, q)
		}
	}
	read := q
	read.WaitMs = 0
	return mesh.ParkDuring(ctx, send(q), send(read))
}
