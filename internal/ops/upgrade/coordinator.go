package upgrade

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// requestTimeout limits one request to a Coordinator.
	requestTimeout = 9 * time.Second
	// idleTimeout is how long to wait for a further report, and knownTimeout how long if an instance
	// that is known to exist has not replied yet.
	idleTimeout  = time.Second
	knownTimeout = 3 * time.Second
)

// Coordinator reports the instances' versions and raises the mesh's format level. It keeps no state, so
// any number of them may run concurrently.
type Coordinator struct {
	js          jetstream.JetStream
	newest      format.Level
	leased      LeaseLister
	idle, known time.Duration
}

// LeaseLister returns the instances in the lease table of a service with shards.
type LeaseLister func(ctx context.Context, js jetstream.JetStream, service string) ([]string, error)

// NewCoordinator returns a Coordinator for the mesh in the account of js. It never raises the level above
// newest, which is the highest level of its own program.
func NewCoordinator(js jetstream.JetStream, newest format.Level, leased LeaseLister) *Coordinator {
	return &Coordinator{js: js, newest: newest, leased: leased, idle: idleTimeout, known: knownTimeout}
}

// Status lists the instances. It takes about 1 s, or 3 s if an instance does not reply. It returns
// UNAVAILABLE if JetStream fails.
func (c *Coordinator) Status(ctx context.Context, _ protocol.Empty) (wire.UpgradeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, status, err := c.survey(ctx)
	return status, err
}

// Finalize raises the mesh's level to the highest one that an instance supports, and notifies the
// instances. It succeeds without a change if the mesh has that level. It returns CONFLICT if another
// instance does not support the level or does not reply, and UNAVAILABLE if JetStream fails.
//
// Finalize first announces the level in the mesh record, then lists the instances again, and raises the
// level only if the record is unchanged. An older instance that started before the announcement is in
// that list, and one that starts later removes the announcement.
func (c *Coordinator) Finalize(ctx context.Context, _ wire.FinalizeRequest) (wire.FinalizeReply, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		r, s, err := c.survey(ctx)
		reply := wire.FinalizeReply{PreviousLevel: s.Level, Level: s.TargetLevel}
		if err != nil || s.TargetLevel == s.Level {
			return reply, err
		}
		target := format.Level(s.TargetLevel)
		if len(s.Blockers) == 0 && target > c.newest { // this program's own report came too late
			s.Blockers = []string{fmt.Sprintf("the registry that received the request supports at most level %d (upgrade or stop it)", c.newest)}
		}
		if len(s.Blockers) > 0 {
			return reply, protocol.Errorf(protocol.CodeConflict, "cannot raise the format level from %d to %d: %s", s.Level, s.TargetLevel, strings.Join(s.Blockers, "; "))
		}
		if r.Finalizing == target {
			r.Level, r.Finalizing = target, 0
		} else {
			r.Finalizing = target
		}
		switch err := layout.Write(ctx, c.js, r); {
		case protocol.CodeOf(err) == protocol.CodeConflict: // an instance has started or another request was faster
		case err != nil:
			return reply, unavailable(err)
		case r.Level == target:
			// An instance that misses this request reads the level within refreshInterval.
			_, _, _ = mesh.Gather(ctx, c.js.Conn(), subjectReport, reportRequest{Level: target}, mesh.AtLeast[report](len(s.Instances), c.known))
			return reply, nil
		}
	}
}

// survey reads the mesh record and then collects the reports.
func (c *Coordinator) survey(ctx context.Context) (*layout.Record, wire.UpgradeStatus, error) {
	r, err := layout.Read(ctx, c.js.Conn())
	if err != nil {
		return nil, wire.UpgradeStatus{}, unavailable(err)
	}
	leased := map[string][]string{}
	for _, service := range layout.ShardedServices() {
		if leased[service], err = c.leased(ctx, c.js, service); err != nil {
			return nil, wire.UpgradeStatus{}, unavailable(err)
		}
	}
	members := mesh.Members[report]{Timeout: c.known, Linger: c.idle, Missing: func(reports []report) (missing mesh.Missing) {
		for _, i := range unresponsive(leased, reports) {
			missing = append(missing, i.Instance)
		}
		return missing
	}}
	reports, _, err := mesh.Gather(ctx, c.js.Conn(), subjectReport, reportRequest{Level: r.Level}, members)
	if err := cmp.Or(err, ctx.Err()); err != nil { // the list may be incomplete
		return nil, wire.UpgradeStatus{}, unavailable(err)
	}
	return r, newStatus(int(r.Level), reports, unresponsive(leased, reports)), nil
}

func unavailable(cause error) error {
	return protocol.Errorf(protocol.CodeUnavailable, "failed to access the mesh's format level: %v; check `waybill cluster status` and repeat the command", cause)
}

// unresponsive returns the instances without a report that are in a lease table or are a peer of
// another instance.
func unresponsive(leased map[string][]string, reports []report) []wire.UpgradeInstance {
	var missing []wire.UpgradeInstance
	expect := func(service string, names []string) {
		for _, name := range names {
			i := wire.UpgradeInstance{Service: service, Instance: name, Unresponsive: true}
			if !slices.Contains(missing, i) && !slices.ContainsFunc(reports, func(r report) bool { return r.Service == service && r.Instance == name }) {
				missing = append(missing, i)
			}
		}
	}
	for service, names := range leased {
		expect(service, names)
	}
	for _, r := range reports {
		expect(r.Service, r.Peers)
	}
	return missing
}

func newStatus(level int, reports []report, missing []wire.UpgradeInstance) wire.UpgradeStatus {
	s := wire.UpgradeStatus{
		Level: level, TargetLevel: level,
		Instances: append([]wire.UpgradeInstance{}, missing...), Pending: []wire.UpgradeFeature{}, Blockers: []string{},
	}
	versions := map[string]bool{}
	for _, r := range reports {
		s.Instances, versions[r.Version] = append(s.Instances, r.UpgradeInstance), true
		s.TargetLevel = max(s.TargetLevel, r.NewestLevel)
		for _, f := range r.Features {
			if f.Level > level && !slices.ContainsFunc(s.Pending, func(p wire.UpgradeFeature) bool { return p.Name == f.Name }) {
				s.Pending = append(s.Pending, f)
			}
		}
	}
	slices.SortFunc(s.Pending, func(a, b wire.UpgradeFeature) int {
		return cmp.Or(cmp.Compare(a.Level, b.Level), cmp.Compare(a.Name, b.Name))
	})
	slices.SortFunc(s.Instances, func(a, b wire.UpgradeInstance) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	for _, i := range s.Instances {
		switch {
		case s.TargetLevel == level:
		case i.Unresponsive:
			s.Blockers = append(s.Blockers, fmt.Sprintf("%s %s did not reply (start or replace it; `waybill cluster remove` removes a node)", i.Service, i.Instance))
		case i.NewestLevel < s.TargetLevel:
			s.Blockers = append(s.Blockers, fmt.Sprintf("%s %s runs version %s, which supports at most level %d (upgrade or stop it)", i.Service, i.Instance, cmp.Or(i.Version, "unknown"), i.NewestLevel))
		}
	}
	s.Next = nextStep(&s, len(versions) > 1)
	return s
}

func nextStep(s *wire.UpgradeStatus, isMixed bool) string {
	switch {
	case len(s.Blockers) > 0:
		return "upgrade the remaining instances, then run `waybill mesh upgrade finalize`"
	case s.TargetLevel > s.Level:
		return fmt.Sprintf("run `waybill mesh upgrade finalize` to raise the level to %d; a rollback is not possible afterwards", s.TargetLevel)
	case isMixed:
		return "nothing to finalize; the instances run different versions, and none supports a higher level"
	default:
		return "nothing to finalize"
	}
}
