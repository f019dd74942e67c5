package control

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// cancelSearch cancels the copies of one message in the router shards and the retry service. It reports the remote
// queues that may hold another copy.
//
// A message moves between a broker and the retry service only through its shard. The search therefore queries the shards
// before and after the other places, and repeats itself until the message has not passed through a shard in between.
type cancelSearch struct {
	*Coordinator

	step     CancelStep
	sum      CancelResult
	versions []uint64 // of the shards' previous replies
}

// cancelEverywhere returns what it has canceled, even with an error. The error is UNAVAILABLE if a copy is still
// changing its place after settleTimeout.
func (c *Coordinator) cancelEverywhere(ctx context.Context, step CancelStep) (CancelResult, error) {
	s := &cancelSearch{Coordinator: c, step: step}
	for deadline := time.Now().Add(settleTimeout); ; {
		switch err := s.round(ctx); {
		case err == nil && s.isComplete():
			s.sum.Unchecked = nil
			return s.sum, nil
		case err != nil || !s.sum.Moving:
			return s.sum, err
		}
		if time.Now().After(deadline) || !mesh.Sleep(ctx, retryInterval) {
			return s.sum, protocol.Errorf(protocol.CodeUnavailable,
				"message %s is waiting for the retry or dlq service: check them with `waybill mesh stats` and cancel it again", step.ID)
		}
	}
}

// round searches each place once, and sets s.sum.Moving if another round is needed.
func (s *cancelSearch) round(ctx context.Context) error {
	s.sum.Moving, s.sum.Unchecked, s.versions = false, nil, nil
	if err := s.inShards(ctx, false); err != nil || s.isComplete() {
		return err
	}
	retryErr := s.inRetryService(ctx)
	if s.isComplete() {
		return nil
	}
	// The queries of the brokers are slow, so only a round that can be the last includes them.
	if err := s.inShards(ctx, !s.sum.Moving); err != nil || s.isComplete() {
		return err
	}
	return retryErr
}

// isComplete reports whether the only copy of the message was canceled. Only a topic's subscribers have several.
func (s *cancelSearch) isComplete() bool {
	return s.sum.count() > 0 && !s.sum.Joining && (s.step.Queue != "" || s.sum.Queue != "" && s.step.Topic == "")
}

func (s *cancelSearch) inRetryService(ctx context.Context) error {
	reply, err := mesh.Call(ctx, s.Conn, wire.OpDelayedCancel, wire.DelayedOpRequest{
		MessageID: s.step.ID.String(), Queue: s.step.Queue, Topic: s.step.Topic, Actor: s.step.Actor,
	})
	s.sum.add(&CancelResult{Delayed: reply.Count, Moving: reply.InHandover > 0})
	if protocol.CodeOf(err) == protocol.CodeUnsupported { // the shards name the remote queues that may hold the message
		return nil
	}
	return err
}

// inShards searches the shards, after querying their remote brokers if brokers is set.
func (s *cancelSearch) inShards(ctx context.Context, brokers bool) error {
	s.step.Brokers = brokers
	results, err := send[CancelResult](ctx, s.Coordinator, wire.QueuesRequest{Queue: s.step.Queue, Topic: s.step.Topic}, VerbCancel, s.step)
	previous := s.versions
	s.versions = nil
	for i := range results {
		r := &results[i]
		hasPassed := previous != nil && !slices.Contains(previous, r.Version)
		r.Moving = r.Moving || hasPassed || brokers && r.Joining
		s.sum.add(r)
		s.versions = append(s.versions, r.Version)
	}
	s.step.Topic = scope.SubscribedTopic(s.sum.Queue)
	return err
}
