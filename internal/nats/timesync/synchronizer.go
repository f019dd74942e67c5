// Package timesync sets the mesh time of a process to the time on which most system clocks agree, and detects a wrong
// system clock. The nodes of a cluster that Waybill runs are the voters. On any other NATS, the processes of the
// services are. See docs/decisions/0075-clocks-and-storage-limits.md.
package timesync

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	// subjectNodes and subjectServices request a reading from every cluster node, or every process of a service.
	subjectNodes    = clientwire.Prefix + "clock.nodes"
	subjectServices = clientwire.Prefix + "clock.services"
	// subjectStepped announces that a process has adopted another time, so that the others follow at once.
	subjectStepped = clientwire.Prefix + "clock.stepped"

	replyTimeout = time.Second
	// checkInterval is the time between two local comparisons of the system clock with the monotonic clock.
	checkInterval = time.Second
	// driftInterval is the longest time between two rounds. Drift affects both local clocks, so only a round shows it.
	driftInterval = 30 * time.Second
	// syncRounds limits Sync, so that silent nodes cannot block the start of a process.
	syncRounds = 3
)

// Group is a node's view of its cluster. Both numbers include the node.
type Group struct {
	Members   int `json:"members,omitempty"`
	Connected int `json:"connected,omitempty"`
}

// Options configures Start.
type Options struct {
	// Name identifies the process in ServiceProblems.
	Name string
	// Group is required for a cluster node, and nil for a service.
	Group  func() Group
	Logger *slog.Logger
}

// Synchronizer maintains the mesh time of the process. It is safe for concurrent use.
type Synchronizer struct {
	nc      *nats.Conn
	o       Options
	state   atomic.Pointer[state]
	stepped chan struct{}
	cancel  context.CancelFunc
	running sync.WaitGroup

	polling  sync.Mutex
	services int // the number of services that replied in the last round
}

// Start starts a Synchronizer, which replies to other processes until nc is closed. Call Sync before the first use of the
// mesh time, and Stop after the last.
func Start(nc *nats.Conn, o Options) (*Synchronizer, error) {
	sy := &Synchronizer{nc: nc, o: o, stepped: make(chan struct{}, 1)}
	sy.state.Store(new(state))
	subject := subjectServices
	if o.Group != nil {
		subject = subjectNodes
	}
	_, errRead := nc.Subscribe(subject, subjectguard.Requests(o.Logger, sy.handleRead))
	_, errStepped := nc.Subscribe(subjectStepped, func(*nats.Msg) {
		select {
		case sy.stepped <- struct{}{}:
		default:
		}
	})
	if err := errors.Join(errRead, errStepped); err != nil {
		return nil, fmt.Errorf("failed to subscribe to clock requests: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	sy.cancel = cancel
	sy.running.Go(func() { sy.run(ctx) })
	return sy, nil
}

// Stop returns the process to the system time.
func (sy *Synchronizer) Stop() {
	sy.cancel()
	sy.running.Wait()
	meshtime.Set(nil)
}

// Sync sets the mesh time unless it is already set. If too few voters reply within a few seconds, the process uses the
// system time until they do.
func (sy *Synchronizer) Sync(ctx context.Context) {
	for range syncRounds {
		if sy.state.Load().anchor == nil {
			sy.poll(ctx)
		}
	}
}

// Problem describes the error of the system clock, or returns "" if it agrees with the mesh time.
func (sy *Synchronizer) Problem() string {
	s, direction := sy.state.Load(), "ahead of"
	if !s.isWrong {
		return ""
	}
	if s.offset < 0 {
		direction = "behind"
	}
	return fmt.Sprintf("its clock is %v %s the mesh time", s.offset.Abs().Round(time.Second), direction)
}

// ServiceProblems describes the wrong clocks of the services that run as separate processes. linger is how long it
// waits for each further reply.
func ServiceProblems(ctx context.Context, nc *nats.Conn, linger time.Duration) (problems []string) {
	members := mesh.AtLeast[reading](0, linger)
	members.Linger = linger
	readings, _, _ := mesh.Gather(ctx, nc, subjectServices, protocol.Empty{}, members) // a silent service has no known problem
	for _, r := range readings {
		if r.Problem != "" {
			problems = append(problems, r.Problem)
		}
	}
	slices.Sort(problems)
	return problems
}

func (sy *Synchronizer) handleRead(m *nats.Msg) {
	var r reading
	if sy.o.Group != nil {
		r.Group = sy.o.Group()
	}
	if problem := sy.Problem(); problem != "" {
		r.Problem = sy.o.Name + ": " + problem
	}
	r.System = time.Now()
	if anchor := sy.state.Load().anchor; anchor != nil {
		r.Mesh = anchor.At(r.System)
	}
	if body, err := json.Marshal(r); err == nil {
		_ = m.Respond(body) // a missing reply is a missing vote
	}
}

func (sy *Synchronizer) run(ctx context.Context) {
	checks := time.NewTicker(checkInterval)
	defer checks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-sy.stepped:
			sy.poll(ctx)
		case <-checks.C:
			if sy.needsRound() {
				sy.poll(ctx)
			}
		}
	}
}

func (sy *Synchronizer) needsRound() bool {
	s, now := sy.state.Load(), time.Now()
	hasStepped := (now.Sub(s.anchor.At(now)) - s.offset).Abs() > meshtime.Precision
	return s.anchor == nil || s.isWrong || hasStepped || now.Sub(s.anchor.Local) >= driftInterval
}

// poll runs one round and applies its result.
func (sy *Synchronizer) poll(ctx context.Context) {
	sy.polling.Lock()
	defer sy.polling.Unlock()
	r, err := sy.collect(ctx, subjectNodes)
	if errors.Is(err, nats.ErrNoResponders) {
		r, _ = sy.collect(ctx, subjectServices) // any error ends the replies
		// Services have no list of members. One round with lost replies must not make this process the majority.
		r.members, sy.services = max(sy.services, len(r.systems)), len(r.systems)
	}
	old := sy.state.Load()
	next := old.next(r)
	meshtime.Set(next.anchor)
	sy.state.Store(&next)
	if step := next.anchor.At(r.local).Sub(old.anchor.At(r.local)); old.anchor != nil && step.Abs() > accuracy {
		sy.o.Logger.Warn("mesh time has changed, because most system clocks have", "step", step.Round(time.Second))
		_ = sy.nc.Publish(subjectStepped, nil) // the others also notice it within driftInterval
	}
	if next.isWrong && !old.isWrong {
		sy.o.Logger.Warn("system clock disagrees with the mesh time and is ignored", "offset", next.offset.Round(time.Second))
	} else if old.isWrong && !next.isWrong {
		sy.o.Logger.Info("system clock agrees with the mesh time again")
	}
}

// collect requests readings. It returns those that have arrived in time, even with an error.
func (sy *Synchronizer) collect(ctx context.Context, subject string) (*round, error) {
	began := time.Now()
	r := &round{local: began, system: began.UTC()}
	replies, err := sy.nc.SubscribeSync(sy.nc.NewInbox())
	if err != nil {
		return r, err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := sy.nc.PublishRequest(subject, replies.Subject, []byte("{}")); err != nil {
		return r, err
	}
	timeout := replyTimeout
	if subject == subjectServices && sy.services == 0 { // do not delay every start
		timeout = mesh.Linger
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for connected := 0; connected == 0 || len(r.systems) < connected; {
		m, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			return r, err
		}
		var reply reading
		if elapsed := time.Since(began); elapsed <= replyTimeout && json.Unmarshal(m.Data, &reply) == nil {
			r.add(&reply, elapsed/2)
			connected = max(connected, reply.Connected)
		}
	}
	return r, nil
}
