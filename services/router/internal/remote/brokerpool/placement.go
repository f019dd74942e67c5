package brokerpool

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Placement is the mapping of queues to brokers, with this router's connections to them. It is
// replaced, never modified.
type Placement struct {
	wire.Placement

	Sequence  uint64 // increases with each placement that this router activates
	Routing   *config.Routing
	Connected []*Broker // in the order of Placement.Brokers
	Pending   []PendingBroker
}

// PendingBroker is a draining broker to which the router has not connected yet.
type PendingBroker struct {
	wire.PlacedBroker

	Err   error
	since time.Time
}

// BrokerByID returns the configuration of a broker, or nil.
func (p *Placement) BrokerByID(id string) *wire.PlacedBroker {
	for i := range p.Brokers {
		if p.Brokers[i].ID == id {
			return &p.Brokers[i]
		}
	}
	return nil
}

// NameOf returns the name of a broker, or its id if it is not in the placement.
func (p *Placement) NameOf(id string) string {
	if b := p.BrokerByID(id); b != nil {
		return b.Name
	}
	return id
}

// findDuplicates returns the pairs of entries that refer to the same broker. Unavailable brokers
// cannot be compared and are skipped.
func (p *Placement) findDuplicates(ctx context.Context) (all []wire.DuplicateBroker) {
	for i, a := range p.Connected {
		for _, b := range p.Connected[i+1:] {
			if a.Adapter.Name != b.Adapter.Name {
				continue
			}
			if same, err := a.SameBroker(ctx, b.Remote); err == nil && same {
				all = append(all, wire.DuplicateBroker{ID: a.ID, Other: b.ID})
			}
		}
	}
	return all
}

// Describe describes a broker without querying its queues.
func (p *Placement) Describe(b wire.PlacedBroker) wire.BrokerInfo {
	info := wire.BrokerInfo{
		ID: b.ID, Name: b.Name, Kind: b.Adapter.Name, State: b.State, Address: b.Address, Replaced: b.Replaced, Routes: p.RoutesTo(b.ID),
	}
	for _, r := range p.Connected {
		if r.ID != b.ID {
			continue
		}
		health := r.Health()
		info.Version, info.Warnings = health.Version, health.Warnings
		if err := health.PublishErr; err != nil {
			info.UnavailableReason = protocol.AsError(err).Message
		}
		if since := r.unavailableSince.Load(); since > 0 && info.UnavailableReason != "" {
			info.Since = time.Unix(0, since).UTC()
		}
	}
	for _, b := range p.Pending {
		if b.ID == info.ID {
			info.UnavailableReason, info.Since = protocol.AsError(b.Err).Message, b.since
		}
	}
	return info
}

// IsReachable reports whether a broker is connected and can be queried, even if it refuses publishes.
func (p *Placement) IsReachable(id string) bool {
	return slices.ContainsFunc(p.Connected, func(b *Broker) bool { return b.ID == id && b.Health().QueryErr == nil })
}

// RoutesTo returns the patterns of the routes that lead to a broker.
func (p *Placement) RoutesTo(id string) (patterns []string) {
	for _, route := range p.Routes {
		if route.Broker == id {
			patterns = append(patterns, route.Pattern)
		}
	}
	if p.Adapter == id {
		patterns = append(patterns, catchAllPattern)
	}
	return patterns
}

// catchAllPattern stands for the queues that match no route.
const catchAllPattern = "**"

// UnavailableBrokers returns a warning for each unavailable broker. An outage does not make the router
// unready: it affects all routers at once, and they still serve the queues of the other brokers.
func (p *Placement) UnavailableBrokers() (warnings []string) {
	for _, b := range p.Brokers {
		if reason := p.Describe(b).UnavailableReason; reason != "" {
			warnings = append(warnings, "broker "+b.Name+" is "+string(b.State)+" and unavailable: "+reason)
		}
	}
	return warnings
}

// HasRemotes reports whether p has any remote broker, even one that is not connected yet.
func (p *Placement) HasRemotes() bool { return len(p.Connected)+len(p.Pending) > 0 }

// SearchDeadLetter searches the connected brokers for a dead letter of the named queue, and then queues for ready messages.
func (p *Placement) SearchDeadLetter(ctx context.Context, queues []Queue, name string, id protocol.MessageID) queue.SearchResult {
	for _, r := range p.Connected {
		if found, err := r.BrowseDeadLetters(ctx, name, 1, id); len(found) > 0 {
			return queue.SearchFound
		} else if err != nil {
			return queue.SearchFailed
		}
	}
	for i := range queues {
		if depth, err := queues[i].AdjustedDepth(ctx); err != nil {
			return queue.SearchFailed
		} else if depth.Ready > 0 || depth.Unacked > queues[i].Live {
			return queue.SearchMayBeReady
		}
	}
	return queue.SearchAbsent
}
