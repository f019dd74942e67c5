package router

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// unreachableBrokers maps the ids of brokers that could not be queried to their error messages.
// Replies include them so that a partial result is not mistaken for an empty one.
type unreachableBrokers map[string]string

// pendingBrokerErrors returns the brokers to which the router has not connected yet.
func (s *Service) pendingBrokerErrors() unreachableBrokers {
	u := unreachableBrokers{}
	for _, b := range s.currentPlacement().Pending {
		u[b.ID] = protocol.AsError(b.Err).Message
	}
	return u
}

// has reports whether rq's broker is unreachable.
func (u unreachableBrokers) has(rq *Qbrokerpool_Queue) bool { return u[rq.ID] != "" }

// record marks rq's broker as unreachable and returns true if the broker is unavailable or err is a
// timeout.
func (u unreachableBrokers) record(rq *Qbrokerpool_Queue, err error) bool {
	if unavailable := rq.Health().PublishErr; unavailable != nil {
		err = unavailable
	}
	if protocol.CodeOf(err) != protocol.CodeUnavailable && !errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	u[rq.ID] = protocol.AsError(err).Message
	return true
}

// messages returns the sorted error messages.
func (u unreachableBrokers) messages() []string { return slices.Sorted(maps.Values(u)) }
