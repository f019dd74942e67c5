// Package timesync sets the mesh time of a process to the time on which the system clocks of most NATS servers agree, and
// detects wrong clocks. See docs/design/cluster.md#mesh-time.
package timesync

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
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
	// subjectServers requests statistics from every NATS server. Any account may use it, and each reply has the time.
	subjectServers = "$SYS.REQ.ACCOUNT.PING.STATZ"

	replyTimeout = time.Second
	// roundInterval is the pause between two rounds.
	roundInterval = time.Second
	// syncRounds limits Sync, so that silent servers cannot block the start of a process.
	syncRounds = 3
)

// Group is a node's view of its cluster. Both numbers include the node.
type Group struct {
	Members   int `json:"members,omitempty"`
	Connected int `json:"connected,omitempty"`
}

// Options configures Start.
type Options struct {
	// Name identifies the process in Problems.
	Name string
	// Servers is the lowest number of NATS servers that the mesh of a service can have: its replica count.
	Servers int
	// Group is required for a cluster node, and nil for a service.
	Group  func() Group
	Logger *slog.Logger
}

// Synchronizer maintains the mesh time of the process. It is safe for concurrent use.
type Synchronizer struct {
	nc      *nats.Conn
	o       Options
	state   atomic.Pointer[state]
	cancel  context.CancelFunc
	running sync.WaitGroup

	polling sync.Mutex
	servers int // the highest number of NATS servers that are known to have existed
}

// Start starts a Synchronizer, which replies to other processes until nc is closed. Call Sync before the first use of the
// mesh time, and Stop after the last.
func Start(nc *nats.Conn, o Options) (*Synchronizer, error) {
	sy := &Synchronizer{nc: nc, o: o, servers: o.Servers}
	sy.state.Store(new(state))
	subject := subjectServices
	if o.Group != nil {
		subject = subjectNodes
	}
	if _, err := nc.Subscribe(subject, subjectguard.Requests(o.Logger, sy.handleRead)); err != nil {
		return nil, fmt.Errorf("failed to subscribe to clock requests: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	sy.cancel = cancel
	sy.running.Go(func() {
		for mesh.Sleep(ctx, roundInterval) {
			sy.poll(ctx)
		}
	})
	return sy, nil
}

// Stop returns the process to the system time.
func (sy *Synchronizer) Stop() {
	sy.cancel()
	sy.running.Wait()
	meshtime.Set(nil)
}

// Sync sets the mesh time unless it is already set, and reports whether it is. If too few servers reply within a few
// seconds, the process uses the system time until they do.
func (sy *Synchronizer) Sync(ctx context.Context) bool {
	for range syncRounds {
		if sy.state.Load().anchor == nil {
			sy.poll(ctx)
		}
	}
	return sy.state.Load().anchor != nil
}

// Problem describes the error of the system clock, or returns "" if it agrees with the mesh time.
func (sy *Synchronizer) Problem() string {
	if s := sy.state.Load(); s.isWrong {
		return describe(s.offset)
	}
	return ""
}

func describe(offset time.Duration) string {
	direction := "ahead of"
	if offset < 0 {
		direction = "behind"
	}
	return fmt.Sprintf("its clock is %v %s the mesh time", offset.Abs().Round(time.Second), direction)
}

// Problems describes the wrong clocks of separate services and of NATS servers that Waybill does not run. linger is how
// long it waits for each further reply. roster may be nil.
func Problems(ctx context.Context, nc *nats.Conn, linger time.Duration, roster *mesh.Roster) (problems []string) {
	members := mesh.AtLeast[reading](0, linger)
	members.Linger, members.Roster = linger, roster
	readings, _, _ := mesh.Gather(ctx, nc, subjectServices, protocol.Empty{}, members) // a silent service has no known problem
	servers := map[string]time.Duration{}
	for _, r := range readings {
		if r.Problem != "" {
			problems = append(problems, r.Problem)
		}
		maps.Copy(servers, r.WrongServers)
	}
	for name, offset := range servers {
		problems = append(problems, "NATS server "+name+": "+describe(offset))
	}
	slices.Sort(problems)
	return problems
}

func (sy *Synchronizer) handleRead(m *nats.Msg) {
	r := reading{WrongServers: sy.state.Load().wrongServers}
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

// poll runs one round and applies its result.
func (sy *Synchronizer) poll(ctx context.Context) {
	sy.polling.Lock()
	defer sy.polling.Unlock()
	old := sy.state.Load()
	r := sy.readServers(ctx)
	if old.anchor == nil && len(r.systems) > 0 && r.majority() == nil {
		_ = gather(ctx, sy.nc, subjectServices, r, func(reply *reading, at func(time.Time) time.Time) time.Duration { // any error ends the replies
			r.addMesh(reply, at)
			return replyTimeout
		})
	}
	next := old.next(r)
	meshtime.Set(next.anchor)
	sy.state.Store(&next)
	if step := next.anchor.At(r.local).Sub(old.anchor.At(r.local)); old.anchor != nil && step.Abs() > tolerance {
		sy.o.Logger.Warn("mesh time has changed, because the clocks of most NATS servers have", "step", step.Round(time.Second))
	}
	if next.isWrong && !old.isWrong {
		sy.o.Logger.Warn("system clock disagrees with the mesh time and is ignored", "offset", next.offset.Round(time.Second))
	} else if old.isWrong && !next.isWrong {
		sy.o.Logger.Info("system clock agrees with the mesh time again")
	}
}

// readServers reads the clocks of the NATS servers. The nodes of a cluster that Waybill runs also report its size.
func (sy *Synchronizer) readServers(ctx context.Context) *round {
	began := time.Now()
	r, connected := &round{local: began, system: began.UTC(), servers: map[string]time.Time{}}, 0
	err := gather(ctx, sy.nc, subjectNodes, r, func(reply *reading, at func(time.Time) time.Time) time.Duration {
		r.systems, r.members = append(r.systems, at(reply.System)), max(r.members, reply.Members, reply.Connected)
		r.addMesh(reply, at)
		if connected = max(connected, reply.Connected); len(r.systems) >= connected {
			return 0
		}
		return replyTimeout
	})
	if !errors.Is(err, nats.ErrNoResponders) {
		return r
	}
	_ = gather(ctx, sy.nc, subjectServers, r, func(reply *serverReply, at func(time.Time) time.Time) time.Duration { // any error ends the replies
		if !reply.Server.Time.IsZero() {
			r.servers[reply.Server.Name] = at(reply.Server.Time)
		}
		if len(r.servers) >= sy.servers {
			return mesh.Linger
		}
		return replyTimeout
	})
	// One round with lost replies must not make a single server the majority.
	sy.servers = max(sy.servers, len(r.servers))
	r.systems, r.members = slices.Collect(maps.Values(r.servers)), sy.servers
	return r
}

// serverReply is the part of a reply on subjectServers that this package uses.
type serverReply struct {
	Server struct {
		Name string    `json:"name"`
		Time time.Time `json:"time"`
	} `json:"server"`
}

// gather passes the replies that arrive within replyTimeout to add, with a function that converts their times to the
// instant r.local. add returns how long to wait for the next reply.
func gather[R any](ctx context.Context, nc *nats.Conn, subject string, r *round, add func(*R, func(time.Time) time.Time) time.Duration) error {
	replies, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	sent := time.Now()
	// Without include_unused, a NATS server that has no client of the account does not reply.
	if err := nc.PublishRequest(subject, replies.Subject, []byte(`{"include_unused":true}`)); err != nil {
		return err
	}
	for wait := replyTimeout; wait > 0; {
		bounded, cancel := context.WithTimeout(ctx, min(wait, replyTimeout-time.Since(sent)))
		m, err := replies.NextMsgWithContext(bounded)
		cancel()
		if err != nil {
			return err
		}
		if reply, elapsed := new(R), time.Since(sent); elapsed <= replyTimeout && json.Unmarshal(m.Data, reply) == nil {
			r.uncertainty = max(r.uncertainty, elapsed/2)
			wait = add(reply, func(t time.Time) time.Time { return t.Add(r.local.Sub(sent) - elapsed/2) })
		}
	}
	return nil
}
