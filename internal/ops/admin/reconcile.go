package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Reconciliation reports whether the mesh's counters agree with the messages it stores. It is valid
// under load: each ledger (a shard's log and message state) is audited at a single log position,
// and the checks across ledgers hold regardless of what happened between their audits.
type Reconciliation struct {
	Balanced bool      `json:"balanced"`
	At       time.Time `json:"at"`
	Ledgers  int       `json:"shards"`
	Queues   int       `json:"queues"`
	Messages int64     `json:"messages"` // number of stored messages audited
	Gaps     []Gap     `json:"gaps"`
	MoreGaps int       `json:"more_gaps,omitempty"`
	// Unchecked lists the shards whose owners did not reply.
	Unchecked []string       `json:"unchecked"`
	Routes    []RouteBalance `json:"routes"` // sorted by name
	// Brokers lists the queues on remote brokers, sorted by name. UnavailableBrokers lists the
	// brokers that could not be checked.
	Brokers            []BrokerBalance `json:"brokers,omitempty"`
	UnavailableBrokers []string        `json:"unavailable_brokers,omitempty"`
	// Missing is the number of messages missing from remote brokers.
	Missing int64 `json:"missing"`
	// Inconclusive is the number of remote queues for which message loss can be neither confirmed
	// nor ruled out.
	Inconclusive int `json:"inconclusive"`
}

// BrokerBalance compares the mesh's counters for a remote queue with the number of messages on the
// broker.
type BrokerBalance struct {
	wire.AuditOnBroker

	// Difference is In - Out - Stored: messages written to the broker, minus those removed, minus
	// those still there. Messages that other programs wrote to the broker make it negative. Counts
	// lost when a router was killed can move it in either direction.
	Difference int64 `json:"difference"`
	// Status is balanced, inconclusive or missing.
	Status string `json:"status"`
}

// Gap describes an accounting equation that does not hold.
type Gap struct {
	Location string            `json:"location"`        // the ledger, or the sending and receiving ledgers of a transfer
	Queue    string            `json:"queue,omitempty"` // at most one of Queue and Route is set
	Route    string            `json:"route,omitempty"`
	Equation string            `json:"equation"`
	Left     int64             `json:"left"`
	Right    int64             `json:"right"`
	Counters map[string]uint64 `json:"counters,omitempty"`
	Hint     string            `json:"hint"` // where to investigate
}

// RouteBalance counts the messages of a route (a queue name, summed over all pipeline runs) by
// outcome. Services are audited at different times, so under load Live can be off by the messages
// that moved in between.
type RouteBalance struct {
	Route        string `json:"route"`
	Published    int64  `json:"published"`
	Acknowledged int64  `json:"acknowledged"`
	Filtered     int64  `json:"filtered"`
	Discarded    int64  `json:"discarded"`
	WrittenOff   int64  `json:"written_off"`
	Surplus      int64  `json:"surplus,omitempty"`
	Unverified   int64  `json:"unverified,omitempty"`
	Live         int64  `json:"live"` // ready, in flight, delayed, dead or moving between services
}

// maxAudits limits concurrent audits, because each scans all entries of a ledger.
const maxAudits = 4

// Reconcile audits every ledger twice and compares the results. It returns UNAVAILABLE if no
// service is running, or none that stores messages has ever been started on this NATS server.
//
// If a remote broker newly reports fewer messages than expected, Reconcile waits for the broker's
// counts to catch up (normally 15 s), provided that ctx lasts long enough.
func Reconcile(ctx context.Context, nc *nats.Conn) (Reconciliation, error) {
	ledgers, err := allLedgers(ctx, nc)
	if err != nil {
		return Reconciliation{}, err
	}
	r := Reconciliation{At: meshtime.Now(), Ledgers: len(ledgers), Gaps: []Gap{}, Unchecked: []string{}, Routes: []RouteBalance{}}
	first, err := audit(ctx, nc, ledgers, nil)
	if err != nil {
		return r, err
	}
	storage, err := mesh.Call(ctx, nc, wire.OpStorage, wire.StorageRequest{Oldest: true})
	if err != nil {
		return r, err
	}
	second, err := audit(ctx, nc, ledgers, first)
	if err != nil {
		return r, err
	}
	newest, err := awaitPending(ctx, nc, ledgers, second)
	if err != nil {
		return r, err
	}
	for _, l := range ledgers {
		if first[l] == nil || second[l] == nil {
			r.Unchecked = append(r.Unchecked, l)
		}
	}
	r.checkLogs(storage.Oldest, second)
	r.checkShards(first)
	r.checkHandovers(first, second)
	if len(r.Unchecked) == 0 {
		r.checkRoutes(first, second)
	}
	r.Routes = balances(newest)
	r.checkBrokers(newest)
	r.Balanced = r.Err() == nil
	return r, nil
}

func allLedgers(ctx context.Context, nc *nats.Conn) ([]string, error) {
	storage, err := mesh.Call(ctx, nc, wire.OpStorage, wire.StorageRequest{})
	if err != nil {
		return nil, err
	}
	var all []string
	for _, service := range logServices {
		all = append(all, shardmap.Names(service, storage.Shards[service])...)
	}
	if len(all) == 0 {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "no router, retry or DLQ service has ever been started on this NATS server")
	}
	return all, nil
}

// audit requests an audit of each ledger, retrying for ownerTimeout while a ledger has no owner. If
// seen is not nil, only the ledgers in seen are audited.
func audit(ctx context.Context, nc *nats.Conn, ledgers []string, seen map[string]*wire.LedgerAudit) (map[string]*wire.LedgerAudit, error) {
	replies := make([]*wire.LedgerAudit, len(ledgers))
	until := time.Now().Add(ownerTimeout)
	retryable := func(err error) bool { return mesh.IsUnavailable(err) && time.Now().Before(until) }
	var silent []string // found together, because each would otherwise hold up the other audits
	if seen == nil {
		for silent = ledgers; len(silent) > 0 && time.Now().Before(until) && ctx.Err() == nil; {
			silent = mesh.SilentShards(ctx, nc, silent...)
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxAudits)
	for i, l := range ledgers {
		if seen != nil && seen[l] == nil || slices.Contains(silent, l) {
			continue
		}
		query := func(ctx context.Context) (wire.LedgerAudit, error) {
			return mesh.Query[wire.LedgerAudit](ctx, nc, wire.OwnerSubject(l, wire.VerbAudit), protocol.Empty{})
		}
		group.Go(func() error {
			a, err := mesh.AwaitOwner(ctx, l, retryable, func() (wire.LedgerAudit, error) { return mesh.WhileOwned(ctx, nc, l, query) })
			if mesh.IsUnavailable(err) && ctx.Err() == nil { // reported as unchecked
				return nil
			}
			replies[i] = &a
			return err
		})
	}
	err := group.Wait()
	found := map[string]*wire.LedgerAudit{}
	for i, l := range ledgers {
		if replies[i] != nil {
			found[l] = replies[i]
		}
	}
	return found, err
}

// ownerTimeout is how long an audit waits for a ledger to get an owner.
const ownerTimeout = 10 * time.Second

// maxGaps limits the number of gaps that a reconciliation lists.
const maxGaps = 1000

func (r *Reconciliation) addGap(g Gap) {
	if len(r.Gaps) >= maxGaps {
		r.MoreGaps++
		return
	}
	r.Gaps = append(r.Gaps, g)
}

// checkShards collects the totals and gaps that each ledger reports for its own queues.
func (r *Reconciliation) checkShards(audits map[string]*wire.LedgerAudit) {
	for _, name := range slices.Sorted(maps.Keys(audits)) {
		a := audits[name]
		r.Queues += a.Queues
		r.Messages += a.Entries
		r.MoreGaps += a.MoreGaps
		for _, g := range a.Gaps {
			r.addGap(Gap{
				Location: name, Queue: g.Queue, Equation: g.Equation, Left: g.Left, Right: g.Right, Counters: g.Counters,
				Hint: fmt.Sprintf("the records of %s up to sequence %d (subject %s)", name, a.Seq, shardmap.Subject(shardmap.ServiceOf(name), name)),
			})
		}
	}
}

// checkHandovers compares the senders and receivers of handovers, the numbered transfers of
// messages between ledgers. A handover that the sender had completed in the first audit must have
// been received by the second, and every received handover must have been sent.
func (r *Reconciliation) checkHandovers(first, second map[string]*wire.LedgerAudit) {
	for _, name := range slices.Sorted(maps.Keys(first)) {
		for _, sent := range first[name].Sending {
			to := second[sent.Ledger]
			if to == nil {
				continue
			}
			if missing := missingHandovers(sent, handoversWith(to.Receiving, name)); len(missing) > 0 {
				r.addGap(Gap{
					Location: name + " → " + sent.Ledger, Equation: "every completed message transfer between services was received", Left: count(missing), Right: 0,
					Hint: fmt.Sprintf("message transfers %v, which %s marked as done but %s never received", missing, name, sent.Ledger),
				})
			}
		}
		for _, got := range first[name].Receiving {
			from := second[got.Ledger]
			if from == nil {
				continue
			}
			if given, highest := handoversWith(from.Sending, name).Below, highestOf(got); highest >= given {
				r.addGap(Gap{
					Location: got.Ledger + " → " + name, Equation: "every message transfer received from another service was sent", Left: int64(highest), Right: int64(given) - 1,
					Hint: fmt.Sprintf("message transfer %d, which %s received but %s never sent", highest, name, got.Ledger),
				})
			}
		}
	}
}

// handoversWith returns the entry of all for the given ledger, or an empty one.
func handoversWith(all []wire.AuditHandovers, ledger string) wire.AuditHandovers {
	for _, h := range all {
		if h.Ledger == ledger {
			return h
		}
	}
	return wire.AuditHandovers{Below: 1}
}

func highestOf(h wire.AuditHandovers) uint64 {
	highest := h.Below - 1
	for _, s := range h.Spans {
		highest = max(highest, s.Last)
	}
	return highest
}

// missingHandovers returns the handover numbers that the sender has completed but the receiver has
// not recorded.
func missingHandovers(sent, got wire.AuditHandovers) (missing []wire.AuditSpan) {
	known := append(slices.Clone(sent.Spans), got.Spans...)
	if got.Below > 1 {
		known = append(known, wire.AuditSpan{First: 1, Last: got.Below - 1})
	}
	slices.SortFunc(known, func(a, b wire.AuditSpan) int { return cmp.Compare(a.First, b.First) })
	next := uint64(1)
	for _, k := range append(known, wire.AuditSpan{First: sent.Below, Last: sent.Below}) {
		if first := min(k.First, sent.Below); first > next {
			missing = append(missing, wire.AuditSpan{First: next, Last: first - 1})
		}
		next = max(next, k.Last+1)
	}
	return missing
}

func count(spans []wire.AuditSpan) (n int64) {
	for _, s := range spans {
		n += int64(s.Last - s.First + 1)
	}
	return n
}

// flow describes the handovers of a route in one direction between services.
type flow struct {
	from     []string
	equation string
	sent     func(sums) int64
	received func(sums) int64
}

// sums holds the totals of one route, keyed by service.
type sums map[string]wire.AuditRoute

func (s sums) of(service, counter string) int64 { return int64(s[service].Counters[counter]) }

// total returns the sum of a counter over all services.
func (s sums) total(counter string) int64 {
	return s.of(routerService, counter) + s.of(retryService, counter) + s.of(dlqService, counter)
}

// ofRouter returns one of the router's handover counters without the transfers among its ledgers and
// remote brokers, which involve no other service.
func (s sums) ofRouter(counter string) int64 {
	return s.of(routerService, counter) - s.of(routerService, wire.CountMoved)
}

// onBroker reports whether some of the route's messages are stored on a remote broker.
func (s sums) onBroker() bool {
	for _, sum := range s {
		if sum.OnBroker {
			return true
		}
	}
	return false
}

func (s sums) inHandover(services ...string) (n int64) {
	for _, service := range services {
		n += s[service].InHandover
	}
	return n
}

// flows lists the equations that must hold between the handovers sent and received. They omit the
// dead-lettered counter, because it can include messages on a broker that is no longer configured.
var flows = []flow{
	{
		from:     []string{routerService},
		equation: "router sent = retry received + dlq received, except messages still in transit",
		sent:     func(s sums) int64 { return s.ofRouter(wire.CountHandoversSent) },
		received: func(s sums) int64 {
			return s.of(retryService, wire.CountHandoversReceived) + s.of(dlqService, wire.CountHandoversReceived)
		},
	},
	{
		from:     []string{retryService, dlqService},
		equation: "retry sent + dlq sent = router received, except messages still in transit",
		sent: func(s sums) int64 {
			return s.of(retryService, wire.CountHandoversSent) + s.of(dlqService, wire.CountHandoversSent)
		},
		received: func(s sums) int64 { return s.ofRouter(wire.CountHandoversReceived) },
	},
}

// checkRoutes compares sent and received handovers per route. It skips routes with written-off
// messages (losses that an operator accepted), because it is unknown which records were lost.
func (r *Reconciliation) checkRoutes(first, second map[string]*wire.LedgerAudit) {
	one, two := byRoute(first), byRoute(second)
	for _, route := range slices.Sorted(maps.Keys(one)) {
		a, b := one[route], two[route]
		if b == nil || a.onBroker() || b.onBroker() || b.total(wire.CountWrittenOff) > 0 {
			continue
		}
		for _, f := range flows {
			minSent := f.sent(a) - a.inHandover(f.from...)
			if f.from[0] != routerService { // a transfer between router shards counts as moved before it is received
				minSent -= a.inHandover(routerService) + b.of(routerService, wire.CountMoved) - a.of(routerService, wire.CountMoved)
			}
			if f.received(b) < minSent {
				r.addGap(Gap{Route: route, Location: "between the services", Equation: f.equation, Left: minSent, Right: f.received(b), Hint: "the counters of the route's queues (use --json)"})
			}
			if f.received(a) > f.sent(b) {
				r.addGap(Gap{Route: route, Location: "between the services", Equation: f.equation, Left: f.sent(b), Right: f.received(a), Hint: "the counters of the route's queues (use --json)"})
			}
		}
	}
}

// byRoute sums the audits per route and service. If any ledger has too many routes to report
// separately, all routes are merged into wire.OtherRoutes.
func byRoute(audits map[string]*wire.LedgerAudit) map[string]sums {
	together := false
	for _, a := range audits {
		_, many := a.Routes[wire.OtherRoutes]
		together = together || many
	}
	all := map[string]sums{}
	for name, a := range audits {
		for route, part := range a.Routes {
			if together {
				route = wire.OtherRoutes
			}
			if all[route] == nil {
				all[route] = sums{}
			}
			all[route].add(shardmap.ServiceOf(name), part)
		}
	}
	return all
}

func (s sums) add(service string, part wire.AuditRoute) {
	sum := s[service]
	if sum.Counters == nil {
		sum.Counters = map[string]uint64{}
	}
	for name, n := range part.Counters {
		sum.Counters[name] += n
	}
	sum.Owned += part.Owned
	sum.InHandover += part.InHandover
	sum.OnBroker = sum.OnBroker || part.OnBroker
	s[service] = sum
}

// balances returns the outcome counts of each route. A message in handover counts as live exactly
// once, from the sender's decision until the receiver accepts it.
func balances(audits map[string]*wire.LedgerAudit) []RouteBalance {
	routes := byRoute(audits)
	all := make([]RouteBalance, 0, len(routes))
	for _, name := range slices.Sorted(maps.Keys(routes)) {
		total := routes[name].total
		b := RouteBalance{
			Route: name, Published: total(wire.CountPublished), Acknowledged: total(wire.CountAcknowledged), Filtered: total(wire.CountFiltered),
			Discarded: total(wire.CountDiscarded), WrittenOff: total(wire.CountWrittenOff), Surplus: total(wire.CountSurplus), Unverified: total(wire.CountUnverified),
			Live: total(wire.CountHandoversSent) - total(wire.CountHandoversReceived),
		}
		for _, sum := range routes[name] {
			b.Live += sum.Owned
		}
		all = append(all, b)
	}
	return all
}

// checkBrokers adds the audit results of the queues on remote brokers.
func (r *Reconciliation) checkBrokers(audits map[string]*wire.LedgerAudit) {
	at := make(map[string]int, len(r.Routes))
	for i := range r.Routes {
		at[r.Routes[i].Route] = i
	}
	for _, a := range audits {
		for _, one := range a.OnBrokers {
			r.Brokers = append(r.Brokers, BrokerBalance{AuditOnBroker: one, Difference: one.Difference(), Status: one.Status()})
			r.Missing += one.Missing
			if one.Status() == wire.AuditInconclusive {
				r.Inconclusive++
			}
			if i, known := at[scope.Template(one.Queue)]; known {
				r.Routes[i].Live += one.Stored
			}
		}
		r.UnavailableBrokers = appendUnique(r.UnavailableBrokers, a.UnavailableBrokers)
	}
	slices.Sort(r.UnavailableBrokers)
	slices.SortFunc(r.Brokers, func(a, b BrokerBalance) int {
		return cmp.Or(strings.Compare(a.Queue, b.Queue), strings.Compare(a.Broker, b.Broker))
	})
}

// ErrGap indicates that a reconciliation found an accounting equation that does not hold.
var ErrGap = errors.New("counters do not match the stored messages")

// Err returns the most severe result: ErrGap, ErrMissing, UNAVAILABLE if a shard or broker
// could not be checked, or ErrInconclusive. It returns nil if everything is balanced.
func (r *Reconciliation) Err() error {
	switch {
	case len(r.Gaps)+r.MoreGaps > 0:
		return ErrGap
	case r.Missing > 0:
		return ErrMissing
	case r.Inconclusive > 0:
		return cmp.Or(r.incomplete(), ErrInconclusive)
	}
	return r.incomplete()
}

// incomplete returns UNAVAILABLE if a shard or broker could not be checked.
func (r *Reconciliation) incomplete() error {
	switch {
	case len(r.Unchecked) > 0:
		return protocol.Errorf(protocol.CodeUnavailable, "reconciliation incomplete: %d of %d shards did not respond", len(r.Unchecked), r.Ledgers)
	case len(r.UnavailableBrokers) > 0:
		return protocol.Errorf(protocol.CodeUnavailable, "reconciliation incomplete: broker %s is unavailable", strings.Join(r.UnavailableBrokers, ", "))
	}
	return nil
}
