package diagnose

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// defaultRoute is probed if there are no subscriptions. It is also probed in place of a topic that
// is on a durable broker, because a temporary route subscriber leaves nothing behind on that
// broker.
const defaultRoute = "diagnosis"

// subject is a route, named queue or topic to probe, with the locations of its queues.
type subject struct {
	index        int
	route, topic string
	namedQueue   string
	queues       int
	targets      []probeTarget
	shardCount   int      // total number of router shards
	unsupported  []string // requested features that the brokers lack
}

// probeTarget is a shard and the broker that stores its messages.
type probeTarget struct {
	shard  int
	broker brokerRef
}

// brokerRef identifies a remote broker or the builtin one.
type brokerRef struct {
	name       string
	tag        string // name suffix that routes a probe to this broker; empty for builtin
	topicsOnly bool
}

// findSubjects returns the subjects to probe. It ignores the subscriptions of diagnostic runs.
func findSubjects(ctx context.Context, nc *nats.Conn) ([]*subject, error) {
	if !nc.IsConnected() {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "NATS is unreachable, so no messages can be delivered: check that it is running")
	}
	storage, err := mesh.Call(ctx, nc, wire.OpStorage, wire.StorageRequest{})
	if err != nil {
		return nil, err
	}
	found := finder{total: storage.Shards["router"], seen: map[string]bool{}, subjects: map[[3]string]*subject{}}
	if found.total == 0 {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the router service has never been started on this NATS server")
	}
	stored, err := mesh.Call(ctx, nc, wire.OpConfig, wire.ConfigRequest{})
	if err != nil {
		return nil, err
	}
	found.placement = stored.Placement
	if found.routing, err = config.NewRouting(&found.placement); err != nil {
		return nil, err
	}
	if err := found.addNamedQueues(stored.Set); err != nil {
		return nil, err
	}
	subscriptions, err := admin.AllSubscriptions(ctx, nc, wire.SubscriptionsRequest{Effective: true})
	if err != nil {
		return nil, err
	}
	for i := range subscriptions {
		found.add(&subscriptions[i])
	}
	if err := found.addDeclared(ctx, nc); err != nil {
		return nil, err
	}
	return found.list(), nil
}

type finder struct {
	total     int
	placement wire.Placement
	routing   *config.Routing
	seen      map[string]bool // by queue name
	subjects  map[[3]string]*subject
}

func (f *finder) add(sub *wire.SubscriptionInfo) {
	if f.seen[sub.Queue] || scope.IsDiagnostic(sub.Queue) {
		return
	}
	f.seen[sub.Queue] = true
	key := [3]string{sub.Route, sub.Topic}
	s := f.subjects[key]
	if s == nil {
		s = &subject{route: sub.Route, topic: sub.Topic, shardCount: f.total}
		f.subjects[key] = s
	}
	s.queues++
	at := probeTarget{shardmap.Index(sub.Queue, f.total), f.brokerByID(f.routing.BrokerForQueue(sub.Queue))}
	if !slices.Contains(s.targets, at) {
		s.targets = append(s.targets, at)
	}
	if e := sub.Effective; e != nil && e.Unsupported != "" && len(s.unsupported) < maxUnsupported {
		s.unsupported = append(s.unsupported, e.Unsupported)
	}
}

// addNamedQueues adds a subject for each named queue that the configuration document defines.
func (f *finder) addNamedQueues(document json.RawMessage) error {
	set, err := config.ParseDocument(document)
	if err != nil {
		return err
	}
	definitions, _ := set["queue_configs"].(map[string]any)
	for name := range definitions {
		f.addNamedQueue(name)
	}
	return nil
}

func (f *finder) addNamedQueue(name string) {
	queue := scope.JobsQueue(name)
	if at := f.brokerByID(f.routing.BrokerForQueue(queue)); !at.topicsOnly {
		f.subjects[[3]string{2: name}] = &subject{namedQueue: name, queues: 1, shardCount: f.total, targets: []probeTarget{{shardmap.Index(queue, f.total), at}}}
	}
}

// addDeclared adds the named queues and stages that applications have declared, which may have no worker.
func (f *finder) addDeclared(ctx context.Context, nc *nats.Conn) error {
	for request := (wire.DefinitionsRequest{}); ; {
		page, err := mesh.Call(ctx, nc, wire.OpDefinitions, request)
		if err != nil {
			return err
		}
		for key := range page.Stages {
			f.add(&wire.SubscriptionInfo{Queue: scope.QueuePrefix + key, Route: strings.TrimPrefix(key, wire.StagePrefix)})
		}
		for i := range page.Queues {
			if request.After = page.Queues[i].Queue; page.Queues[i].Declared {
				f.addNamedQueue(page.Queues[i].Queue)
			}
		}
		if !page.More {
			return nil
		}
	}
}

// maxUnsupported limits the length of Line.Unsupported.
const maxUnsupported = 5

// brokerByID returns the remote broker with the given id, or the builtin broker if there is none.
func (f *finder) brokerByID(id string) brokerRef {
	for _, b := range f.placement.Brokers {
		if b.ID == id {
			return brokerRef{b.Name, scope.DiagnosticTag(id), config.IsTopicsOnly(b.Adapter.Name)}
		}
	}
	return brokerRef{name: config.AdapterBuiltin}
}

// list returns the subjects in report order, or the default subject if there are none.
func (f *finder) list() []*subject {
	if len(f.subjects) == 0 {
		return []*subject{f.defaultSubject()}
	}
	all := make([]*subject, 0, len(f.subjects))
	for _, s := range f.subjects {
		slices.SortFunc(s.targets, func(a, b probeTarget) int {
			return cmp.Or(cmp.Compare(a.shard, b.shard), cmp.Compare(a.broker.name, b.broker.name))
		})
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b *subject) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.namedQueue, b.namedQueue), cmp.Compare(a.route, b.route))
	})
	for i, s := range all {
		s.index = i
	}
	return all
}

// defaultSubject returns a subject that covers every shard on the default broker.
func (f *finder) defaultSubject() *subject {
	s := &subject{shardCount: f.total}
	at := f.brokerByID(f.placement.Adapter)
	if at.topicsOnly {
		s.topic = defaultRoute
	} else {
		s.route = defaultRoute
	}
	for shard := range f.total {
		s.targets = append(s.targets, probeTarget{shard, at})
	}
	return s
}

// plan returns one probe per target of each subject. If that would exceed maxProbes, each subject
// gets a subset of its targets, starting at a different offset so that the probes spread over the
// shards.
func (r *run) plan(subjects []*subject) []*probe {
	var probes []*probe
	perSubject := max(maxProbes/len(subjects), 1)
	for _, s := range subjects {
		n := min(len(s.targets), perSubject)
		for i := range n {
			probes = append(probes, r.probe(s, s.targets[(s.index+i)%len(s.targets)]))
		}
	}
	return probes
}

// probe returns a probe for a target. It searches for an execution or topic name that hashes to the
// target's shard.
func (r *run) probe(s *subject, to probeTarget) *probe {
	// Probes that shared a queue would consume each other's messages.
	route := cmp.Or(s.route, defaultRoute+"-"+strconv.Itoa(s.index))
	p := &probe{subject: s, shard: shardmap.Name("router", to.shard), target: to.broker, route: route}
	for i := 0; ; i++ {
		name := r.name + "-" + strconv.Itoa(i)
		if to.broker.tag != "" {
			name += "-" + to.broker.tag
		}
		switch {
		case s.topic != "" && (to.broker.topicsOnly || to.broker.tag == ""):
			// Each probe needs its own topic, because a topic delivers every message to all its
			// subscribers.
			name += "." + strconv.Itoa(s.index)
			if p.topic = name; shardmap.TopicIndex(name, s.shardCount) == to.shard {
				return p
			}
		default:
			if p.execution = name; shardmap.ExecutionIndex(name, s.shardCount) == to.shard {
				return p
			}
		}
	}
}

// newName returns a unique run name made of the start time and random letters.
func newName(at time.Time) string {
	return fmt.Sprintf("%s%x-%s", scope.DiagnosisPrefix, at.Unix(), rand.Text()[:10])
}

// parseStartTime returns the start time encoded in the name of a diagnostic execution. It reports
// false for any other name.
func parseStartTime(name string) (time.Time, bool) {
	rest, found := strings.CutPrefix(name, scope.DiagnosisPrefix)
	parts := strings.Split(rest, "-")
	if !found || len(parts) < 3 || len(parts) > 4 || len(parts[1]) != 10 {
		return time.Time{}, false
	}
	seconds, err := strconv.ParseInt(parts[0], 16, 64)
	if err != nil {
		return time.Time{}, false
	}
	return time.Unix(seconds, 0), true
}
