// Package diagnose checks message delivery end to end. For every named queue, stage, and subscribed
// route and topic, it publishes and consumes a probe message on the same shards and brokers. Probes
// use temporary executions and topics, so no user handler is called, and they are removed
// afterwards.
package diagnose

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits of one run.
const (
	// DefaultTimeout is the default time limit for the probes of a run. It excludes cleanup.
	DefaultTimeout = 25 * time.Second
	// probeTimeout applies separately to a probe's subscription and to its round trip.
	probeTimeout        = 10 * time.Second
	maxConcurrentProbes = 256
	// maxProbes is the approximate limit on probes per run. Above it, each route is probed on only
	// some of its shards.
	maxProbes = 4096
)

// Options configures Run.
type Options struct {
	// NC is used for requests to the services.
	NC *nats.Conn
	// Connect returns a new client for the probes. Run closes it.
	Connect func(ctx context.Context) (*client.Client, error)
	Logger  *slog.Logger // nil disables logging
	// Timeout limits the probes. Those that have not finished by then fail with TIMEOUT. The
	// default is DefaultTimeout.
	Timeout time.Duration
}

// Report is the result of a run.
type Report struct {
	OK bool `json:"ok"` // every line passed and every active broker is available
	// Lines lists the results for routes, then named queues, then topics.
	Lines []Line `json:"lines" nullable:"false"`
	// Brokers lists the remote brokers. An unavailable broker that receives no new messages does
	// not fail the report.
	Brokers []wire.BrokerInfo `json:"brokers,omitempty"`
	// PausedQueues lists the queues that deliver nothing because an operator has paused them. Probes use
	// their own queues, so these do not fail the report.
	PausedQueues []string `json:"paused_queues,omitempty"`
	// StalledQueues lists the queues that have ready messages and idle workers but deliver nothing. Like
	// PausedQueues, they do not fail the report.
	StalledQueues []admin.StalledQueue `json:"stalled_queues,omitempty"`
	TookMs        float64              `json:"took_ms"`
}

// Line is the result for one route, named queue or topic.
type Line struct {
	Route string `json:"route,omitempty"`
	Topic string `json:"topic,omitempty"`
	// NamedQueue is set, instead of Route or Topic, on the line of a named queue.
	NamedQueue string `json:"named_queue,omitempty"`
	// Queues is the number of queues that the line covers: one per execution for a route, and one
	// per subscriber for a topic.
	Queues int `json:"queues"`
	// Shards lists the shards that were probed.
	Shards []string `json:"shards" nullable:"false"`
	// Broker is the broker that accepted the last probe message.
	Broker string `json:"broker,omitempty"`
	// On lists the remote brokers that store the line's queues.
	On []string `json:"remote_brokers,omitempty"`
	OK bool     `json:"ok"`
	// PublishMs is the time until a probe was stored, and ConsumeMs the time from publish to
	// delivery. Both are the maximum over all shards.
	PublishMs float64 `json:"publish_ms"`
	ConsumeMs float64 `json:"consume_ms"`
	// Unsupported lists some of the features that subscribers requested but their brokers lack.
	// This happens when a route changes brokers after they subscribed.
	Unsupported []string `json:"unsupported,omitempty"`
	// Error is the error of the first probe that failed.
	Error *protocol.Error `json:"error,omitempty"`
}

// ms converts d to milliseconds with microsecond precision.
func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Run probes every named queue, stage, and subscribed route and topic, or a default route if there
// are none. Failed probes are part of the report. Run returns an error (UNAVAILABLE or TIMEOUT)
// only if it cannot list the subscriptions.
func Run(ctx context.Context, o Options) (*Report, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Timeout <= 0 {
		o.Timeout = DefaultTimeout
	}
	started := time.Now()
	runCtx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	subjects, err := findSubjects(runCtx, o.NC)
	if err != nil {
		return nil, err
	}
	r := &run{o: o, name: newName(meshtime.Now())}
	probes := r.plan(subjects)
	report := &Report{}
	var listing sync.WaitGroup
	listing.Go(func() { report.PausedQueues = listQueues(runCtx, o, "paused", admin.PausedQueues) })
	listing.Go(func() { report.StalledQueues = listQueues(runCtx, o, "stalled", admin.StalledQueues) })
	for batch := range slices.Chunk(probes, maxConcurrentProbes) {
		r.runBatch(runCtx, batch)
	}
	report.Brokers = remoteBrokers(context.WithoutCancel(ctx), o)
	r.cleanup(context.WithoutCancel(ctx), executionsToRemove(probes, report.Brokers))
	report.Lines, report.TookMs = summarize(subjects, probes), ms(time.Since(started))
	listing.Wait()
	report.failUnavailableBrokers()
	report.OK = !slices.ContainsFunc(report.Lines, func(l Line) bool { return !l.OK }) && !slices.ContainsFunc(report.Brokers, isActiveAndUnavailable)
	return report, nil
}

// listQueues returns the queues that list finds within probeTimeout. A failure is only logged.
func listQueues[T any](ctx context.Context, o Options, state string, list func(context.Context, *nats.Conn) ([]T, error)) []T {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	queues, err := list(ctx, o.NC)
	if err != nil {
		o.Logger.Warn("failed to list queues", "state", state, "error", err)
	}
	return queues
}

// listTargets returns a report of the lines that Run would probe, without probing them.
func listTargets(ctx context.Context, nc *nats.Conn) (*Report, error) {
	subjects, err := findSubjects(ctx, nc)
	if err != nil {
		return nil, err
	}
	report := &Report{Lines: summarize(subjects, nil)}
	for i, s := range subjects {
		for _, to := range s.targets {
			report.Lines[i].addLocation(shardmap.Name("router", to.shard), to.broker)
		}
	}
	return report, nil
}

// unreachable returns a copy of the earlier report in which every line has failed with err. It is
// used in place of Run's result when the subscriptions cannot be listed.
func unreachable(earlier *Report, err error) *Report {
	report := &Report{Lines: slices.Clone(earlier.Lines)}
	for i := range report.Lines {
		l := &report.Lines[i]
		l.OK, l.PublishMs, l.ConsumeMs, l.Error = false, 0, 0, protocol.AsError(err)
	}
	return report
}

// run holds the state of one diagnostic run.
type run struct {
	o    Options
	name string // prefix of the run's executions and topics
}

// addLocation records the shard and broker of one of the line's queues.
func (l *Line) addLocation(shard string, broker brokerRef) {
	if !slices.Contains(l.Shards, shard) {
		l.Shards = append(l.Shards, shard)
	}
	if broker.tag != "" && !slices.Contains(l.On, broker.name) {
		l.On = append(l.On, broker.name)
		slices.Sort(l.On)
	}
}

// summarize aggregates the probes into one line per subject.
func summarize(subjects []*subject, probes []*probe) []Line {
	byNumber := make([]Line, len(subjects))
	for i, s := range subjects {
		byNumber[i] = Line{Route: s.route, Topic: s.topic, NamedQueue: s.namedQueue, Queues: s.queues, Shards: []string{}, OK: true, Unsupported: s.unsupported}
	}
	for _, p := range probes {
		l := &byNumber[p.subject.index]
		l.addLocation(p.shard, p.target)
		l.Broker = cmp.Or(p.broker, l.Broker)
		l.PublishMs, l.ConsumeMs = max(l.PublishMs, ms(p.published)), max(l.ConsumeMs, ms(p.consumed))
		if p.err != nil && l.Error == nil {
			l.OK, l.Error = false, p.err
		}
	}
	return byNumber
}
