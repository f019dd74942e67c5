package router

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// listBrokers handles SubjectBrokers for the shards that this router owns.
func (s *Service) listBrokers(ctx context.Context, q protocol.BrokersRequest) (protocol.BrokersPage, error) {
	p := s.currentPlacement()
	page := protocol.BrokersPage{Instance: s.opts.Instance, Revision: p.Revision, Total: len(s.shardRefs()), Brokers: []protocol.BrokerInfo{}}
	remote, err := queryAllShards(ctx, s, func(sh *shard) []Qbrokerpool_Queue { return sh.remoteQueues(func(string) bool { return true }) })
	if err != nil {
		return page, err
	}
	page.Shards = len(remote)
	if q.ID == "" || q.ID == s.builtin.Name() {
		page.Brokers = append(page.Brokers, s.builtinInfo(p))
	}
	for _, b := range p.Brokers {
		if q.ID != "" && q.ID != b.ID {
			continue
		}
		info := p.Describe(b)
		pending, err := queryAllShards(ctx, s, func(sh *shard) int64 { return sh.pendingOps(b.ID) })
		if err != nil {
			return page, err
		}
		for _, n := range pending {
			info.PendingOps += n
		}
		if q.Count && info.UnavailableReason == "" {
			countBrokerMessages(ctx, &info, remote)
		}
		if info.Counted && b.State == protocol.BrokerDraining && info.Stored() == 0 {
			checkDrained(ctx, s.shardRefs(), &info)
		}
		page.Brokers = append(page.Brokers, info)
	}
	return page, nil
}

// builtinInfo describes the builtin broker. It has no message counts, because other services also
// store builtin messages.
func (s *Service) builtinInfo(p *Qbrokerpool_Placement) protocol.BrokerInfo {
	return protocol.BrokerInfo{ID: s.builtin.Name(), Name: s.builtin.Name(), Kind: s.builtin.Name(), State: protocol.BrokerActive, Routes: p.RoutesTo(s.builtin.Name())}
}

// Describe describes a broker without querying its queues.
func (p *Qbrokerpool_Placement) Describe(b protocol.PlacedBroker) protocol.BrokerInfo {
	info := protocol.BrokerInfo{
		ID: b.ID, Name: b.Name, Kind: b.Adapter.Name, State: b.State, Address: b.Address, Replaced: b.Replaced, Routes: p.RoutesTo(b.ID),
	}
	for _, r := range p.Connected {
		if r.ID != b.ID {
			continue
		}
		info.Warnings = r.Health().Warnings
		if err := r.Health().PublishErr; err != nil {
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

// RoutesTo returns the patterns of the routes that lead to a broker.
func (p *Qbrokerpool_Placement) RoutesTo(id string) (patterns []string) {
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

// countBrokerMessages queries the depth of each queue on a broker and adds the results to info.
func countBrokerMessages(ctx context.Context, info *protocol.BrokerInfo, shards [][]Qbrokerpool_Queue) {
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(Qbrokerpool_MaxConcurrentQueries)
	for _, queues := range shards {
		for _, rq := range queues {
			if rq.ID != info.ID {
				continue
			}
			info.Queues++
			group.Go(func() error {
				depth, err := rq.DepthWithTimeout(ctx)
				mu.Lock()
				defer mu.Unlock()
				addDepth(info, depth, rq.Live)
				return err
			})
		}
	}
	err := group.Wait()
	info.Counted = err == nil
	if protocol.CodeOf(err) == protocol.CodeUnavailable {
		info.UnavailableReason = protocol.AsError(err).Message
	}
}

func addDepth(info *protocol.BrokerInfo, depth driver.Depth, live int64) {
	info.Ready += depth.Ready
	info.Delayed += depth.Delayed
	info.Dead += depth.Dead
	info.InFlight += live
}

// addGauges adds each broker's availability and cached depths to out.
func (p *Qbrokerpool_Placement) addGauges(out *protocol.Stats, remote *Qreport_RemoteTotals) {
	if len(p.Brokers) == 0 {
		return
	}
	out.Gauges["messages_delayed"], out.Gauges["messages_dead"] = float64(remote.Delayed), float64(remote.Dead)
	out.Brokers = make(map[string]protocol.BrokerStats, len(p.Brokers))
	for _, b := range p.Brokers {
		stats := remote.Brokers[b.ID]
		stats.Up = p.Describe(b).UnavailableReason == ""
		out.Brokers[b.Name] = stats
	}
}

// UnavailableBrokers describes the unavailable brokers. Active brokers make the router not ready;
// the others only produce warnings.
func (p *Qbrokerpool_Placement) UnavailableBrokers() (notReady, warnings []string) {
	for _, b := range p.Brokers {
		switch reason := p.Describe(b).UnavailableReason; {
		case reason == "":
		case b.State == protocol.BrokerActive:
			notReady = append(notReady, reason)
		default:
			warnings = append(warnings, "broker "+b.Name+" is "+string(b.State)+" and unavailable: "+reason)
		}
	}
	return notReady, warnings
}
