package workers

import (
	"context"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

const (
	// maxPendingEvents limits the events queued for publishing. Further events are dropped, which
	// is acceptable because an event only signals that state has changed.
	maxPendingEvents = 1024
	// An event is retried every feedRetryInterval, for up to feedTimeout, while no router is
	// available.
	feedTimeout       = 30 * time.Second
	feedRetryInterval = 250 * time.Millisecond
)

// feed publishes to the two change feeds: built-in topics that announce when workers join or leave,
// and when their functions change.
type feed struct {
	nc     *nats.Conn
	log    *slog.Logger
	events chan event // waiting to be published
}

// event is a message for the subscribers of a change feed.
type event struct {
	topic string
	body  any
}

// workerChanged queues the events for a change of a worker's record. For a new worker, before is
// nil.
func (f *feed) workerChanged(before, now *workerDoc) {
	if before == nil || before.Removed {
		before = &workerDoc{Removed: true}
	}
	name := wire.WorkerName{Name: now.Name, Namespace: spec.Namespace(&now.Worker)}
	if before.Removed != now.Removed {
		change := wire.WorkerJoined
		if now.Removed {
			change = wire.WorkerLeft
		}
		f.queueEvent(event{wire.TopicWorkersChanged, wire.WorkersEvent{Change: change, Worker: name}})
	}
	e := wire.FunctionsEvent{Worker: name, Added: functionDiff(now.Functions, before.Functions), Removed: functionDiff(before.Functions, now.Functions)}
	if len(e.Added)+len(e.Removed) > 0 {
		f.queueEvent(event{wire.TopicFunctionsChanged, e})
	}
}

// functionDiff returns the functions that are in all but not in others.
func functionDiff(all, others []clientwire.ServedFunction) []clientwire.FunctionSpec {
	has := make(map[clientwire.FunctionSpec]bool, len(others))
	for _, f := range others {
		has[f.FunctionSpec] = true
	}
	var found []clientwire.FunctionSpec
	for _, f := range all {
		if !has[f.FunctionSpec] {
			found = append(found, f.FunctionSpec)
		}
	}
	return found
}

func (f *feed) queueEvent(e event) {
	select {
	case f.events <- e:
	default:
		f.log.Warn("dropped change event because the event queue is full", "topic", e.topic)
	}
}

// run publishes the queued events in order until ctx ends.
func (f *feed) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case e := <-f.events:
			if err := f.publishEvent(ctx, e); err != nil && ctx.Err() == nil {
				f.log.Warn("failed to publish change event", "topic", e.topic, "error", err)
			}
		}
	}
}

// publishEvent publishes an event, which is stored only if the feed's topic has subscribers. The
// publish is not traced, because it does not belong to a user request.
func (f *feed) publishEvent(ctx context.Context, e event) error {
	ctx, cancel := context.WithTimeout(tracing.MarkUnsampled(ctx), feedTimeout)
	defer cancel()
	for {
		_, err := mesh.Request[protocol.PublishAck](ctx, f.nc, clientwire.PublishTopicSubject(e.topic), e.body)
		if protocol.CodeOf(err) != protocol.CodeUnavailable || !mesh.Sleep(ctx, feedRetryInterval) {
			return err
		}
	}
}
